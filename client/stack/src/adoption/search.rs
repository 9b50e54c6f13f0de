//! Finds the Compose project with the name of a stack, and decides what it means for a deploy.

use skep_client::Client;
use skep_model::features::ADOPTION;
use skep_proto_internal::adoption::{
    ComposeProject, FindProjectRequest, FindProjectResponse, adoption_journal::Phase,
    adoptions_client::AdoptionsClient,
};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{
    Error, State, history,
    retry::{PAUSE, RECONNECT_TIMEOUT, outlast},
    state::has_old_manager,
};

/// Asks all nodes. An older leader finds nothing.
///
/// # Errors
/// Fails if the managers cannot be reached.
pub async fn find(client: &Client, state: &State) -> Result<FindProjectResponse, Error> {
    let call = |_| async move {
        let mut adoptions =
            AdoptionsClient::new(client.channel()).max_decoding_message_size(usize::MAX);
        match adoptions
            .find_project(FindProjectRequest {
                name: state.stack.clone(),
            })
            .await
        {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(FindProjectResponse::default())
            }
            // An older manager refuses a user each call that it does not know.
            Err(status)
                if status.code() == Code::PermissionDenied
                    && has_old_manager(&state.nodes, ADOPTION) =>
            {
                Ok(FindProjectResponse::default())
            }
            answer => answer.map(tonic::Response::into_inner),
        }
    };
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let found = outlast(call).await?;
        if found.silent_nodes.is_empty() || Instant::now() >= deadline {
            return Ok(found);
        }
        sleep(PAUSE).await;
    }
}

fn phase(project: &ComposeProject) -> Option<Phase> {
    project.journal.as_ref().map(|journal| journal.phase())
}

fn is_running(project: &ComposeProject) -> bool {
    project
        .containers
        .iter()
        .any(|container| container.is_running)
}

fn is_interrupted(project: &ComposeProject) -> bool {
    phase(project).is_some_and(|phase| phase != Phase::Done)
}

fn silence(state: &State, found: &FindProjectResponse) -> Vec<String> {
    let text = |(id, why): (&String, &String)| {
        format!(
            "{} was not searched for a Compose project {}: {why}",
            state.node_name(id),
            state.stack
        )
    };
    found.silent_nodes.iter().map(text).collect()
}

/// Decides whether a stack without services may be deployed without an adoption. Returns warnings.
///
/// # Errors
/// Fails if the stack would start beside a project, or without its data.
pub fn check_absent(state: &State, found: &FindProjectResponse) -> Result<Vec<String>, Error> {
    let (stack, mut warnings) = (&state.stack, silence(state, found));
    if found.projects.is_empty() && state.history.last().is_some_and(history::is_hand_back) {
        return Err(Error::mistakes(vec![format!(
            "{stack} has handed its data back to Docker Compose; to take it over again, run `docker compose create` on that server, \
             and then `swarmctl deploy --adopt`. To go on without that data, deploy with --no-adopt"
        )]));
    }
    // `stack rm` has removed the history, and left the volumes.
    let has_run_before = state.history.is_empty() && !state.labelled.is_empty();
    for project in &found.projects {
        let node = state.node_name(&project.node_id);
        let problem = match phase(project) {
            Some(Phase::Returning) => format!(
                "the data of {stack} is on its way back to Docker Compose on {node}; complete that with `swarmctl stack hand-back {stack}`"
            ),
            Some(Phase::Stopping | Phase::Switched) => format!(
                "the adoption of the Compose project {stack} on {node} has not been completed; continue with `swarmctl deploy --adopt`, or undo it with `swarmctl stack hand-back {stack}`"
            ),
            Some(Phase::Done) if !is_running(project) => continue,
            _ if has_run_before && !is_running(project) => {
                warnings.push(format!(
                    "{node} has a stopped Compose project {stack}; the stack keeps its own volumes, and does not get the project's other data"
                ));
                continue;
            }
            _ => format!(
                "{node} has a {} Compose project {stack}, with the containers {}; take over its data, variables and ports with \
                 `swarmctl deploy --adopt`, as an admin of the cluster. To leave the project alone, deploy with another --name, or with --no-adopt",
                if is_running(project) {
                    "running"
                } else {
                    "stopped"
                },
                Vec::from_iter(project.containers.iter().map(|container| &*container.name))
                    .join(", ")
            ),
        };
        return Err(Error::mistakes(vec![problem]));
    }
    Ok(warnings)
}

/// Returns the project that `--adopt` takes over. `None` if that has happened already.
///
/// # Errors
/// Fails unless there is exactly one candidate.
pub fn choose(state: &State, found: FindProjectResponse) -> Result<Option<ComposeProject>, Error> {
    let (stack, exists) = (&state.stack, state.own_services().next().is_some());
    let (mut problems, mut projects) = (silence(state, &found), found.projects);
    let is_adopted = |project: &ComposeProject| {
        phase(project) == Some(Phase::Done) && (exists || !is_running(project))
    };
    let was_adopted = projects
        .extract_if(.., |project| is_adopted(project))
        .count()
        > 0;
    for is_better in [is_interrupted, is_running] {
        if projects.iter().any(is_better) {
            projects.retain(is_better);
        }
    }
    let nodes = Vec::from_iter(
        projects
            .iter()
            .map(|project| state.node_name(&project.node_id)),
    )
    .join(", ");
    problems.push(match &projects[..] {
        [project] if is_interrupted(project) || !exists && !was_adopted => return Ok(projects.pop()),
        _ if was_adopted => return Ok(None),
        [] => format!(
            "no node has containers of a Compose project {stack}; `docker compose ls --all` on the server shows the name for --name. \
             After `docker compose down`, run `docker compose create` there"
        ),
        [_] => format!(
            "the stack {stack} exists beside the Compose project on {nodes}; to replace its services, run `swarmctl stack rm {stack}` first"
        ),
        _ => format!("{nodes} each have a Compose project {stack}; let only the one with the right data run"),
    });
    Err(Error::mistakes(problems))
}
