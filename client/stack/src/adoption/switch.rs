//! Stops a project for its stack, and the stack for its project.

use std::collections::BTreeSet;

use skep_client::Client;
use skep_model::volume::{self, directory};
use skep_proto::skep::RemoveLocalVolumeRequest;
use skep_proto_internal::{
    adoption::{
        AdoptionJournal, ComposeProject, DataTransfers, adoption_step::Step, data_transfer::Stage,
    },
    variables::ChangeVariablesRequest,
};

use super::{Adoption, Takeover, calls::Remote, search, takeover::keeps_images};
use crate::{
    Error, Event, Lock, Options, State, history, planner::Planned, remove_services, variables,
};

/// What happens to the containers after their data is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// They start, unless other images may have changed the data. Then nothing is handed back.
    IfSafe,
    /// They start in any case.
    Always,
    /// They stay stopped.
    Never,
}

/// Takes a project over. Returns the number of the new revision.
///
/// # Errors
/// If the stack does not come up, the text says what runs now.
pub async fn run(
    client: &Client,
    planned: &Planned,
    adoption: &Adoption,
    lock: &Lock,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<u64, Error> {
    let Planned {
        state,
        plan,
        takeover,
        ..
    } = planned;
    let Takeover {
        transfers,
        keeps_images,
    } = takeover.as_ref().unwrap_or(
        const {
            &Takeover {
                transfers: Vec::new(),
                keeps_images: false,
            }
        },
    );
    let (project, transfers) = (
        &adoption.project,
        DataTransfers {
            transfers: transfers.clone(),
        },
    );
    let remote = Remote {
        client,
        project: &state.stack,
        node_id: &project.node_id,
    };
    let node = state.node_name(&project.node_id);
    report(Event::Note(format!("Preparing the data on {node}.")));
    remote.run(Step::Prepare(transfers.clone())).await?;
    if !adoption.variables.is_empty() {
        let set = variables::flatten(&adoption.variables);
        variables::change(
            client,
            ChangeVariablesRequest {
                stack: state.stack.clone(),
                set,
                ..Default::default()
            },
        )
        .await?;
    }
    lock.renew().await?;
    report(Event::Note(format!(
        "Stopping the containers of Docker Compose on {node}."
    )));
    let result = match remote.run(Step::Switch(transfers)).await {
        // An earlier attempt has switched, and its tasks may be serving.
        Err(error) if state.own_services().next().is_some() => return Err(error),
        Err(error) => Err(error),
        Ok(_) => Box::pin(crate::apply(client, state, plan, lock, options, report)).await,
    };
    let cause = match result {
        Ok(number) => return remote.run(Step::Finish(true)).await.map(|_| number),
        Err(Error::Client(error)) if error.is_transient() => return Err(error.into()),
        Err(error @ Error::Unknown(..)) => return Err(error),
        Err(error) => error.cause(),
    };
    lock.renew().await?;
    report(Event::Note(format!(
        "{} has not come up, so its tasks stop.",
        state.stack
    )));
    let outcome = Box::pin(fall_back(remote, node, *keeps_images, report))
        .await
        .unwrap_or_else(|error| {
            format!(
                "The return to Docker Compose has failed: {error}\n{}",
                ways_back(&state.stack, node)
            )
        });
    Err(Error::Rollout(format!("{cause}\n{outcome}")))
}

/// Returns the description of the result.
async fn fall_back(
    remote: Remote<'_>,
    node: &str,
    keeps_images: bool,
    report: &mut impl FnMut(Event),
) -> Result<String, Error> {
    let state = State::read(remote.client, remote.project).await?;
    remove_services(
        remote.client,
        &Vec::from_iter(state.own_services().cloned()),
    )
    .await?;
    if !keeps_images && remote.run(Step::FindWrites(true)).await?.is_written {
        return Ok(format!(
            "Nothing runs now. The stack has other images than the containers, and has written to the data, so the old images may not work with it.\n{}",
            ways_back(remote.project, node)
        ));
    }
    return_data(remote, &state, true, report).await?;
    Ok(format!(
        "Docker Compose has its data back on {node}, and the containers that had run are started again. Correct the cause, and adopt the project again."
    ))
}

fn ways_back(stack: &str, node: &str) -> String {
    format!(
        "  To go on, correct the cause and run:              swarmctl deploy --adopt\n  \
         To start the old containers on the present data:  swarmctl stack hand-back --start {stack}\n  \
         To return only the data, and restore a backup or change the images before `docker compose up --force-recreate` on {node}:\n    \
         swarmctl stack hand-back --no-start {stack}"
    )
}

/// No task of the stack may run.
async fn return_data(
    remote: Remote<'_>,
    state: &State,
    starts: bool,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let project = remote
        .run(Step::Find(true))
        .await?
        .project
        .unwrap_or_default();
    let kept = remote.run(Step::HandBack(starts)).await?.extra;
    history::mark_hand_back(remote.client, state).await?;
    remote.run(Step::Forget(true)).await?;
    let transfers = project.journal.unwrap_or_default().transfers.into_iter();
    for transfer in transfers.filter(|transfer| {
        !matches!(transfer.stage(), Stage::InPlace | Stage::AtSource)
            && !kept.contains(&transfer.volume)
    }) {
        let request = RemoveLocalVolumeRequest {
            name: transfer.volume.clone(),
            node_id: remote.node_id.to_owned(),
            force: false,
        };
        if let Err(status) = remote
            .client
            .local_volumes()
            .remove_local_volume(request)
            .await
        {
            report(Event::Warning(format!(
                "the volume {} is empty now, and stays: {}",
                transfer.volume,
                status.message()
            )));
        }
    }
    match kept.is_empty() {
        true => Ok(()),
        false => Err(Error::Refused(format!(
            "the data of {} stays in the cluster, because its anonymous volume or its container has been deleted; \
             fetch it with `swarmctl volume export`. The project has its other data back, and no container was started",
            kept.join(", ")
        ))),
    }
}

/// Removes the services of an adopted stack, and returns its data to the project. Returns the name of the node.
///
/// # Errors
/// Also fails, before any change, if the data has moved to another node.
pub async fn hand_back(
    client: &Client,
    stack: &str,
    restart: Restart,
    lock: &Lock,
    report: &mut impl FnMut(Event),
) -> Result<String, Error> {
    let state = State::read(client, stack).await?;
    let mut projects = search::find(client, &state).await?.projects.into_iter();
    let Some((project, journal)) =
        projects.find_map(|mut project| project.journal.take().map(|journal| (project, journal)))
    else {
        return Err(Error::Refused(format!(
            "no node that answers has an adopted Compose project {stack}; if you have handed it back before, that has been completed"
        )));
    };
    let remote = Remote {
        client,
        project: stack,
        node_id: &project.node_id,
    };
    let node = state.node_name(&project.node_id);
    let mut errors = check_return(&state, &project, &journal, restart);
    let has_services = state.own_services().next().is_some();
    let live = state.own_services().map(|service| service.spec());
    let recorded = state
        .history
        .last()
        .filter(|_| !has_services)
        .into_iter()
        .flat_map(|revision| &revision.spec().services);
    // The mark of a hand-back does not tell which images have run.
    let is_marked = !has_services && state.history.last().is_some_and(history::is_hand_back);
    let is_same = state.has_stack()
        && !is_marked
        && keeps_images(
            &state,
            live.chain(recorded.map(|service| service.spec())),
            &journal.containers,
        );
    // A running task can write at any moment.
    if restart == Restart::IfSafe
        && !is_same
        && has_old_containers(&project, &journal)
        && (has_services || remote.run(Step::FindWrites(true)).await?.is_written)
    {
        errors.push(format!(
            "{stack} may have changed its data with other images than the old containers have; add --start to start them anyway. \
             Or add --no-start, and then run `docker compose up -d --force-recreate` with the present version on {node}"
        ));
    }
    if !errors.is_empty() {
        return Err(Error::mistakes(errors));
    }
    remote.run(Step::CheckReturn(true)).await?;
    lock.renew().await?;
    remove_services(client, &Vec::from_iter(state.own_services().cloned())).await?;
    return_data(remote, &state, restart != Restart::Never, report).await?;
    Ok(node.to_owned())
}

/// Returns the reasons why the project cannot get its data, or cannot start.
pub(crate) fn check_return(
    state: &State,
    project: &ComposeProject,
    journal: &AdoptionJournal,
    restart: Restart,
) -> Vec<String> {
    let node = state.node_name(&project.node_id);
    let names = journal.transfers.iter().map(|transfer| &transfer.volume);
    let has_moved = |name: &str| state.home(name).is_some_and(|id| id != project.node_id);
    let moved = names.filter(|name| has_moved(name));
    let mut errors = Vec::from_iter(moved.map(|name| {
        format!("{name} is no longer on {node}; move it back with `swarmctl volume move {name} --to {node}`")
    }));
    let mounts = journal
        .containers
        .iter()
        .flat_map(|container| &container.mounts);
    let directories = BTreeSet::from_iter(
        mounts
            .filter(|mount| mount.is_writable)
            .filter_map(|mount| directory::name(&mount.source)),
    );
    errors.extend(directories.iter().filter(|path| has_moved(path)).map(|path| {
        format!("{path} is no longer on {node}; stop the stack, copy the directory back, and run `swarmctl volume use {path} --node {node}`")
    }));
    let is_emptied = |name: &str| {
        let mut transfers = journal.transfers.iter();
        transfers.any(|transfer| transfer.volume == name && transfer.stage() != Stage::InPlace)
    };
    let others = state.services.iter().map(|service| service.spec());
    for spec in others.filter(|spec| !state.owns(spec.annotations())) {
        let shared = volume::named(spec.task()).filter(|mount| is_emptied(&mount.source));
        errors.extend(shared.map(|mount| {
            format!("the service {} mounts {}, whose data would return to the project; remove that mount first", spec.annotations().name, mount.source)
        }));
    }
    if restart != Restart::Never && !has_old_containers(project, journal) {
        // The remaining ones have no restart policy, so they must be replaced too.
        errors.push(format!("not all of the old containers exist any more; add --no-start, and then run `docker compose up -d --force-recreate` on {node}"));
    }
    errors
}

fn has_old_containers(project: &ComposeProject, journal: &AdoptionJournal) -> bool {
    let exists = |id: &String| {
        project
            .containers
            .iter()
            .any(|container| container.id == *id)
    };
    journal.containers.iter().all(|old| exists(&old.id))
}
