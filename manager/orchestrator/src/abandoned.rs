//! Removes workers that have a certificate but have never opened a session.
//!
//! Such a node is left over from an incomplete join, or was created by an attacker with a join token to fill the store.
//! A real node opens its first session within seconds. The timeout counts from the stored creation time of the node, so
//! a change of leader does not reset it.

use std::{sync::Arc, time::Duration};

use skep_proto::v1::{Node, NodeRole, node_status::State};
use skep_store::{Kind, Object as _};

use super::facts::changed;
use crate::{
    reconciler::{Plan, Reconciler, View},
    time::Time,
};

/// The time in which a new node must open its first session.
const FIRST_SESSION_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The largest number of abandoned nodes that get the full timeout. Above it, the oldest ones are removed early.
const MAX_ABANDONED: usize = 2000;

/// The minimum age of a removed node. Docker engines wait this long for their first session.
const MIN_AGE: Duration = Duration::from_secs(20);

/// The minimum time between two removals, so that one transaction removes many nodes.
const PAUSE: Duration = Duration::from_secs(1);

/// The reconciler that removes abandoned nodes.
#[derive(Debug, Default)]
pub(super) struct Abandoned;

impl Reconciler for Abandoned {
    fn name(&self) -> &'static str {
        "abandoned nodes"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let mut plan = Plan::default();
        if let Some(mut nodes) = changed::<Node>(view) {
            // A new node is kept for at least `MIN_AGE`, so the scan of all nodes is postponed by that time.
            if nodes.any(|node| is_abandoned(node)) {
                plan.wake_at(view.now + MIN_AGE);
            }
            return plan;
        }
        let nodes = view.snapshot.all::<Node>();
        let mut abandoned: Vec<_> = nodes.filter(|node| is_abandoned(node)).collect();
        abandoned.sort_unstable_by_key(|node| (created_at(node), node.id()));
        let excess = abandoned.len().saturating_sub(MAX_ABANDONED);
        for (number, node) in abandoned.into_iter().enumerate() {
            let patience = if number < excess {
                MIN_AGE
            } else {
                FIRST_SESSION_TIMEOUT
            };
            let due = created_at(node) + patience;
            if view.now < due {
                plan.wake_at(due.max(view.now + PAUSE));
                break;
            }
            plan.remove(node);
        }
        plan
    }
}

/// Whether the node is a worker that has never had a session. Managers are exempt, because they also use their
/// certificate for other calls.
fn is_abandoned(node: &Node) -> bool {
    let status = node.status();
    node.role() == NodeRole::Worker
        && node.spec().desired_role() == NodeRole::Worker
        && node.description.is_none()
        && status.addr.is_empty()
        && status.state() != State::Ready
}

fn created_at(node: &Arc<Node>) -> Time {
    node.meta().created_at.map(Time::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use skep_proto::{Timestamp, v1::NodeDescription};
    use skep_store::{Error, Event, Store, testing::leading};

    use crate::reconciler::{Trigger, Write};

    use super::*;

    fn at(seconds: i64) -> Time {
        Timestamp { seconds, nanos: 0 }.into()
    }

    /// Returns a clock in seconds that the test can set, and a store that uses it.
    fn store() -> (Arc<AtomicI64>, Store) {
        let seconds = Arc::new(AtomicI64::new(0));
        let clock = seconds.clone();
        let now = move || Timestamp {
            seconds: clock.load(Ordering::Relaxed),
            nanos: 0,
        };
        (seconds, leading(now))
    }

    async fn create(store: &Store, nodes: impl IntoIterator<Item = Node>) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        let created = store.update(|tx| {
            for node in nodes {
                tx.create(node)?;
            }
            Ok::<_, Error>(())
        });
        created.await.unwrap();
    }

    fn worker(id: impl ToString) -> Node {
        Node {
            id: id.to_string(),
            ..Default::default()
        }
    }

    /// Runs a new reconciler, as after a change of leader. Returns the IDs of the nodes to remove, and the time of the
    /// next run.
    fn removed(store: &Store, seconds: i64) -> (Vec<String>, Option<Time>) {
        let plan = Abandoned.plan(&View {
            snapshot: &store.snapshot(),
            trigger: &Trigger::Resync,
            now: at(seconds),
        });
        let id = |write: Write| match write {
            Write::Remove(node) => node.id().to_owned(),
            other => panic!("{other:?}"),
        };
        (plan.writes.into_iter().map(id).collect(), plan.wake_at)
    }

    #[tokio::test]
    async fn a_node_has_an_hour_for_its_first_session() {
        let (seconds, store) = store();
        seconds.store(1000, Ordering::Relaxed);
        let mut manager = worker("manager");
        manager.set_role(NodeRole::Manager);
        let mut promoted = worker("promoted");
        promoted.spec_mut().set_desired_role(NodeRole::Manager);
        let mut down = worker("seen");
        down.description = Some(NodeDescription::default());
        down.status_mut().set_state(State::Down);
        let mut lost = worker("lost");
        lost.status_mut().set_state(State::Down);
        create(&store, [manager, promoted, down, lost]).await;
        assert_eq!(removed(&store, 4599), (vec![], Some(at(4600))));
        assert_eq!(removed(&store, 4600), (vec!["lost".to_owned()], None));
    }

    #[tokio::test]
    async fn of_too_many_the_oldest_go_after_twenty_seconds() {
        let (seconds, store) = store();
        seconds.store(1000, Ordering::Relaxed);
        create(&store, ["b", "a", "c"].map(worker)).await;
        seconds.store(1001, Ordering::Relaxed);
        create(&store, (0..MAX_ABANDONED - 1).map(worker)).await;
        assert_eq!(removed(&store, 1019), (vec![], Some(at(1020))));
        let (oldest, wake) = removed(&store, 1020);
        assert_eq!(oldest, ["a", "b"]);
        assert_eq!(wake, Some(at(4600)), "the others get the full timeout");
    }

    #[tokio::test]
    async fn a_new_node_is_looked_at_when_it_could_be_one_too_many() {
        let (_, store) = store();
        let (_, mut subscription) = store.watch([skep_store::Route::Kind(Kind::Node)]);
        create(&store, [worker("a")]).await;
        let Event::Commits(commits) = subscription.next().await else {
            panic!("the subscription lags");
        };
        let plan = Abandoned.plan(&View {
            snapshot: &store.snapshot(),
            trigger: &Trigger::Changes(commits[0].changes.to_vec()),
            now: at(5),
        });
        assert_eq!(plan.wake_at, Some(at(25)));
    }
}
