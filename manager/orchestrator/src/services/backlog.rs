//! The services that a new leader has not planned yet. It takes them in parts, so that a change need not wait for all.

use std::{collections::HashMap, iter, time::Duration};

use skep_proto::v1::Service;
use skep_store::{Snapshot, Task};

use crate::ids::ServiceId;

/// The number of objects in one part. A plan reads them in about ten milliseconds.
pub(super) const PART: usize = 2000;
/// The time between two parts.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

/// The services, with the largest one first.
#[derive(Debug, Default)]
pub(super) struct Backlog(Vec<Waiting>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    /// The number of its tasks, and one for the service itself.
    objects: usize,
    id: ServiceId,
}

impl Backlog {
    /// Lists all services, including deleted ones that still have tasks.
    pub fn of(snapshot: &Snapshot) -> Self {
        let services = snapshot
            .all::<Service>()
            .map(|service| ServiceId::of(service));
        let owners = snapshot.all::<Task>().map(|task| ServiceId::of_task(task));
        let mut sizes = HashMap::<&ServiceId, usize>::new();
        for id in services.chain(owners).filter(|id| !id.is_empty()) {
            *sizes.entry(id).or_default() += 1;
        }
        let mut waiting = Vec::from_iter(sizes.into_iter().map(|(id, objects)| Waiting {
            objects,
            id: id.clone(),
        }));
        waiting.sort_unstable_by(|one, other| other.cmp(one));
        Self(waiting)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes services until they have `limit` objects. A new service has no tasks, so it is among the first.
    pub fn take(&mut self, mut limit: usize) -> impl Iterator<Item = ServiceId> {
        iter::from_fn(move || {
            let next = self.0.pop_if(|_| limit > 0)?;
            limit = limit.saturating_sub(next.objects);
            Some(next.id)
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::TaskState;
    use skep_store::{AnyObject, Error};

    use super::*;
    use crate::{
        reconciler::{Reconciler as _, Trigger, View, Write},
        services::Services,
        world::{World, service},
    };

    #[test]
    fn a_new_leader_begins_with_the_small_services_and_forgets_none() {
        let mut world = World::with_nodes(1);
        let orphans = ["a", "b", "c"].into_iter().flat_map(|owner| {
            (0..PART).map(move |slot| Task {
                id: format!("{owner}{slot}"),
                service_id: owner.to_owned(),
                desired_state: TaskState::Running.into(),
                ..Task::default()
            })
        });
        let create = |tx: &mut skep_store::Tx| {
            orphans
                .into_iter()
                .try_for_each(|task| tx.create(task).map(drop))
        };
        world.update::<_, Error>(create).unwrap();
        world.create(service(1));

        let (snapshot, mut services) = (world.snapshot(), Services::default());
        let mut plan = |trigger| {
            let plan = services.plan(&View {
                snapshot: &snapshot,
                trigger: &trigger,
                now: world.now(),
            });
            let writes = plan.writes.iter().flat_map(Write::parts);
            let owners = writes.map(|write| match write {
                Write::Create(AnyObject::Task(task)) | Write::Update(AnyObject::Task(task)) => {
                    &*task.service_id
                }
                other => panic!("{other:?}"),
            });
            let mut owners = Vec::from_iter(owners);
            owners.dedup();
            (owners.join(" "), plan.wake_at.is_some())
        };
        assert_eq!(plan(Trigger::Resync), ("a service".into(), true));
        assert_eq!(plan(Trigger::Changes(Vec::new())), ("b".into(), true));
        assert_eq!(plan(Trigger::Timer), ("c".into(), false));
        assert_eq!(plan(Trigger::Resync), ("a b c service".into(), false));
    }
}
