//! Lets the members of a [quorum](skep_model::quorum) stop one at a time, for updates and moves.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeSet,
    sync::Arc,
};

use skep_model::{
    labels::{IGNORE_QUORUM, Labels},
    quorum::{Group, GroupId, Member, Obstacle, State, meets_constraints},
    reason::Notice,
};
use skep_proto::v1::{Node, Service, TaskState};
use skep_store::{By, Snapshot, Task};

use super::{context::Context, restart::is_leaving, slots::Slot};
use crate::{
    facts::{changed, node_of},
    reconciler::{Plan, View},
    slot_id::SlotId,
    time::Time,
};

/// The groups in which the current plan stops a member. The snapshot shows that member as up until the commit.
pub(super) type Turns = RefCell<BTreeSet<GroupId>>;

/// The reason for stopping a member. It tells which object can have the label [`IGNORE_QUORUM`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause<'a> {
    Update,
    /// This task leaves its node.
    Move(&'a Task),
}

/// Decides for a service in a group which of its slots may lose their task.
#[derive(Debug)]
pub(super) struct Gate<'a> {
    context: &'a Context<'a>,
    id: GroupId,
    turns: &'a Turns,
    /// Most plans stop no task, so the members are read only on demand.
    group: OnceCell<Option<Group>>,
    /// The next end of a monitor period.
    changes_at: Cell<Option<Time>>,
    has_refused: Cell<bool>,
    /// The reason why the update waits.
    of_update: OnceCell<Obstacle>,
}

impl<'a> Gate<'a> {
    /// Returns `None` for a service without a group.
    pub fn of(context: &'a Context<'a>, turns: &'a Turns) -> Option<Self> {
        Some(Self {
            context,
            id: GroupId::of(context.service.spec())?,
            turns,
            group: OnceCell::new(),
            changes_at: Cell::default(),
            has_refused: Cell::default(),
            of_update: OnceCell::new(),
        })
    }

    /// Whether the task of a slot may stop now. If it runs, no other member may stop in the same plan.
    pub fn admits(&self, slot: &Slot<'_>, cause: Cause<'_>) -> bool {
        let is_admitted = match self.obstacle(slot, cause) {
            None => self.member(slot).is_none() || self.turns.borrow_mut().insert(self.id.clone()),
            Some(obstacle) => {
                if matches!(cause, Cause::Update) {
                    self.of_update.get_or_init(|| obstacle);
                }
                false
            }
        };
        self.has_refused.update(|before| before || !is_admitted);
        is_admitted
    }

    /// Returns why the task of a slot must keep running.
    pub fn obstacle(&self, slot: &Slot<'_>, cause: Cause<'_>) -> Option<Obstacle> {
        let labels: &Labels = match cause {
            Cause::Update => &self.context.service.spec().annotations().labels,
            Cause::Move(task) => {
                let node = node_of(self.context.snapshot, task)?;
                &node.spec().annotations().labels
            }
        };
        let ignored = IGNORE_QUORUM.get(labels).unwrap_or_default();
        self.group()?.obstacle(self.member(slot)?, &ignored)
    }

    /// Returns the task of a slot that a global service gives up only because its node is drained.
    pub fn drained<'b>(&self, slot: &Slot<'b>) -> Option<&'b Arc<Task>> {
        let SlotId::Node(id) = &slot.id else {
            return None;
        };
        let node = id.find(self.context.snapshot)?;
        let task = slot.live().find(|task| is_leaving(self.context, task));
        task.filter(|_| meets_constraints(self.context.service, node))
    }

    /// Ends the plan of the service, and stores why its update waits. Returns whether anything waits.
    pub fn close(self, plan: &mut Plan) -> bool {
        if let Some(at) = self.changes_at.get() {
            plan.wake_at(at);
        }
        let status = self.context.service.update_status.as_ref();
        // After other writes, the next plan knows more.
        if let Some(status) =
            status.filter(|_| self.context.is_updating() && plan.writes.is_empty())
        {
            let own = Notice::Waits.before(&status.message);
            let own = own.unwrap_or(&status.message);
            let message = match self.of_update.get() {
                Some(obstacle) => format!("{own}{}{obstacle}", Notice::Waits),
                None => own.to_owned(),
            };
            if message != status.message {
                let mut service = self.context.service.clone();
                service.update_status.get_or_insert_default().message = message;
                plan.update(service);
            }
        }
        self.has_refused.get()
    }

    /// Returns the member in a slot, unless it is down.
    fn member(&self, slot: &Slot<'_>) -> Option<&Member> {
        self.group()?.members.iter().find(|member| {
            let is_in_slot = match &slot.id {
                SlotId::Number(number) => member.slot == *number,
                SlotId::Node(id) => member.node_id == id.as_str(),
            };
            is_in_slot
                && member.service_id == self.context.service.id
                && member.state != State::Down
        })
    }

    fn group(&self) -> Option<&Group> {
        let read = || {
            let mut group = read(self.context.snapshot, &self.id)?;
            for member in &mut group.members {
                if let Some(end) = self.monitored_until(member) {
                    member.state = State::Monitored;
                    let earliest = self.changes_at.get().map_or(end, |at| at.min(end));
                    self.changes_at.set(Some(earliest));
                }
            }
            Some(group)
        };
        self.group.get_or_init(read).as_ref()
    }

    /// Without this wait, a release that crashes soon after its start would reach a second member.
    fn monitored_until(&self, member: &Member) -> Option<Time> {
        let Context {
            snapshot,
            sides,
            now,
            ..
        } = *self.context;
        let since = Time::from(member.since.filter(|_| member.state == State::Up)?);
        let own = Context::new(
            snapshot,
            snapshot.get::<Service>(&member.service_id)?,
            sides,
            now,
        );
        let period = match own.is_updating() {
            true => own.update_monitor().max(own.update_delay()),
            false => own.update_monitor(),
        };
        Some(since + period).filter(|end| *end > now)
    }
}

fn read(snapshot: &Snapshot, id: &GroupId) -> Option<Group> {
    let services = snapshot.all::<Service>().map(|service| &**service);
    let services =
        Vec::from_iter(services.filter(|service| GroupId::of(service.spec()).as_ref() == Some(id)));
    let tasks = services
        .iter()
        .flat_map(|service| snapshot.find::<Task>(By::service(&service.id)));
    let tasks = Vec::from_iter(tasks.map(|task| task.to_wire()));
    let nodes = snapshot.all::<Node>().map(|node| &**node);
    Group::all(services, &tasks, nodes).pop()
}

/// Whether the changes of a run can let a member stop that has waited so far.
pub(super) fn is_concerned(view: &View<'_>) -> bool {
    let has_group = |service: &Arc<Service>| GroupId::of(service.spec()).is_some();
    let of_task = |task: &Arc<Task>| view.snapshot.get(&task.service_id).is_some_and(has_group);
    changed::<Node>(view).is_none_or(|mut nodes| nodes.next().is_some())
        || changed::<Service>(view).is_none_or(|mut services| services.any(has_group))
        || changed::<Task>(view).is_none_or(|mut tasks| tasks.any(of_task))
}

/// Returns why an operation must not stop the tasks that use a volume on a node.
pub fn volume_obstacle(snapshot: &Snapshot, name: &str, node_id: &str) -> Option<Obstacle> {
    crate::volumes::tasks_on(snapshot, name, node_id).find_map(|task| obstacle(snapshot, task))
}

/// Returns why an operation outside of the reconcilers must not stop a task now.
pub(crate) fn obstacle(snapshot: &Snapshot, task: &Task) -> Option<Obstacle> {
    let service = snapshot.get::<Service>(&task.service_id)?;
    let id = GroupId::of(service.spec()).filter(|_| task.desired_state() <= TaskState::Running)?;
    let group = read(snapshot, &id)?;
    let mut members = group.on(&task.node_id);
    let member = members.find(|member| member.service_id == service.id && member.slot == task.slot);
    group.obstacle(member?, &[])
}
