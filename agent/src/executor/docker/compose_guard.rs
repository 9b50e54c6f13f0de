//! Ends the containers that Docker Compose creates or starts on the data of an adopted project.
//!
//! This covers the containers that neither a [network](super::compose_networks) nor a [name](super::compose_names) stops,
//! such as those of `docker compose run` on the host's network. The removal races with their start.

use std::collections::{BTreeSet, HashMap};

use bollard::{
    models::{ContainerSummary, ContainerSummaryStateEnum as State},
    query_parameters::{EventsOptionsBuilder, RemoveContainerOptionsBuilder},
};
use futures_util::{Stream, TryStreamExt as _};
use skep_proto_internal::adoption::AdoptionJournal;
use tracing::warn;

use super::{
    compose_networks::endpoint,
    compose_project::set_policy,
    engine::{Engine, failure, found},
    writers::{LABEL_PROJECT, can_write},
};
use crate::executor::{Failure, container::LABEL_TASK};

/// Compose gives each container this label. Unlike the project's name, it is not inherited from an image.
const LABEL_ONE_OFF: &str = "com.docker.compose.oneoff";

/// A container that may have written beside a task.
pub(crate) struct EndedWriter {
    pub name: String,
    /// The names of the volumes and directories.
    pub volumes: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// It has just been created, so it has no data of its own.
    Remove,
    /// A clean shutdown would write to the data.
    Kill,
}

/// Decides about a container that can write beside a task.
fn decide(container: &ContainerSummary, journal: &AdoptionJournal) -> Option<Action> {
    let labels = container.labels.as_ref()?;
    if labels.contains_key(LABEL_TASK) || !labels.contains_key(LABEL_ONE_OFF) {
        return None;
    }
    let is_old = journal
        .containers
        .iter()
        .any(|old| container.id.as_ref() == Some(&old.id));
    let has_placeholder = journal
        .networks
        .iter()
        .any(|network| endpoint(container, &network.name).is_some());
    match container.state? {
        State::CREATED if !is_old && !has_placeholder => Some(Action::Remove),
        State::RUNNING | State::RESTARTING => Some(Action::Kill),
        _ => None,
    }
}

/// Yields an item for each change of a container of Compose or of a placeholder, after the Unix time `since`.
pub(crate) fn changes(
    engine: &Engine,
    since: i64,
) -> impl Stream<Item = Result<(), Failure>> + use<> {
    let filters = HashMap::from([
        ("type", vec!["container"]),
        // A placeholder has this label with an empty value.
        ("label", vec![LABEL_PROJECT]),
        ("event", vec!["create", "start", "destroy"]),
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
    journal: &AdoptionJournal,
    data: &BTreeSet<String>,
) -> Result<Vec<EndedWriter>, Failure> {
    let mut ended = Vec::new();
    for container in engine.labelled(LABEL_PROJECT, project).await? {
        let (Some(action), Some(id)) = (decide(&container, journal), &container.id) else {
            continue;
        };
        let mut volumes = Vec::new();
        for volume in data {
            volumes.extend(can_write(&container, volume).await.then(|| volume.clone()));
        }
        if volumes.is_empty() {
            continue;
        }
        let name = container.names.iter().flatten().next().unwrap_or(id);
        let name = name.trim_start_matches('/').to_owned();
        match end(engine, id, &action).await {
            Ok(()) => warn!(container = name, "ended a container of an adopted project"),
            // It may have ended by itself. The other containers must not wait.
            Err(error) => {
                warn!(container = name, %error, "cannot end a container of an adopted project")
            }
        }
        ended.push(EndedWriter { name, volumes });
    }
    Ok(ended)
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
    use serde_json::json;
    use skep_proto_internal::adoption::{ComposeContainer, ComposeNetwork};

    use super::*;

    #[test]
    fn a_new_container_that_could_start_is_removed_and_a_running_one_is_killed() {
        let journal = AdoptionJournal {
            containers: vec![ComposeContainer {
                id: "old".to_owned(),
                ..Default::default()
            }],
            networks: vec![ComposeNetwork {
                name: "shop_default".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let (compose, task) = (
            &json!({LABEL_ONE_OFF: ""}),
            &json!({LABEL_ONE_OFF: "", LABEL_TASK: ""}),
        );
        for (id, labels, network, state, expected) in [
            ("new", compose, "host", "created", Some(Action::Remove)),
            ("new", compose, "shop_default", "created", None),
            ("new", compose, "host", "running", Some(Action::Kill)),
            ("new", compose, "host", "exited", None),
            ("old", compose, "host", "created", None),
            ("old", compose, "host", "running", Some(Action::Kill)),
            ("task", task, "host", "running", None),
            ("docker run", &json!({}), "host", "running", None),
        ] {
            let settings = json!({"Networks": {network: {}}});
            let container =
                json!({"Id": id, "Labels": labels, "State": state, "NetworkSettings": settings});
            let container = serde_json::from_value(container).unwrap();
            assert_eq!(decide(&container, &journal), expected, "{container:?}");
        }
    }
}
