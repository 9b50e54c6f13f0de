//! Databases with volumes. The data of a volume is the number of its writes, and each running task adds to it.
//!
//! They stay on their nodes while members fail. The module `data` has moves and failovers.

use std::collections::BTreeMap;

use skep_model::{
    ability::{self, Ability},
    labels::{COMPOSE, STACK},
    volume::writers,
};
use skep_orchestrator::{agents::image, volumes};
use skep_proto::v1::{
    Mount, Node, NodeDescription, PluginDescription, ReplicatedService, ServiceSpec, TaskState,
    mount, service_spec::Mode, task_spec::Runtime, update_config::UpdateOrder,
};
use skep_store::{Snapshot, Task};

use super::{
    facts::{Room, is_allowed, is_available, is_wanted, state},
    machine::Machine,
    outcome::is_delayed,
    specs::is_good,
    text::line,
};
use crate::{Mutation, Violation, broken};

/// The services with the rules of Compose, and their data. The last two are one database under two names.
pub(super) const OF_COMPOSE: [(&str, &str); 3] =
    [("web4", "/srv/db"), ("web5", "fixed"), ("web6", "fixed")];

/// Gives a service one replica at most, its data, and the order stop-first.
pub(super) fn make_database(spec: &mut ServiceSpec, mutation: Option<Mutation>) {
    let replicas = u64::from(!matches!(
        spec.mode,
        Some(Mode::Replicated(ReplicatedService { replicas: 0 }))
    ));
    spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
    for config in spec.update.iter_mut().chain(&mut spec.rollback) {
        config.set_order(match mutation {
            Some(Mutation::OverlapWriters) => UpdateOrder::StartFirst,
            _ => UpdateOrder::StopFirst,
        });
    }
    let name = spec.annotations().name.clone();
    let source = data_of(&name).to_owned();
    let is_directory = source.starts_with('/');
    let follows_compose =
        source != name && !(is_directory && mutation == Some(Mutation::ForgetDirectory));
    let labels = &mut spec.annotations_mut().labels;
    labels.extend(follows_compose.then(|| (STACK.to_owned(), "shop".to_owned())));
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        let label = follows_compose.then(|| (COMPOSE.name.to_owned(), "true".to_owned()));
        container.labels.extend(label);
        let kind = if is_directory {
            mount::Type::Bind
        } else {
            mount::Type::Volume
        };
        container.mounts = vec![Mount {
            r#type: kind.into(),
            source,
            ..Mount::default()
        }];
    }
}

/// Lets a node follow the rules of Compose.
pub(super) fn enable(description: &mut NodeDescription) {
    let overlay = PluginDescription {
        r#type: "Network".to_owned(),
        name: "overlay".to_owned(),
    };
    description
        .engine
        .get_or_insert_default()
        .plugins
        .push(overlay);
    ability::report(description, [Ability::Compose]);
}

fn data_of(service: &str) -> &str {
    let found = OF_COMPOSE.iter().find(|(name, _)| *name == service);
    found.map_or(service, |(_, data)| data)
}

pub(super) fn volume_of(task: &Task) -> &str {
    data_of(&task.service_annotations().name)
}

/// Whether a node keeps a task from starting, because one of its `others` writes to the same data.
pub(super) fn is_refused<'a>(task: &Task, mut others: impl Iterator<Item = &'a Task>) -> bool {
    others.any(|other| {
        let is_stopping = other.desired_state() > TaskState::Complete;
        (TaskState::Starting..=TaskState::Running).contains(&state(other))
            && writers::conflict(&task.to_wire(), &other.to_wire(), is_stopping).is_some()
    })
}

#[derive(Default)]
pub(super) struct Volumes {
    /// The writes that each copy has, by volume and node.
    disks: BTreeMap<(String, String), u64>,
    /// The writes that were acknowledged, by volume.
    acknowledged: BTreeMap<String, u64>,
}

impl Volumes {
    /// Lets the running tasks of a machine write.
    pub(super) fn write(&mut self, machines: &[Machine], number: usize) -> Result<(), Violation> {
        let runs = |task: &&Task| state(task) == TaskState::Running;
        for task in machines[number].tasks.values().filter(runs) {
            let mut all = machines
                .iter()
                .flat_map(|it| it.tasks.values())
                .filter(runs);
            if let Some(other) = all.find(|it| it.id != task.id && volume_of(it) == volume_of(task))
            {
                return broken(
                    "a volume has one writer",
                    format!("{} and {}", line(task), line(other)),
                );
            }
            let disk = self
                .disks
                .entry((volume_of(task).to_owned(), task.node_id.clone()))
                .or_default();
            let acknowledged = self
                .acknowledged
                .entry(volume_of(task).to_owned())
                .or_default();
            if disk != acknowledged {
                return broken(
                    "a task has all acknowledged data",
                    format!("{} has {disk} of {acknowledged} writes", line(task)),
                );
            }
            *disk += 1;
            *acknowledged += 1;
        }
        Ok(())
    }
}

/// Checks that each task runs at the end, unless the node with its data cannot take it.
pub(super) fn check_end(snapshot: &Snapshot) -> Result<(), String> {
    let tasks = || snapshot.all::<Task>().map(|it| &**it);
    for task in tasks().filter(|it| {
        is_wanted(it) && is_good(image(it)) && !is_delayed(it) && state(it) != TaskState::Running
    }) {
        if is_refused(task, tasks().filter(|other| other.node_id == task.node_id)) {
            continue;
        }
        let copies = volumes::copies(snapshot, volume_of(task));
        let mut nodes = snapshot.all::<Node>().filter(|node| {
            copies.is_empty()
                || copies
                    .iter()
                    .any(|it| !it.outdated && it.node_id == node.id)
        });
        let has_place = nodes.any(|it| {
            is_available(it)
                && is_allowed(task.spec(), it)
                && Room::of(it, task, tasks()).is_enough()
        });
        let is_explained = task.status().err.contains(if copies.is_empty() {
            "no suitable node"
        } else if volume_of(task).starts_with('/') {
            "swarmctl volume use"
        } else {
            "swarmctl volume import"
        });

        if state(task) != TaskState::Pending || has_place || !is_explained {
            return Err(format!(
                "{} does not run: {}",
                line(task),
                task.status().err
            ));
        }
    }
    Ok(())
}
