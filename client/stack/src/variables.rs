//! Reads and changes the stored variables of a stack, and names the variables that a deploy changes.

use std::collections::{BTreeMap, BTreeSet};

use skep_client::Client;
use skep_compose::{Confidential, PROJECT_NAME, VariableFiles};
use skep_model::{features::VARIABLES, service::container, variables::DOTENV};
use skep_proto::v1::ServiceSpec;
use skep_proto_internal::variables::{
    ChangeVariablesRequest, ListVariablesRequest, Variable, variables_client::VariablesClient,
};
use tonic::Code;

use crate::{
    Action, Error, Step, history,
    plan::VariableChanges,
    retry::{Attempt, outlast},
    state::{self, has_old_manager},
};

/// Whether the values of variables are read. That needs the role deployer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The values stay empty.
    Names,
    /// All fields are read.
    Values,
}

/// Returns the stored variables of a stack. `None` if the managers cannot store any.
///
/// # Errors
/// Fails if the managers cannot be reached.
pub async fn list(
    client: &Client,
    stack: &str,
    detail: Detail,
) -> Result<Option<Vec<Variable>>, Error> {
    let request = &ListVariablesRequest {
        stack: stack.to_owned(),
        with_values: detail == Detail::Values,
    };
    outlast(|_| async move {
        match VariablesClient::new(client.channel())
            .list_variables(request.clone())
            .await
        {
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            // An older manager refuses a user each call that it does not know.
            Err(status)
                if status.code() == Code::PermissionDenied
                    && has_old_manager(&state::nodes(client).await?, VARIABLES) =>
            {
                Ok(None)
            }
            answer => Ok::<_, Error>(Some(answer?.into_inner().variables)),
        }
    })
    .await
}

/// Returns the variables with which a stack is deployed.
///
/// # Errors
/// Also fails if the stack has variables that the present leader cannot read.
pub async fn for_deploy(client: &Client, stack: &str) -> Result<VariableFiles, Error> {
    match list(client, stack, Detail::Values).await? {
        None if history::has_stored_variables(client, stack).await? => {
            Err(Error::mistakes(vec![format!(
                "{stack} has stored variables, which a Docker engine or an older swarmd cannot read; upgrade all managers"
            )]))
        }
        stored => Ok(by_file(stored.unwrap_or_default())),
    }
}

/// Returns the variables of some files that are worth storing. The name of the stack is needed before the cluster is asked.
pub fn importable(files: &VariableFiles) -> VariableFiles {
    let mut all = flatten(files);
    all.retain(|variable| (&*variable.file, &*variable.name) != (DOTENV, PROJECT_NAME));
    by_file(all)
}

/// Returns the names of the stored variables that have another value in `new`.
pub fn replaced(stored: &VariableFiles, new: &VariableFiles) -> Vec<String> {
    let differs = |variable: &Variable| {
        let old = stored
            .get(&variable.file)
            .and_then(|values| values.get(&variable.name));
        old.is_some_and(|old| *old != variable.value)
    };
    let names = flatten(new)
        .into_iter()
        .filter(differs)
        .map(|variable| variable.name);
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// Groups variables by their files.
pub fn by_file(variables: Vec<Variable>) -> VariableFiles {
    let mut files = VariableFiles::new();
    for Variable {
        file, name, value, ..
    } in variables
    {
        files.entry(file).or_default().insert(name, value);
    }
    files
}

/// Reverses [`by_file`].
pub fn flatten(files: &VariableFiles) -> Vec<Variable> {
    let all = files.iter().flat_map(|(file, variables)| {
        variables.iter().map(|(name, value)| Variable {
            file: file.clone(),
            name: name.clone(),
            value: value.clone(),
            updated: None,
        })
    });
    all.collect()
}

/// Sends a change.
///
/// # Errors
/// Also fails if the managers cannot store variables.
pub async fn change(client: &Client, request: ChangeVariablesRequest) -> Result<(), Error> {
    let request = &request;
    outlast(|attempt| async move {
        let mut request = request.clone();
        if attempt == Attempt::Repeated && !request.remove.is_empty() {
            let left = by_file(list(client, &request.stack, Detail::Names).await?.unwrap_or_default());
            request.remove.retain(|old| left.get(&old.file).is_some_and(|names| names.contains_key(&old.name)));
        }
        match VariablesClient::new(client.channel()).change_variables(request).await {
            Err(status) if status.code() == Code::Unimplemented => Err(Error::Refused(
                "the leader is a Docker engine or has an older swarmd, and cannot store variables; upgrade it first".to_owned(),
            )),
            answer => Ok(answer.map(drop)?),
        }
    })
    .await
}

/// Returns the files that `env set` and `env rm` mean by the name of a variable: those that have it, or else `.env`.
///
/// # Errors
/// Fails if files have different values under this name, because they then mean different things.
pub fn files_with(
    name: &str,
    stored: &VariableFiles,
    local: &VariableFiles,
) -> Result<Vec<String>, Error> {
    let both = local.iter().chain(stored);
    let values = BTreeMap::from_iter(
        both.filter_map(|(file, variables)| Some((file.clone(), variables.get(name)?))),
    );
    let is_ambiguous = BTreeSet::from_iter(values.values()).len() > 1;
    match Vec::from_iter(values.into_keys()) {
        files if is_ambiguous => Err(Error::Refused(format!(
            "{name} has different values in {}; choose one with --for FILE",
            files.join(" and ")
        ))),
        files if files.is_empty() => Ok(vec![DOTENV.to_owned()]),
        files => Ok(files),
    }
}

/// Returns the environment variables that the steps change, and the stored variables whose new values they contain.
pub(crate) fn changes(steps: &[Step], confidential: &Confidential) -> VariableChanges {
    let mut changes = VariableChanges::new();
    for step in steps.iter().filter(|step| step.action != Action::Keep) {
        let Some(stored) = &step.stored else { continue };
        let [old, new] = [stored.spec(), &step.spec].map(environment);
        let entries = old.symmetric_difference(&new);
        let direct = entries.map(|entry| entry.split_once('=').map_or(&***entry, |(name, _)| name));
        let [old, new] = [stored.spec(), &step.spec].map(texts);
        for name in direct.chain(confidential.added(&old, &new).map(String::as_str)) {
            changes
                .entry(name.to_owned())
                .or_default()
                .insert(step.name().to_owned());
        }
    }
    changes
}

fn environment(spec: &ServiceSpec) -> BTreeSet<&String> {
    container(spec.task())
        .into_iter()
        .flat_map(|container| &container.env)
        .collect()
}

/// Returns the settings of a service that usually contain variables, one on each line.
fn texts(spec: &ServiceSpec) -> String {
    let mut texts = Vec::from_iter(spec.annotations().labels.values());
    if let Some(container) = container(spec.task()) {
        texts.extend(
            [
                &container.env,
                &container.command,
                &container.args,
                &container.hosts,
            ]
            .into_iter()
            .flatten(),
        );
        texts.extend([&container.hostname, &container.user, &container.dir]);
        texts.extend(container.labels.values());
        texts.extend(container.healthcheck.iter().flat_map(|check| &check.test));
    }
    Vec::from_iter(texts.into_iter().map(String::as_str)).join("\n")
}
