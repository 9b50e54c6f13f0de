//! Ends the containers that Docker Compose creates or starts on the data of an adopted project.
//!
//! This covers the containers that [no network](super::compose_networks) can stop: new ones on the host's network or on
//! a shared one. The removal races with their start, so their programs can run for a moment.

use std::collections::{BTreeSet, HashMap};

use bollard::{
    models::{ContainerSummary, ContainerSummaryStateEnum as State},
    query_parameters::{
        EventsOptionsBuilder, ListContainersOptionsBuilder, RemoveContainerOptionsBuilder,
    },
};
use futures_util::{Stream, TryStreamExt as _};
use skep_proto_internal::adoption::ComposeContainer;
use tracing::warn;

use super::{
    compose_project::set_policy,
    engine::{Engine, failure, found},
    writers::{LABEL_PROJECT, can_write},
};
use crate::executor::{Failure, container::LABEL_TASK};

/// Compose gives each container this label. Unlike the project's name, it is not inherited from an image.
const LABEL_ONE_OFF: &str = "com.docker.compose.oneoff";

#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// It has just been created, so it has no data of its own.
    Remove,
    /// A clean shutdown would write to the data.
    Kill,
}

/// Decides about a container that can write beside a task. `old` are the containers that the stack has replaced.
fn decide(container: &ContainerSummary, old: &[ComposeContainer]) -> Option<Action> {
    let labels = container.labels.as_ref()?;
    if labels.contains_key(LABEL_TASK) || !labels.contains_key(LABEL_ONE_OFF) {
        return None;
    }
    let is_old = old.iter().any(|old| container.id.as_ref() == Some(&old.id));
    match container.state? {
        State::CREATED if !is_old => Some(Action::Remove),
        State::RUNNING | State::RESTARTING => Some(Action::Kill),
        _ => None,
    }
}

/// Yields an item whenever Compose has created or started a container after the Unix time `since`.
pub(crate) fn changes(
    engine: &Engine,
    since: i64,
) -> impl Stream<Item = Result<(), Failure>> + use<> {
    let filters = HashMap::from([
        ("type", vec!["container"]),
        ("label", vec![LABEL_ONE_OFF]),
        ("event", vec!["create", "start"]),
    ]);
    let options = EventsOptionsBuilder::new()
        .since(&since.to_string())
        .filters(&filters);
    let events = engine.docker().events(Some(options.build()));
    events.map_ok(drop).map_err(failure("cannot follow events"))
}

/// Ends the containers of a project that can write to one of the volumes or directories `data`.
pub(crate) async fn end_writers(
    engine: &Engine,
    project: &str,
    old: &[ComposeContainer],
    data: &BTreeSet<String>,
) -> Result<(), Failure> {
    let filters = HashMap::from([("label", vec![format!("{LABEL_PROJECT}={project}")])]);
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&filters);
    let listed = engine.docker().list_containers(Some(options.build())).await;
    for container in listed.map_err(failure("cannot list containers"))? {
        let (Some(action), Some(id)) = (decide(&container, old), &container.id) else {
            continue;
        };
        for name in data {
            if !can_write(&container, name).await {
                continue;
            }
            match end(engine, id, &action).await {
                Ok(()) => warn!(
                    project,
                    container = id,
                    data = name,
                    "ended a container of Docker Compose, because a task writes to its data; to go back, run `swarmctl stack hand-back`"
                ),
                // It may have ended by itself. The other containers must not wait.
                Err(error) => {
                    warn!(project, container = id, %error, "cannot end a container of Docker Compose")
                }
            }
            break;
        }
    }
    Ok(())
}

async fn end(engine: &Engine, id: &str, action: &Action) -> Result<(), Failure> {
    let docker = engine.docker();
    match action {
        Action::Remove => {
            // Its anonymous volumes stay, because they may be those of an old container.
            let options = RemoveContainerOptionsBuilder::new().force(true).build();
            let removed = docker.remove_container(id, Some(options)).await;
            found(removed, "container").map(drop)
        }
        Action::Kill => {
            found(docker.kill_container(id, None).await, "container")?;
            set_policy(engine, id, "no", 0).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_container_that_has_never_run_is_removed() {
        let old = [ComposeContainer {
            id: "old".to_owned(),
            ..Default::default()
        }];
        let compose = &[LABEL_ONE_OFF][..];
        for (id, labels, state, expected) in [
            ("new", compose, State::CREATED, Some(Action::Remove)),
            ("new", compose, State::RUNNING, Some(Action::Kill)),
            ("new", compose, State::EXITED, None),
            ("old", compose, State::CREATED, None),
            ("old", compose, State::RUNNING, Some(Action::Kill)),
            ("task", &[LABEL_ONE_OFF, LABEL_TASK], State::RUNNING, None),
            ("docker run", &[LABEL_PROJECT], State::RUNNING, None),
        ] {
            let labels = labels.iter().map(|name| ((*name).into(), String::new()));
            let container = ContainerSummary {
                id: Some(id.to_owned()),
                labels: Some(labels.collect()),
                state: Some(state),
                ..Default::default()
            };
            assert_eq!(decide(&container, &old), expected, "{container:?}");
        }
    }
}
