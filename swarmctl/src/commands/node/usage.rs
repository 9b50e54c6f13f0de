//! `swarmctl node usage`.

use std::collections::BTreeMap;

use clap::Args;
use skep_client::usage::{Meter, Reading};
use skep_model::{machine::Pairs, units::bytes};
use skep_proto::v1::{ListNodesRequest, ListTasksRequest, Node, Resources, Task, TaskState};

use super::ls::{FILTERS, properties, status};
use crate::{
    Error,
    commands::{Session, list::ListFlags, stats::silences},
    output::{Table, natural, node_name, rates},
};

/// Shows the free and the used resources of nodes, fullest node first.
///
/// A resource is free unless a task has reserved it; only that counts for the scheduler. The other columns show what the
/// whole machine really uses. NETWORK and DISK are as in `swarmctl stats`. SPACE is the used share of the disk with the state directory.
#[derive(Debug, Args)]
pub(crate) struct Usage {
    #[command(flatten)]
    list: ListFlags,
}

/// The free and total resources of a node. CPU is in billionths of a processor, and memory is in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Room {
    pub tasks: usize,
    pub free: (i64, i64),
    pub total: (i64, i64),
}

impl Usage {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let mut control = client.control();
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let pairs = Pairs::among(&nodes.get_ref().nodes);
        let mut nodes = pairs.merge(nodes.into_inner().nodes);
        self.list.retain(&mut nodes, properties);
        let tasks = control.list_tasks(ListTasksRequest::default()).await?;
        let mut tasks = tasks.into_inner().tasks;
        tasks
            .iter_mut()
            .for_each(|it| pairs.rename(&mut it.node_id));
        let rooms = rooms(&nodes, &tasks);
        nodes.sort_by(|a, b| {
            let (first, second) = (rooms[&a.id].share(), rooms[&b.id].share());
            let order = first.total_cmp(&second);
            order.then_with(|| natural(&node_name(a), &node_name(b)))
        });
        if self.list.print_plain(session, &nodes)? {
            return Ok(());
        }
        let reading = Meter::default().read(&client).await;
        let warnings = match &reading {
            Ok(reading) => silences(
                reading,
                nodes
                    .iter()
                    .filter(|it| !reading.nodes.contains_key(&it.id)),
            ),
            Err(error) => vec![error.to_string()],
        };
        let mut table = table(&nodes, &rooms, &reading.unwrap_or_default());
        // No terminal is wide enough for both halves.
        if session.io.out_is_terminal && session.is_for_people() {
            let used = table.split_off(6);
            session.print_table(&table)?;
            writeln!(session.io.out)?;
            table = used;
        }
        session.print_table(&table)?;
        session.print_warnings(&warnings)
    }
}

impl Room {
    /// Returns the free share of the scarcest resource, between 0 and 1. It is negative if reservations exceed
    /// capacity.
    fn share(&self) -> f64 {
        let share = |free: i64, total: i64| free as f64 / total.max(1) as f64;
        share(self.free.0, self.total.0).min(share(self.free.1, self.total.1))
    }

    /// Returns the reserved share of a resource, between 0 and 1. It is above 1 if reservations exceed capacity.
    pub(crate) fn reserved(free: i64, total: i64) -> f64 {
        total.saturating_sub(free) as f64 / total.max(1) as f64
    }
}

/// Returns a number of processors with at most two decimals.
pub(crate) fn cpus(nano: i64) -> f64 {
    (nano as f64 / 1e7).round() / 100.0
}

/// Returns the resources of each node, by node ID.
pub(crate) fn rooms<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    tasks: impl IntoIterator<Item = &'a Task>,
) -> BTreeMap<String, Room> {
    let none = Resources::default();
    let mut rooms = BTreeMap::new();
    for node in nodes {
        let description = node.description.as_ref();
        let resources = description.and_then(|it| it.resources.as_ref());
        let resources = resources.unwrap_or(&none);
        let total = (resources.nano_cpus, resources.memory_bytes);
        let room = Room {
            tasks: 0,
            free: total,
            total,
        };
        rooms.insert(node.id.clone(), room);
    }
    let states = TaskState::Assigned..=TaskState::Running;
    for task in tasks
        .into_iter()
        .filter(|task| states.contains(&task.status().state()))
    {
        let Some(room) = rooms.get_mut(&task.node_id) else {
            continue;
        };
        room.tasks += 1;
        let resources = task.spec().resources.as_ref();
        if let Some(reserved) = resources.and_then(|it| it.reservations.as_ref()) {
            room.free.0 -= reserved.nano_cpus;
            room.free.1 -= reserved.memory_bytes;
        }
    }
    rooms
}

fn table(nodes: &[Node], rooms: &BTreeMap<String, Room>, reading: &Reading) -> Table {
    let mut table = Table::new([
        "HOSTNAME",
        "STATUS",
        "AVAILABILITY",
        "TASKS",
        "FREE CPUS",
        "FREE MEMORY",
        "CPUS",
        "MEMORY",
        "SPACE",
        "NETWORK",
        "DISK",
    ]);
    for node in nodes {
        let (room, used) = (rooms[&node.id], reading.nodes.get(&node.id));
        let busy = used.and_then(|it| it.rates.cpus);
        table.row([
            node_name(node),
            status(node),
            super::ls::availability(node),
            room.tasks.to_string(),
            format!("{} of {}", cpus(room.free.0), cpus(room.total.0)),
            format!("{} of {}", bytes(room.free.1), bytes(room.total.1)),
            busy.map_or("-".to_owned(), |it| format!("{it:.2}")),
            rates::size(used.map(|it| it.rates.memory)),
            rates::percent(used.map(|it| it.used_space as f64 / it.total_space.max(1) as f64)),
            rates::traffic(used.and_then(|it| it.rates.network)),
            rates::traffic(used.and_then(|it| it.rates.disk)),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{NodeDescription, ResourceRequirements};

    use super::*;

    #[test]
    fn reservations_of_tasks_that_may_run_take_room() {
        let node = |id: &str, memory_bytes| Node {
            id: id.to_owned(),
            description: Some(NodeDescription {
                resources: Some(Resources {
                    nano_cpus: 4_000_000_000,
                    memory_bytes,
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let task = |node: &str, state: TaskState| {
            let mut task = Task {
                node_id: node.to_owned(),
                ..Default::default()
            };
            task.status_mut().set_state(state);
            task.spec_mut().resources = Some(ResourceRequirements {
                reservations: Some(Resources {
                    nano_cpus: 1_000_000_000,
                    memory_bytes: 3 << 30,
                    ..Default::default()
                }),
                ..Default::default()
            });
            task
        };
        let nodes = [node("a", 8 << 30), node("b", 4 << 30)];
        let tasks = [
            task("a", TaskState::Running),
            task("b", TaskState::Assigned),
            task("a", TaskState::Failed),
            task("gone", TaskState::Running),
        ];
        let rooms = rooms(&nodes, &tasks);
        assert_eq!(rooms["a"].free, (3_000_000_000, 5 << 30));
        assert_eq!(rooms["a"].tasks, 1);
        assert_eq!(rooms["b"].share(), 0.25);
        assert!(rooms["a"].share() > rooms["b"].share());
    }
}
