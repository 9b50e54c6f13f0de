//! Decides which volumes of one stack replace those of another. This module does no I/O.

use std::collections::BTreeMap;

use skep_model::{
    features::PREVIEWS,
    volume::{self, directory::is_directory},
};

use crate::{Error, State, rules::first_task, state::has_old_manager};

/// The volumes of a copy.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DataCopy {
    /// The name of each source, by that of its target.
    pub sources: BTreeMap<String, String>,
    /// The data of the source that is left out, with the reasons.
    pub warnings: Vec<String>,
}

/// Returns the names of the volumes and directories that the tasks of a stack can write to.
fn data(state: &State) -> Vec<String> {
    let first = Vec::from_iter(
        state
            .own_services()
            .map(|service| first_task(service.spec())),
    );
    let current = state
        .tasks
        .iter()
        .filter(|task| task.desired_state() <= skep_proto::v1::TaskState::Running);
    let mounted = first
        .iter()
        .chain(current)
        .flat_map(|task| volume::of_task(task, None));
    let mut names = Vec::from_iter(
        mounted
            .filter(|mounted| !mounted.is_readonly && mounted.sharing != volume::Sharing::Neighbour)
            .map(|mounted| mounted.name),
    );
    names.sort();
    names.dedup();
    names
}

/// Pairs the volumes that have the same name after that of their stack.
///
/// # Errors
/// If there is no such pair, or a manager could not copy them.
pub fn plan(source: &State, target: &State) -> Result<DataCopy, Error> {
    let (from, to) = (&source.stack, &target.stack);
    if has_old_manager(&target.nodes, PREVIEWS) {
        return Err(Error::Refused("a manager is a Docker engine or has an older swarmd; use `swarmctl volume export --frozen` and `import`".to_owned()));
    }
    if let Some(missing) = [source, target]
        .iter()
        .find(|state| state.own_services().next().is_none())
    {
        return Err(Error::Refused(format!(
            "there is no stack {}; deploy it first",
            missing.stack
        )));
    }
    let (sources, targets, mut copy) = (data(source), data(target), DataCopy::default());
    for name in sources
        .iter()
        .filter(|name| source.primary(name).is_some_and(|record| !record.unwritten))
    {
        let twin = name
            .strip_prefix(&format!("{from}_"))
            .map(|rest| format!("{to}_{rest}"));
        let twin = twin.filter(|twin| {
            targets.contains(twin) && !sources.contains(twin) && target.primary(twin).is_some()
        });
        let why = match twin {
            _ if targets.contains(name) => "both stacks use it",
            Some(twin) => {
                copy.sources.insert(twin, name.clone());
                continue;
            }
            None if is_directory(name) => "it is a host directory",
            None => "no task of the target has had a volume with that name",
        };
        copy.warnings
            .push(format!("{name} is not copied, because {why}"));
    }
    match copy.sources.is_empty() {
        true => Err(Error::Refused(
            [
                vec![format!("{from} has no data for a volume of {to}")],
                copy.warnings,
            ]
            .concat()
            .join("; "),
        )),
        false => Ok(copy),
    }
}
