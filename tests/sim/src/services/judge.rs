//! The invariants of committed changes and running tasks. They must hold at all times, even during faults.

use std::collections::{BTreeMap, BTreeSet};

use skep_orchestrator::agents::regression;
use skep_proto::v1::{Node, Service, TaskState, service_spec::Mode};
use skep_store::{AnyObject, Change, Object, Task};

use super::{
    facts::{
        Slot, has_slot_per_node, host_ports, is_down, is_drained, is_job, is_on_node, is_over,
        is_paused, is_start_first, is_wanted, reserved, settings, slot, sort, state,
    },
    machine::Machine,
    specs::CPUS,
    text::line,
};
use crate::{
    Violation, broken,
    digest::Key,
    plan::{Micros, SECOND},
};

/// All committed objects.
pub(super) type Objects = BTreeMap<Key, AnyObject>;

/// Checks committed changes, and what the agents do.
#[derive(Debug, Default)]
pub(super) struct Judge {
    /// The services by ID. Removed ones stay here.
    services: BTreeMap<String, ServiceFacts>,
    /// The last time at which each node was declared down.
    down_at: BTreeMap<String, Micros>,
    /// The tasks that the cluster has replaced while they were running on a node that was up.
    stopped: BTreeSet<String>,
    /// The tasks of global services whose node was lost, drained or paused before they could start. A plan from that
    /// time need not count them, even if it is committed after the next change.
    excused: BTreeSet<String>,
}

/// The facts about a service that later checks need.
#[derive(Debug, Default)]
struct ServiceFacts {
    /// Whether it ever had a spec that starts new tasks before it stops old ones.
    starts_first: bool,
    /// Whether the service has one slot per node.
    per_node: bool,
}

fn all<T: Object>(objects: &Objects) -> impl Iterator<Item = &T> {
    objects
        .range((T::KIND, String::new())..)
        .take_while(|(key, _)| key.0 == T::KIND)
        .filter_map(|(_, object)| object.get::<T>())
        .map(|object| &**object)
}

fn get<'a, T: Object>(objects: &'a Objects, id: &str) -> Option<&'a T> {
    let object = objects.get(&(T::KIND, id.to_owned()))?;
    object.get::<T>().map(|object| &**object)
}

impl Judge {
    /// Checks committed changes. `objects` is the state after them.
    pub(super) fn observe(
        &mut self,
        changes: &[Change],
        objects: &Objects,
        now: Micros,
    ) -> Result<(), Violation> {
        let mut nodes = BTreeSet::new();
        // The services with changed tasks, and whether one of these was stopped.
        let mut services = BTreeMap::<&str, bool>::new();
        let mut has_addresses = false;
        for change in changes {
            if let Some(service) = change.current::<Service>() {
                self.remember(service);
                has_addresses = true;
            }
            if let Some(node) = change.current::<Node>().filter(|node| is_down(node)) {
                self.down_at.insert(node.id.clone(), now);
            }
            if let Some(node) = change.current::<Node>() {
                let is_gone = is_down(node) || is_drained(node);
                let tasks = all::<Task>(objects)
                    .filter(|it| it.node_id == node.id && state(it) < TaskState::Running);
                let excused = tasks.filter(|it| is_gone || (is_paused(node) && !is_on_node(it)));
                self.excused.extend(excused.map(|it| it.id.clone()));
            }
            let task = change.object().get::<Task>();
            let Some(task) = task.filter(|task| !task.service_id.is_empty()) else {
                continue;
            };
            let old = change.old().and_then(|old| old.get::<Task>());
            if let Some(old) = old
                && let Some(rule) = regression(old, task)
            {
                return broken(rule, format!("{} after {}", line(task), line(old)));
            }
            if matches!(change, Change::Remove(_)) && is_on_node(task) {
                return broken("a task is deleted after it has stopped", line(task));
            }
            if matches!(change, Change::Create(_)) {
                check_status(task, changes, objects)?;
            }
            let is_stopped = old
                .is_some_and(|old| state(old) == TaskState::Running && is_wanted(old))
                && task.desired_state() == TaskState::Shutdown
                && get::<Node>(objects, &task.node_id).is_some_and(|node| !is_down(node));
            // A global task that leaves its node has no successor. A task that comes there later takes nothing down.
            if is_stopped && has_successor(task, objects) {
                self.stopped.insert(task.id.clone());
            }
            *services.entry(&task.service_id).or_default() |= is_stopped;
            nodes.insert(&*task.node_id);
            has_addresses |= !task.networks.is_empty();
        }
        for node in nodes.into_iter().filter(|node| !node.is_empty()) {
            check_node(node, objects)?;
        }
        for (id, is_stopped) in services {
            let Some(service) = get::<Service>(objects, id) else {
                continue;
            };
            if is_job(service) {
                self.check_job(service, objects)?;
            } else if is_stopped {
                self.check_stopped(service, objects)?;
            }
        }
        match has_addresses {
            true => check_addresses(objects),
            false => Ok(()),
        }
    }

    fn remember(&mut self, service: &Service) {
        let facts = self.services.entry(service.id.clone()).or_default();
        let specs = [&service.spec, &service.previous_spec];
        let specs = specs.into_iter().flatten();
        let mut settings = specs.flat_map(|spec| spec.update.iter().chain(&spec.rollback));
        facts.starts_first |= settings.any(is_start_first);
        facts.per_node = has_slot_per_node(service);
    }

    /// Checks a task that has started to run on a machine: no other task runs in its slot, and none has its
    /// ports.
    pub(super) fn check_start(
        &self,
        machines: &[Machine],
        number: usize,
        id: &str,
    ) -> Result<(), Violation> {
        let machine = &machines[number];
        let Some(task) = machine.tasks.get(id) else {
            return Ok(());
        };
        let runs = |other: &&Task| state(other) == TaskState::Running && other.id != task.id;
        let ports = host_ports(task);
        for other in machine.tasks.values().filter(runs) {
            if host_ports(other).iter().any(|port| ports.contains(port)) {
                let what = format!("{} and {}", line(task), line(other));
                return broken("a port of a node belongs to one task", what);
            }
        }
        let facts = self.services.get(&task.service_id);
        let Some(facts) = facts.filter(|facts| !facts.starts_first) else {
            return Ok(());
        };
        let slot = |task: &Task| -> Slot {
            match facts.per_node {
                true => (0, task.node_id.clone()),
                false => (task.slot, String::new()),
            }
        };
        let others = machines.iter().flat_map(|machine| machine.tasks.values());
        let mut others = others
            .filter(|other| other.service_id == task.service_id && slot(other) == slot(task))
            .filter(runs);
        match others.find(|other| !self.was_lost(task) && !self.was_lost(other)) {
            Some(other) => broken(
                "a slot has one running task",
                format!("{} starts while {} runs", line(task), line(other)),
            ),
            None => Ok(()),
        }
    }

    /// Whether the node of the task was declared down since the task was created. Then the cluster cannot know
    /// whether the task still runs.
    fn was_lost(&self, task: &Task) -> bool {
        let created = task.meta().created_at.map_or(0, |it| it.seconds as Micros) * SECOND;
        self.down_at
            .get(&task.node_id)
            .is_some_and(|at| at + SECOND >= created)
    }

    /// Checks that a job runs no more tasks at a time than requested, and none again after its success.
    fn check_job(&self, service: &Service, objects: &Objects) -> Result<(), Violation> {
        let iteration = service.job_status.as_ref().and_then(|it| it.job_iteration);
        let tasks = all::<Task>(objects)
            .filter(|task| task.service_id == service.id && task.job_iteration == iteration);
        let (mut live, mut completed) = (0, BTreeSet::new());
        for task in tasks {
            live += u64::from(is_wanted(task) && !is_over(task));
            // A task that was told to stop can still succeed. Its successor runs nevertheless.
            let is_completed = state(task) == TaskState::Complete
                && task.desired_state() <= TaskState::Complete
                && !self.was_lost(task);
            if is_completed && !completed.insert(slot(service, task)) {
                return broken("a job repeats no task that has succeeded", line(task));
            }
        }
        match &service.spec().mode {
            Some(Mode::ReplicatedJob(job)) if live > job.max_concurrent => broken(
                "a job runs no more tasks at a time than requested",
                format!("{} runs {live}, not {}", service.id, job.max_concurrent),
            ),
            _ => Ok(()),
        }
    }

    /// Checks a service after one of its tasks was stopped. An update or a drain must not take down more slots than the
    /// parallelism allows.
    fn check_stopped(&self, service: &Service, objects: &Objects) -> Result<(), Violation> {
        // The default replaces one task at a time. 0 means all.
        let parallelism = settings(service).map_or(1, |settings| settings.parallelism);
        if parallelism == 0 {
            return Ok(());
        }
        let mut slots = BTreeMap::<Slot, Vec<&Task>>::new();
        let tasks = all::<Task>(objects).filter(|task| task.service_id == service.id);
        for task in tasks.filter(|task| task.desired_state() < TaskState::Remove) {
            slots.entry(slot(service, task)).or_default().push(task);
        }
        let (mut updated, mut moved) = (Vec::new(), Vec::new());
        for tasks in slots.values_mut() {
            sort(tasks);
            let [.., old, new] = tasks[..] else {
                continue;
            };
            let runs = |task: &&Task| is_wanted(task) && state(task) == TaskState::Running;
            let is_starting = is_wanted(new) && !is_over(new) && !tasks.iter().any(runs);
            // A task that waits for a paused node does not count against the parallelism.
            let is_stuck =
                !is_on_node(new) && get::<Node>(objects, &new.node_id).is_some_and(is_paused);
            // A global service needs no task on a node that was lost or drained in the meantime.
            let node = get::<Node>(objects, &new.node_id);
            let is_needless =
                has_slot_per_node(service) && node.is_none_or(|it| is_down(it) || is_drained(it));
            let is_current = new.spec_version == service.spec_version && !is_needless;
            let is_excused = has_slot_per_node(service) && self.excused.contains(&new.id);
            if !is_starting
                || is_stuck
                || is_excused
                || !is_current
                || !self.stopped.contains(&old.id)
            {
                continue;
            }
            let spec = |task: &Task| task.endpoint.as_ref().and_then(|it| it.spec.clone());
            let is_same = old.spec == new.spec && spec(old) == spec(new);
            let is_drained = get::<Node>(objects, &old.node_id).is_some_and(is_drained);
            match (is_same, is_drained) {
                (false, false) => updated.push(line(new)),
                (true, true) => moved.push(line(new)),
                // The replacement cannot be attributed to just an update or just a drain.
                _ => {}
            }
        }
        for (rule, down) in [
            (
                "an update stops no more tasks at a time than its parallelism",
                updated,
            ),
            (
                "a drain stops no more tasks at a time than the parallelism",
                moved,
            ),
        ] {
            if down.len() as u64 > parallelism {
                let what = format!("{parallelism} < {}: {}", down.len(), down.join(", "));
                return broken(rule, what);
            }
        }
        Ok(())
    }
}

/// Whether the slot of a task has another one that should run.
fn has_successor(task: &Task, objects: &Objects) -> bool {
    get::<Service>(objects, &task.service_id).is_some_and(|service| {
        all::<Task>(objects).any(|it| {
            it.service_id == service.id && is_wanted(it) && slot(service, it) == slot(service, task)
        })
    })
}

/// Checks that a new task replaces one with another image only during an update. Otherwise nothing would pause the
/// update or roll it back.
fn check_status(new: &Task, changes: &[Change], objects: &Objects) -> Result<(), Violation> {
    let service = get::<Service>(objects, &new.service_id);
    let Some(service) = service.filter(|service| {
        service.update_status.is_none()
            && service.spec_version == new.spec_version
            && !is_job(service)
    }) else {
        return Ok(());
    };
    let before = changes.iter().filter_map(|it| it.old()?.get::<Task>());
    let mut tasks = all::<Task>(objects).chain(before.map(|it| &**it));
    match tasks.find(|old| {
        old.service_id == new.service_id
            && slot(service, old) == slot(service, new)
            && is_wanted(old)
            && old.spec().runtime != new.spec().runtime
    }) {
        Some(old) => broken(
            "an update has a status before it replaces a task",
            format!("{} replaces {}", line(new), line(old)),
        ),
        None => Ok(()),
    }
}

/// Checks that the tasks on a node fit there.
fn check_node(id: &str, objects: &Objects) -> Result<(), Violation> {
    let (mut used, mut ports) = (0, BTreeSet::new());
    let here = all::<Task>(objects).filter(|task| task.node_id == id && is_on_node(task));
    for task in here {
        used += reserved(task);
        if used > CPUS {
            return broken("reservations never exceed the node", line(task));
        }
        for port in host_ports(task) {
            if !ports.insert(port) {
                return broken("a port of a node belongs to one task", line(task));
            }
        }
    }
    Ok(())
}

/// Checks that no address and no published port is given twice.
fn check_addresses(objects: &Objects) -> Result<(), Violation> {
    let mut taken = BTreeMap::<(&str, &str), &str>::new();
    let mut take = |network, address, owner| match taken.insert((network, address), owner) {
        Some(other) if !str::is_empty(address) => broken(
            "an address belongs to one object",
            format!("{owner} and {other} have {address} of {network}"),
        ),
        _ => Ok(()),
    };
    // A task uses its addresses until it has ended. An unassigned task holds them only while the cluster still needs
    // the task.
    let tasks = all::<Task>(objects)
        .filter(|task| is_on_node(task) || (!is_over(task) && is_wanted(task)))
        .flat_map(|task| {
            task.networks
                .iter()
                .map(|it| (&*task.id, it.network.as_deref(), &it.addresses))
        });
    let nodes = all::<Node>(objects).flat_map(|node| {
        node.attachments
            .iter()
            .map(|it| (&*node.id, it.network.as_ref(), &it.addresses))
    });
    for (owner, network, addresses) in tasks.chain(nodes) {
        for address in addresses {
            take(network.map_or("", |it| &*it.id), address, owner)?;
        }
    }
    let mut ports = BTreeSet::new();
    for service in all::<Service>(objects) {
        let endpoint = service.endpoint.iter();
        for ip in endpoint.clone().flat_map(|it| &it.virtual_ips) {
            take(&ip.network_id, &ip.addr, &service.id)?;
        }
        let published = endpoint.flat_map(|it| &it.ports);
        for port in published.filter(|port| port.publish_mode == 0 && port.published_port != 0) {
            if !ports.insert(port.published_port) {
                let what = format!("{} has {}", service.id, port.published_port);
                return broken("a published port belongs to one service", what);
            }
        }
    }
    Ok(())
}
