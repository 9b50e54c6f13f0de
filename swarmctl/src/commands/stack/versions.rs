//! The versions of a stack's secrets and configs. Their content cannot change, so new content gets the next name:
//! `db`, `db-v2`, `db-v3`.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use skep_client::Client;
use skep_compose::{Payload, Stack};
use skep_model::{rotation, service::container, stack::DEPLOYED};
use skep_proto::v1::{
    Annotations, Secret, SecretSpec, ServiceSpec, UpdateSecretRequest, Version, task_spec::Runtime,
};

use super::state::State;
use crate::Error;

/// Gives each reference the name of the version that has its content. Leaves only the missing versions in `payloads`.
pub(super) async fn choose(client: &Client, state: &State, stack: &mut Stack) -> Result<(), Error> {
    let found = try_join_all(stack.payloads.iter().map(|it| find(client, state, it))).await?;
    rename(state, stack, found);
    Ok(())
}

/// Returns the name of the stored version with this content.
async fn find(client: &Client, state: &State, payload: &Payload) -> Result<Option<String>, Error> {
    let wanted = &payload.spec;
    let own = state.own_services().flat_map(|it| references(it.spec()));
    let used: BTreeSet<_> = own.map(|it| it.1).collect();
    let is_version =
        |it: &Annotations| state.owns(it) && is_version_of(&it.name, &wanted.annotations().name);
    // After a rotation by hand, two versions can be equal. The one in use needs no update.
    let order = |it: &Annotations| {
        (
            !used.contains(&*it.name),
            u64::MAX - rotation::split(&it.name).1,
        )
    };
    if !payload.is_secret {
        let all = state.configs.iter().map(|it| it.spec());
        let same = all.filter(|it| {
            is_version(it.annotations())
                && it.data == wanted.data
                && it.templating == wanted.templating
        });
        return Ok(same
            .map(|it| it.annotations())
            .min_by_key(|it| order(it))
            .map(|it| it.name.clone()));
    }
    let mut all: Vec<_> = state
        .secrets
        .iter()
        .filter(|it| is_version(it.spec().annotations()))
        .collect();
    all.retain(|it| {
        (&it.spec().templating, &it.spec().driver) == (&wanted.templating, &wanted.driver)
    });
    all.sort_by_key(|it| order(it.spec().annotations()));
    for secret in all {
        if has_data(client, secret, wanted).await? {
            return Ok(Some(secret.spec().annotations().name.clone()));
        }
    }
    Ok(None)
}

/// Asks the leader whether a secret has this data. No manager returns the data, and a stored hash would let everybody
/// who lists secrets guess it. An update with other data is refused for that reason. One with the same data is refused
/// next, for its impossible version. So nothing is written.
async fn has_data(client: &Client, secret: &Secret, wanted: &SecretSpec) -> Result<bool, Error> {
    let request = UpdateSecretRequest {
        secret_id: secret.id.clone(),
        secret_version: Some(Version { index: u64::MAX }),
        spec: Some(SecretSpec {
            data: wanted.data.clone(),
            ..secret.spec().clone()
        }),
    };
    match client.control().update_secret(request).await {
        Err(status) if status.message().contains("update out of sequence") => Ok(true),
        Err(status) if status.message().contains("only updates to Labels") => Ok(false),
        Err(status) => Err(status.into()),
        Ok(_) => Err(Error::answer(
            "success for an update with an impossible version",
        )),
    }
}

fn is_version_of(name: &str, first: &str) -> bool {
    name == first || rotation::split(name).0 == first
}

/// `found` has the stored version of each payload.
pub(super) fn rename(state: &State, stack: &mut Stack, found: Vec<Option<String>>) {
    let (mut names, mut new) = (Vec::new(), Vec::<Payload>::new());
    for (mut payload, found) in stack.payloads.drain(..).zip(found) {
        names.push(found.unwrap_or_else(|| {
            let stored = state.payloads(payload.is_secret).into_iter().map(|it| it.1);
            let planned = new
                .iter()
                .filter(|it| it.is_secret == payload.is_secret)
                .map(|it| it.spec.annotations());
            let annotations = payload.spec.annotations_mut();
            let first = annotations.name.to_lowercase();
            let taken = stored
                .chain(planned)
                .map(|it| it.name.to_lowercase())
                .filter(|it| is_version_of(it, &first));
            if let Some(newest) = taken
                .map(|it| {
                    if it == first {
                        1
                    } else {
                        rotation::split(&it).1
                    }
                })
                .max()
            {
                annotations.name = format!("{}-v{}", annotations.name, newest.saturating_add(1));
            }
            annotations
                .labels
                .insert(DEPLOYED.to_owned(), String::new());
            let name = annotations.name.clone();
            new.push(payload);
            name
        }));
    }
    stack.payloads = new;
    let specs = stack
        .spec
        .services
        .iter_mut()
        .flat_map(|it| it.spec.iter_mut().chain(&mut it.docker_spec));
    for (_, id, name) in specs.flat_map(references_mut) {
        if let Some(version) = std::mem::take(id)
            .parse()
            .ok()
            .and_then(|it: usize| names.get(it))
        {
            name.clone_from(version);
        }
    }
}

/// Returns whether each reference is to a secret, and its name.
pub(super) fn references(spec: &ServiceSpec) -> impl Iterator<Item = (bool, &str)> {
    container(spec.task()).into_iter().flat_map(|it| {
        let secrets = it.secrets.iter().map(|it| (true, it.secret_name.as_str()));
        secrets.chain(it.configs.iter().map(|it| (false, it.config_name.as_str())))
    })
}

/// As [`references`], with the ID before the name.
pub(super) fn references_mut(spec: &mut ServiceSpec) -> Vec<(bool, &mut String, &mut String)> {
    let Some(Runtime::Container(it)) = &mut spec.task_mut().runtime else {
        return Vec::new();
    };
    let secrets = it
        .secrets
        .iter_mut()
        .map(|it| (true, &mut it.secret_id, &mut it.secret_name));
    secrets
        .chain(
            it.configs
                .iter_mut()
                .map(|it| (false, &mut it.config_id, &mut it.config_name)),
        )
        .collect()
}

/// Returns the IDs of the secrets or configs that nothing needs. They are those that a deploy has created, and the
/// earlier versions of them. One that a user has created for the stack stays.
pub(super) fn unneeded(state: &State, are_secrets: bool) -> Vec<&str> {
    let stored = state
        .services
        .iter()
        .flat_map(|it| it.spec.iter().chain(&it.previous_spec));
    let services = state
        .history
        .iter()
        .flat_map(|it| &it.spec)
        .flat_map(|it| &it.services);
    let all = stored
        .chain(services.flat_map(|it| &it.spec))
        .flat_map(references);
    let needed: BTreeSet<_> = all
        .filter(|it| it.0 == are_secrets)
        .map(|it| it.1)
        .collect();
    let mut own = state.payloads(are_secrets);
    own.retain(|it| state.owns(it.1));
    let deployed = own.iter().filter(|it| it.1.labels.contains_key(DEPLOYED));
    let deployed: BTreeSet<_> = deployed
        .flat_map(|it| [&it.1.name, rotation::split(&it.1.name).0])
        .collect();
    let unneeded = own
        .iter()
        .filter(|it| deployed.contains(&*it.1.name) && !needed.contains(&*it.1.name));
    unneeded.map(|it| it.0).collect()
}
