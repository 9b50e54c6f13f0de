//! The cluster state that the page shows, with change tracking. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use skep_proto::v1::{
    Cluster, Node, Service, Task, TaskState, WatchActionKind, WatchMessage, object::Object,
};

use crate::{
    lately::{self, Lately},
    status::{Failing, Managers, Waits},
    view::{EndView, NodeView, ServiceView, TaskView, unix_now},
};

/// The maximum number of services that the managers are asked about at a time.
const MAX_EXPLAINED: usize = 20;

/// The copy of the cluster, with its latest changes.
#[derive(Default)]
pub struct State {
    copy: Contents,
    /// The changes since the last tick.
    pending: Pending,
}

/// Everything that the page shows.
#[derive(Default, Serialize)]
struct Contents {
    /// `false` until everything has been read.
    loaded: bool,
    /// The reason why the copy is stale. Empty if it is up to date.
    problem: String,
    cluster: String,
    nodes: BTreeMap<String, NodeView>,
    services: BTreeMap<String, ServiceView>,
    tasks: BTreeMap<String, TaskView>,
    /// The latest end of a task, by service. It tells a service that is done from one that is down.
    ends: BTreeMap<String, EndView>,
    managers: Managers,
    waits: BTreeMap<String, Waits>,
    /// The services whose tasks run, and whose addresses fail.
    failing: BTreeMap<String, Failing>,
    lately: Lately,
}

/// The IDs of changed objects, and the other changed parts.
#[derive(Default)]
struct Pending {
    nodes: BTreeSet<String>,
    services: BTreeSet<String>,
    tasks: BTreeSet<String>,
    ends: BTreeSet<String>,
    managers: bool,
    waits: bool,
    failing: bool,
    lately: bool,
    problem: bool,
    /// Everything has changed.
    all: bool,
}

/// A message with changes. An object without a value was removed.
#[derive(Serialize)]
struct Changes<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    nodes: BTreeMap<&'a str, Option<&'a NodeView>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    services: BTreeMap<&'a str, Option<&'a ServiceView>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tasks: BTreeMap<&'a str, Option<&'a TaskView>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    ends: BTreeMap<&'a str, Option<&'a EndView>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    managers: Option<&'a Managers>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits: Option<&'a BTreeMap<String, Waits>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failing: Option<&'a BTreeMap<String, Failing>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lately: Option<&'a Lately>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'a str>,
}

/// The result of a background request to the managers.
pub enum Answer {
    Managers(Option<Managers>),
    Waits(BTreeMap<String, Waits>),
    Failing(Option<BTreeMap<String, Failing>>),
}

impl Contents {
    /// Returns the services whose tasks or updates may wait for something.
    fn waiting(&self) -> Vec<String> {
        let tasks = self.tasks.values();
        let waiting = tasks.filter(|task| task.state != "running" || task.stopping);
        let mut services: BTreeSet<&str> = waiting.map(|task| &*task.service).collect();
        let updating = self.services.values().filter(|service| {
            let update = service.update.as_ref();
            update.is_some_and(|update| matches!(update.state, "updating" | "rolling back"))
        });
        services.extend(updating.map(|service| &*service.id));
        let services = services.into_iter().take(MAX_EXPLAINED);
        services.map(str::to_owned).collect()
    }

    /// Reconstructs events from before the mirror started, using the current objects.
    fn past(&self, tasks: &[Task]) -> Vec<lately::Happened> {
        let joined = self
            .nodes
            .values()
            .filter_map(|node| lately::node(None, node, node.joined));
        let services = self.services.values();
        let created = services
            .clone()
            .filter_map(|service| lately::service(None, service, service.created));
        let updated = services.filter_map(|service| {
            let update = service.update.as_ref()?;
            lately::update(service, update.ended.max(update.started))
        });
        let failed = tasks
            .iter()
            .filter_map(|task| lately::task(task, self.node_name(&task.node_id)));
        joined.chain(created).chain(updated).chain(failed).collect()
    }

    /// Returns the managers with the IDs of their machines.
    fn by_machine(&self, mut managers: Managers) -> Managers {
        let ids = managers.members.iter_mut().map(|it| &mut it.node);
        for id in ids.chain([&mut managers.leader]) {
            if let Some(machine) = self
                .nodes
                .values()
                .find(|it| it.swarmd.as_ref() == Some(id))
            {
                id.clone_from(&machine.id);
            }
        }
        managers
    }

    /// Keeps the end of a task if it is the latest of its service. Returns whether that has changed.
    fn note_end(&mut self, task: &Task) -> bool {
        let old = self.ends.get(&task.service_id);
        let is_new = |end: &EndView| old.is_none_or(|old| old.at <= end.at && old != end);
        match EndView::new(task).filter(is_new) {
            Some(end) if self.services.contains_key(&task.service_id) => {
                self.ends.insert(task.service_id.clone(), end);
                true
            }
            _ => false,
        }
    }

    fn node_name(&self, id: &str) -> &str {
        self.nodes.get(id).map_or("", |node| &node.name)
    }
}

impl State {
    /// Creates the copy from complete lists of objects. Browsers get all of it next.
    pub fn new(
        clusters: &[Cluster],
        nodes: &[Node],
        services: &[Service],
        tasks: &[Task],
        managers: Managers,
    ) -> Self {
        let cluster = clusters.first();
        let mut copy = Contents {
            loaded: true,
            cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
            nodes: by_id(nodes.iter().map(NodeView::from), |node| &node.id),
            services: by_id(services.iter().map(ServiceView::from), |service| {
                &service.id
            }),
            tasks: by_id(tasks.iter().filter_map(TaskView::new), |task| &task.id),
            ..Contents::default()
        };
        copy.managers = copy.by_machine(managers);
        for task in tasks {
            copy.note_end(task);
        }
        copy.lately.begin(copy.past(tasks));
        let pending = Pending {
            all: true,
            ..Pending::default()
        };
        Self { copy, pending }
    }

    /// Returns a message with the whole state.
    pub fn all(&self) -> String {
        json(&self.copy)
    }

    /// Returns the services for which the mirror should ask why they are waiting.
    pub fn waiting(&self) -> Vec<String> {
        self.copy.waiting()
    }

    /// Sets the reason why the copy is not up to date.
    pub fn set_problem(&mut self, problem: String) {
        self.pending.problem |= self.copy.problem != problem;
        self.copy.problem = problem;
    }

    /// Applies committed changes.
    pub fn apply(&mut self, message: WatchMessage) {
        for event in message.events {
            let is_removed = event.action == WatchActionKind::WatchActionRemove as i32;
            match event.object.and_then(|object| object.object) {
                Some(Object::Node(node)) => self.node(&node, is_removed),
                Some(Object::Service(service)) => self.service(&service, is_removed),
                Some(Object::Task(task)) => self.task(&task, is_removed),
                _ => {}
            }
        }
    }

    fn node(&mut self, node: &Node, is_removed: bool) {
        let now = unix_now();
        let happened = if is_removed {
            let old = self.copy.nodes.remove(&node.id);
            old.map(|old| lately::event(now, "plain", format!("{} was removed", old.name), ""))
        } else {
            let new = NodeView::from(node);
            let old = self.copy.nodes.insert(node.id.clone(), new.clone());
            if old.as_ref() == Some(&new) {
                return;
            }
            lately::node(old.as_ref(), &new, now)
        };
        self.pending.nodes.insert(node.id.clone());
        self.tell(happened);
    }

    fn service(&mut self, service: &Service, is_removed: bool) {
        let now = unix_now();
        let happened = if is_removed {
            self.copy.ends.remove(&service.id);
            self.pending.ends.insert(service.id.clone());
            let old = self.copy.services.remove(&service.id);
            old.map(|old| lately::event(now, "plain", format!("{} was removed", old.name), ""))
        } else {
            let new = ServiceView::from(service);
            let old = self.copy.services.insert(service.id.clone(), new.clone());
            if old.as_ref() == Some(&new) {
                return;
            }
            lately::service(old.as_ref(), &new, now)
        };
        self.pending.services.insert(service.id.clone());
        self.tell(happened);
    }

    fn task(&mut self, task: &Task, is_removed: bool) {
        if self.copy.note_end(task) {
            self.pending.ends.insert(task.service_id.clone());
        }
        let new = TaskView::new(task).filter(|_| !is_removed);
        let old = match new.clone() {
            Some(new) => self.copy.tasks.insert(task.id.clone(), new),
            None => self.copy.tasks.remove(&task.id),
        };
        if old == new {
            return;
        }
        self.pending.tasks.insert(task.id.clone());
        let has_failed = new.is_none() && task.status().state() > TaskState::Shutdown;
        if has_failed && !is_removed {
            let happened = lately::task(task, self.copy.node_name(&task.node_id));
            self.tell(happened);
        }
    }

    fn tell(&mut self, happened: Option<lately::Happened>) {
        if let Some(happened) = happened {
            self.copy.lately.add(happened);
            self.pending.lately = true;
        }
    }

    /// Applies an answer of the managers.
    pub fn set(&mut self, mut answer: Answer) {
        if let Answer::Managers(managers) = &mut answer {
            *managers = managers.take().map(|it| self.copy.by_machine(it));
        }
        match answer {
            Answer::Managers(Some(managers)) if managers != self.copy.managers => {
                let name = self.copy.node_name(&managers.leader).to_owned();
                if managers.leader != self.copy.managers.leader && !name.is_empty() {
                    let text = format!("{name} leads the cluster");
                    self.tell(Some(lately::event(
                        unix_now(),
                        "plain",
                        text,
                        &managers.leader,
                    )));
                }
                self.copy.managers = managers;
                self.pending.managers = true;
            }
            Answer::Waits(waits) if waits != self.copy.waits => {
                self.copy.waits = waits;
                self.pending.waits = true;
            }
            Answer::Failing(Some(failing)) if failing != self.copy.failing => {
                self.copy.failing = failing;
                self.pending.failing = true;
            }
            Answer::Managers(_) | Answer::Waits(_) | Answer::Failing(_) => {}
        }
    }

    /// Returns the message with all pending changes, or `None` if there are none.
    pub fn take_changes(&mut self) -> Option<String> {
        let pending = std::mem::take(&mut self.pending);
        if pending.all {
            return Some(json(&self.copy));
        }
        let copy = &self.copy;
        let changes = Changes {
            nodes: pick(&pending.nodes, &copy.nodes),
            services: pick(&pending.services, &copy.services),
            tasks: pick(&pending.tasks, &copy.tasks),
            ends: pick(&pending.ends, &copy.ends),
            managers: pending.managers.then_some(&copy.managers),
            waits: pending.waits.then_some(&copy.waits),
            failing: pending.failing.then_some(&copy.failing),
            lately: pending.lately.then_some(&copy.lately),
            problem: pending.problem.then_some(&copy.problem),
        };
        let text = json(&changes);
        (text != "{}").then_some(text)
    }
}

fn by_id<T>(objects: impl Iterator<Item = T>, id: impl Fn(&T) -> &String) -> BTreeMap<String, T> {
    objects
        .map(|object| (id(&object).clone(), object))
        .collect()
}

fn pick<'a, T>(
    ids: &'a BTreeSet<String>,
    objects: &'a BTreeMap<String, T>,
) -> BTreeMap<&'a str, Option<&'a T>> {
    ids.iter().map(|id| (&**id, objects.get(id))).collect()
}

/// Serialises a value to JSON. This cannot fail, because the values have only plain fields.
fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
