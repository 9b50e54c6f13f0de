//! The lists that `top` shows.

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
};

use jiff::Timestamp;
use skep_client::usage::Rates;
use skep_model::{image::without_digest, task::short_name, units::bytes};
use skep_proto::v1::{
    Node, Service, Task, TaskSpec, TaskState, node_spec::Availability, node_status::State,
    service_spec::Mode, task_spec::Runtime, update_status::UpdateState,
};

use super::model::{Model, is_waiting, is_wanted};
use crate::{
    commands::node::{Room, availability, cpus, manager_status, rooms, status},
    output::{enum_name, natural, node_name, one_line, rates},
};

/// A list with a heading.
#[derive(Debug, PartialEq)]
pub(super) struct List {
    pub heading: &'static [&'static str],
    pub rows: Vec<Row>,
}

/// An object in a list.
#[derive(Debug, PartialEq)]
pub(super) struct Row {
    /// The ID of the object.
    pub id: String,
    pub cells: Vec<Cell>,
}

/// A property of an object.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Cell {
    pub text: String,
    /// The sort key. If it is `None`, the cell is sorted by its text.
    pub order: Option<f64>,
    /// Whether a user should look at this.
    pub is_bad: bool,
}

impl Cell {
    fn new(text: &str) -> Self {
        Self {
            text: one_line(text),
            ..Self::default()
        }
    }

    fn ordered(text: String, order: f64) -> Self {
        Self {
            order: Some(order),
            ..Self::new(&text)
        }
    }

    fn bad_if(self, is_bad: bool) -> Self {
        Self { is_bad, ..self }
    }

    fn compare(&self, other: &Self) -> Ordering {
        match (self.order, other.order) {
            (Some(one), Some(other)) => one.total_cmp(&other),
            _ => natural(&self.text, &other.text),
        }
    }
}

impl List {
    /// Keeps only the rows that contain `text`, ignoring case.
    pub(super) fn filter(&mut self, text: &str) {
        let text = text.to_lowercase();
        let has_text = |cell: &Cell| cell.text.to_lowercase().contains(&text);
        self.rows.retain(|row| row.cells.iter().any(has_text));
    }

    /// Sorts by a column. The first column breaks ties.
    pub(super) fn sort(&mut self, column: usize, is_reversed: bool) {
        self.rows.sort_by(|a, b| {
            let order = a.cells[column].compare(&b.cells[column]);
            let order = if is_reversed { order.reverse() } else { order };
            order.then_with(|| a.cells[0].compare(&b.cells[0]))
        });
    }
}

/// The task counts of a service.
#[derive(Debug, Default)]
struct Count {
    wanted: u64,
    running: u64,
    completed: u64,
    /// Running tasks with the newest spec. Only counted during an update.
    updated: u64,
    /// The busy processors and the memory of those that were measured.
    used: Option<(f64, u64)>,
}

fn percent(share: Option<f64>) -> Cell {
    Cell::ordered(rates::percent(share), share.unwrap_or(-1.0))
}

fn size(bytes: Option<u64>) -> Cell {
    Cell::ordered(rates::size(bytes), bytes.map_or(-1.0, |it| it as f64))
}

/// Returns the cells for the network and the disk.
fn traffic(used: Option<Rates>) -> [Cell; 2] {
    let both = [used.and_then(|it| it.network), used.and_then(|it| it.disk)];
    both.map(|it| Cell::ordered(rates::traffic(it), it.map_or(-1.0, |it| it.0 + it.1)))
}

pub(super) fn services(model: &Model) -> List {
    let mut counts: BTreeMap<&str, Count> = BTreeMap::new();
    for task in model.tasks.values() {
        let count = counts.entry(&task.service_id).or_default();
        let state = task.status().state();
        count.completed += u64::from(state == TaskState::Complete);
        if let Some(used) = model.usage.tasks.get(&task.id) {
            let (cpus, memory) = count.used.get_or_insert_default();
            *cpus += used.rates.cpus.unwrap_or(0.0);
            *memory = memory.saturating_add(used.rates.memory);
        }
        if is_wanted(task) {
            count.wanted += 1;
            if state == TaskState::Running {
                count.running += 1;
                let service = model.services.get(&task.service_id);
                let is_new = service.is_some_and(|it| is_updating(it) && is_up_to_date(task, it));
                count.updated += u64::from(is_new);
            }
        }
    }
    let none = Count::default();
    let rows = model.services.values().map(|service| {
        let count = counts.get(&*service.id).unwrap_or(&none);
        let image = match &service.spec().task().runtime {
            Some(Runtime::Container(container)) => without_digest(&container.image),
            _ => "",
        };
        Row {
            id: service.id.clone(),
            cells: vec![
                Cell::new(&service.spec().annotations().name),
                replicas(service, count),
                update(service, count),
                Cell::new(image),
                percent(count.used.map(|it| it.0)),
                size(count.used.map(|it| it.1)),
            ],
        }
    });
    List {
        heading: &["SERVICE", "TASKS", "UPDATE", "IMAGE", "CPU", "MEMORY"],
        rows: rows.collect(),
    }
}

fn is_updating(service: &Service) -> bool {
    let update = service.update_status.as_ref();
    let state = update.map(|update| update.state());
    matches!(
        state,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    )
}

/// Whether the task has the current spec. Ignores placement, because new placement rules replace only the tasks that
/// violate them.
fn is_up_to_date(task: &Task, service: &Service) -> bool {
    let spec = |spec: &TaskSpec| TaskSpec {
        placement: None,
        ..spec.clone()
    };
    spec(task.spec()) == spec(service.spec().task())
}

/// Returns the cell with the task count. Services with the most missing tasks sort first.
fn replicas(service: &Service, count: &Count) -> Cell {
    let wanted = match &service.spec().mode {
        Some(Mode::Replicated(replicated)) => replicated.replicas,
        Some(Mode::ReplicatedJob(job)) => {
            let text = format!("{} done of {}", count.completed, job.total_completions);
            return Cell::ordered(text, 0.0);
        }
        Some(Mode::GlobalJob(_)) => {
            return Cell::ordered(format!("{} done", count.completed), 0.0);
        }
        Some(Mode::Global(_)) | None => count.wanted,
    };
    let missing = wanted.saturating_sub(count.running);
    let text = format!("{}/{wanted}", count.running);
    Cell::ordered(text, -(missing as f64)).bad_if(missing > 0)
}

/// Returns how far an update is, or why it is paused.
fn update(service: &Service, count: &Count) -> Cell {
    let Some(status) = &service.update_status else {
        return Cell::default();
    };
    let progress = format!("{}/{}", count.updated, count.wanted);
    match status.state() {
        UpdateState::Updating => Cell::new(&format!("updating {progress}")),
        UpdateState::RollbackStarted => Cell::new(&format!("rolling back {progress}")).bad_if(true),
        UpdateState::Paused => Cell::new(&format!("paused: {}", status.message)).bad_if(true),
        UpdateState::RollbackPaused => {
            Cell::new(&format!("rollback paused: {}", status.message)).bad_if(true)
        }
        UpdateState::Unknown | UpdateState::Completed | UpdateState::RollbackCompleted => {
            Cell::default()
        }
    }
}

pub(super) fn nodes(model: &Model) -> List {
    let rooms = rooms(model.nodes.values(), model.tasks.values());
    let rows = model.nodes.values().map(|node| {
        let room = rooms.get(&node.id).copied().unwrap_or_default();
        let used = model.usage.nodes.get(&node.id).map(|it| it.rates);
        let busy = used.and_then(|it| Some(it.cpus? * 1e9 / room.total.0.max(1) as f64));
        let filled = used.map(|it| it.memory as f64 / it.memory_limit.max(1) as f64);
        let [cpu, memory] = [busy, filled].map(|it| percent(it).bad_if(it > Some(0.9)));
        let [network, disk] = traffic(used);
        Row {
            id: node.id.clone(),
            cells: vec![
                Cell::new(&node_name(node)),
                state(node),
                manager(node, model),
                Cell::ordered(room.tasks.to_string(), room.tasks as f64),
                reserved(room.free.0, room.total.0, |nano| cpus(nano).to_string()),
                reserved(room.free.1, room.total.1, bytes),
                cpu,
                memory,
                network,
                disk,
            ],
        }
    });
    List {
        heading: &[
            "NODE",
            "STATUS",
            "MANAGER",
            "TASKS",
            "RESERVED CPU",
            "RESERVED MEM",
            "CPU",
            "MEM",
            "NETWORK",
            "DISK",
        ],
        rows: rows.collect(),
    }
}

fn state(node: &Node) -> Cell {
    let is_down = node.status().state() != State::Ready;
    let mut text = status(node);
    if node.spec().availability() != Availability::Active {
        text = format!("{text}, {}", availability(node).to_lowercase());
    }
    Cell::new(&text).bad_if(is_down)
}

fn manager(node: &Node, model: &Model) -> Cell {
    let status = manager_status(node, model.raft.as_ref());
    let is_bad = status == "Unreachable";
    Cell::new(&status).bad_if(is_bad)
}

/// Returns which part of a resource is reserved: `37% of 8 GiB`.
fn reserved(free: i64, total: i64, text: impl Fn(i64) -> String) -> Cell {
    let share = Room::reserved(free, total);
    let text = format!("{:.0}% of {}", share * 100.0, text(total));
    Cell::ordered(text, share).bad_if(share > 0.9)
}

/// The last column of a list of tasks.
pub(super) const REASON: &str = "REASON";

/// Returns the tasks that should be running but have not started yet.
pub(super) fn waiting(model: &Model, now: Timestamp) -> List {
    let mut list = tasks(model, now, is_waiting);
    list.heading = &["TASK", "STATE", "SINCE", "NODE", REASON];
    list.rows
        .iter_mut()
        .for_each(|row| drop(row.cells.drain(4..8)));
    list
}

/// Returns the tasks for which `is_shown` is true.
pub(super) fn tasks(model: &Model, now: Timestamp, is_shown: impl Fn(&Task) -> bool) -> List {
    let shown = model.tasks.values().filter(|task| is_shown(task));
    let mut shown: Vec<_> = shown.collect();
    // Among tasks with the same name, the one that should run comes first. The others follow, newest first.
    let since = |task: &Task| task.status().timestamp.as_ref().map(|it| it.seconds);
    shown.sort_by_key(|task| (!is_wanted(task), Reverse(since(task))));
    let rows = shown.into_iter().map(|task| {
        let (status, state) = (task.status(), task.status().state());
        let age = since(task).map_or(0, |since| now.as_second().saturating_sub(since).max(0));
        let reason = match model.waits.get(&task.id) {
            Some(wait) if is_waiting(task) => wait,
            _ if !status.err.is_empty() => &status.err,
            _ if state >= TaskState::Running => "",
            _ => &status.message,
        };
        let has_failed = matches!(
            state,
            TaskState::Failed | TaskState::Rejected | TaskState::Orphaned
        );
        let used = model.usage.tasks.get(&task.id).map(|it| it.rates);
        let [network, disk] = traffic(used);
        Row {
            id: task.id.clone(),
            cells: vec![
                Cell::new(&short_name(task)),
                Cell::new(&enum_name(status.state, TaskState::as_str_name)).bad_if(has_failed),
                Cell::ordered(short_age(age), age as f64),
                Cell::new(&model.node_name(&task.node_id)),
                percent(used.and_then(|it| it.cpus)),
                size(used.map(|it| it.memory)),
                network,
                disk,
                Cell::new(reason),
            ],
        }
    });
    List {
        heading: &[
            "TASK", "STATE", "SINCE", "NODE", "CPU", "MEMORY", "NETWORK", "DISK", REASON,
        ],
        rows: rows.collect(),
    }
}

/// Formats a number of seconds in one unit: `5m`.
fn short_age(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}
