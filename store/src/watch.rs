//! Subscriptions to commits.
//!
//! A subscription starts exactly after the snapshot that comes with it. A commit is delivered only
//! to the subscriptions whose routes match one of its changes, so other subscriptions cost nothing.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::Hash,
    iter, option,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::{AnyObject, Change, Kind, Snapshot, text::Text};

/// The largest number of commits in the queue of a subscription. A subscriber that is slower
/// receives [`Event::Lagged`]. Subscribers can restart from a snapshot, so a longer queue would
/// only cost memory.
const QUEUE_COMMITS: usize = 1024;

/// The changes of all log entries that were committed and published together.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The tables after these changes.
    pub snapshot: Snapshot,
    /// The changes, in log order.
    pub changes: Vec<Change>,
    /// For each entry with changes: its index in the log, and the end of its changes in `changes`.
    ends: Vec<(u64, usize)>,
    /// The ID of each node that a change concerns, with the position of the change. Sorted.
    by_node: OnceLock<Vec<(Text, usize)>>,
}

impl Commit {
    pub(crate) fn new(snapshot: Snapshot, changes: Vec<Change>, ends: Vec<(u64, usize)>) -> Self {
        Self {
            snapshot,
            changes,
            ends,
            by_node: OnceLock::new(),
        }
    }

    /// Returns the changes that [`Route::Node`] selects, in log order. Only the first call reads the other changes.
    pub fn of_node(&self, id: &str) -> impl Iterator<Item = &Change> + use<'_> {
        let all = self.by_node.get_or_init(|| {
            let changes = self.changes.iter().enumerate();
            let found = changes.flat_map(|(at, it)| both(it, nodes).map(move |id| (id.into(), at)));
            let mut all: Vec<_> = found.collect();
            all.sort_unstable();
            all
        });
        let id = Text::from(id);
        let from = all[all.partition_point(|it| it.0 < id)..].iter();
        from.take_while(move |it| it.0 == id)
            .map(|it| &self.changes[it.1])
    }

    /// Returns the changes of each log entry, with the index of the entry.
    ///
    /// The entries are the same on every manager, but how they are grouped into commits depends on
    /// timing. A restored snapshot counts as one entry with the snapshot's index.
    pub fn entries(&self) -> impl Iterator<Item = (u64, &[Change])> {
        let mut begin = 0;
        self.ends.iter().map(move |&(index, end)| {
            let changes = &self.changes[begin..end];
            begin = end;
            (index, changes)
        })
    }
}

/// Selects the commits that a subscription receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// Every commit.
    All,
    /// Commits that change an object of this kind.
    Kind(Kind),
    /// Commits that change the node with this ID, or a task or published volume that is or was on
    /// it.
    Node(String),
    /// Commits that change the service with this ID or one of its tasks.
    Service(String),
}

/// An event of a subscription.
#[derive(Clone, Debug)]
pub enum Event {
    /// The commits since the last event, oldest first. Never empty.
    Commits(Vec<Arc<Commit>>),
    /// The subscriber was too slow and missed commits. This snapshot contains them. The next event
    /// continues directly after it.
    Lagged(Snapshot),
}

/// A subscription to commits, created by [`crate::Store::watch`].
#[derive(Debug)]
pub struct Subscription {
    number: u64,
    queue: Arc<Queue>,
    watchers: Arc<Mutex<Watchers>>,
    routes: Vec<Route>,
}

impl Drop for Subscription {
    /// Removes the subscription from all routes. Otherwise a client that watches objects that never
    /// change would leave an entry behind each time.
    fn drop(&mut self) {
        let mut watchers = self.watchers.lock();
        for route in &self.routes {
            watchers.leave(route, self.number);
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<QueueState>,
    ready: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    commits: VecDeque<Arc<Commit>>,
    lagged: bool,
}

/// All subscriptions by route, and the latest published snapshot.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    pub(crate) published: Arc<RwLock<Snapshot>>,
    last_number: u64,
    all: Queues,
    kinds: HashMap<Kind, Queues>,
    nodes: HashMap<String, Queues>,
    services: HashMap<String, Queues>,
    /// Counts how many queues received a commit, so that tests can check the cost.
    #[cfg(test)]
    visits: usize,
}

/// Queues by subscription number.
type Queues = BTreeMap<u64, Arc<Queue>>;

impl Watchers {
    /// Whether there are no subscriptions.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
            && self.kinds.is_empty()
            && self.nodes.is_empty()
            && self.services.is_empty()
    }

    /// Adds `commit` to the queues of the matching subscriptions. One without changes is no event.
    pub(crate) fn publish(&mut self, commit: Commit) {
        if commit.changes.is_empty() {
            return;
        }
        let commit = Arc::new(commit);
        let mut visits = deliver(Some(&self.all), &commit);
        let mut last_kind = None;
        for change in &commit.changes {
            let kind = change.object().kind();
            if last_kind.replace(kind) != Some(kind) {
                visits += deliver(self.kinds.get(&kind), &commit);
            }
            for node in both(change, nodes) {
                visits += deliver(self.nodes.get(node), &commit);
            }
            for service in both(change, service) {
                visits += deliver(self.services.get(service), &commit);
            }
        }
        self.count(visits);
    }

    #[cfg(test)]
    fn count(&mut self, visits: usize) {
        self.visits += visits;
    }

    #[cfg(not(test))]
    fn count(&mut self, _visits: usize) {}

    fn join(&mut self, route: &Route, number: u64, queue: &Arc<Queue>) {
        let queues = match route {
            Route::All => &mut self.all,
            Route::Kind(kind) => self.kinds.entry(*kind).or_default(),
            Route::Node(id) => self.nodes.entry(id.clone()).or_default(),
            Route::Service(id) => self.services.entry(id.clone()).or_default(),
        };
        queues.insert(number, queue.clone());
    }

    fn leave(&mut self, route: &Route, number: u64) {
        match route {
            Route::All => drop(self.all.remove(&number)),
            Route::Kind(kind) => leave(&mut self.kinds, kind, number),
            Route::Node(id) => leave(&mut self.nodes, id, number),
            Route::Service(id) => leave(&mut self.services, id, number),
        }
    }
}

fn leave<K: Eq + Hash>(routes: &mut HashMap<K, Queues>, route: &K, number: u64) {
    if let Some(queues) = routes.get_mut(route) {
        queues.remove(&number);
        if queues.is_empty() {
            routes.remove(route);
        }
    }
}

/// Returns the IDs that `concerned` finds in the new and the old state of the object, without
/// duplicates.
fn both<'a, I: Iterator<Item = &'a str>>(
    change: &'a Change,
    concerned: impl Fn(&'a AnyObject) -> I + Copy,
) -> impl Iterator<Item = &'a str> {
    let object = change.object();
    let before = change.old().into_iter().flat_map(concerned);
    let before = before.filter(move |id| concerned(object).all(|now| now != *id));
    concerned(object).chain(before)
}

/// Returns the IDs of the nodes whose subscribers receive changes of `object`.
fn nodes(object: &AnyObject) -> impl Iterator<Item = &str> {
    let (one, published) = match object {
        AnyObject::Task(task) => (&*task.node_id, &[][..]),
        AnyObject::Node(node) => (&*node.id, &[][..]),
        AnyObject::Volume(volume) => ("", &volume.publish_status[..]),
        _ => ("", &[][..]),
    };
    let published = published.iter().map(|status| &*status.node_id);
    iter::once(one).chain(published).filter(|id| !id.is_empty())
}

/// Returns the ID of the service whose subscribers receive changes of `object`, if any.
fn service(object: &AnyObject) -> option::IntoIter<&str> {
    let id = match object {
        AnyObject::Task(task) => &*task.service_id,
        AnyObject::Service(service) => &*service.id,
        _ => "",
    };
    Some(id).filter(|id| !id.is_empty()).into_iter()
}

/// Adds `commit` to all `queues` and returns their number.
fn deliver(queues: Option<&Queues>, commit: &Arc<Commit>) -> usize {
    let Some(queues) = queues else { return 0 };
    for queue in queues.values() {
        queue.push(commit);
    }
    queues.len()
}

impl Queue {
    fn push(&self, commit: &Arc<Commit>) {
        let mut state = self.state.lock();
        // A commit can match several routes of the same subscription.
        if state.lagged
            || state
                .commits
                .back()
                .is_some_and(|last| Arc::ptr_eq(last, commit))
        {
            return;
        }
        if state.commits.len() == QUEUE_COMMITS {
            state.commits = VecDeque::new();
            state.lagged = true;
        } else {
            state.commits.push_back(commit.clone());
        }
        drop(state);
        self.ready.notify_one();
    }
}

pub(crate) fn subscribe(
    watchers: &Arc<Mutex<Watchers>>,
    routes: impl IntoIterator<Item = Route>,
) -> (Snapshot, Subscription) {
    let queue = Arc::new(Queue::default());
    let routes: Vec<_> = routes.into_iter().collect();
    let mut locked = watchers.lock();
    locked.last_number += 1;
    let number = locked.last_number;
    for route in &routes {
        locked.join(route, number, &queue);
    }
    let snapshot = locked.published.read().clone();
    (
        snapshot,
        Subscription {
            number,
            queue,
            watchers: watchers.clone(),
            routes,
        },
    )
}

impl Subscription {
    /// Waits for the next event. Cancelling the wait loses nothing.
    pub async fn next(&mut self) -> Event {
        loop {
            if let Some(event) = self.try_next() {
                return event;
            }
            self.queue.ready.notified().await;
        }
    }

    /// Returns the next event, if there is one already.
    pub fn try_next(&mut self) -> Option<Event> {
        let mut state = self.queue.state.lock();
        if state.lagged {
            drop(state);
            // `watchers` is locked first. Otherwise a commit could be published after the snapshot is
            // taken and before the queue accepts commits again.
            let watchers = self.watchers.lock();
            self.queue.state.lock().lagged = false;
            return Some(Event::Lagged(watchers.published.read().clone()));
        }
        if state.commits.is_empty() {
            return None;
        }
        Some(Event::Commits(std::mem::take(&mut state.commits).into()))
    }
}

#[cfg(test)]
mod tests {
    use crate::Task;
    use skep_proto::v1::{Volume, VolumePublishStatus};

    use super::*;

    #[test]
    fn a_subscription_leaves_nothing_behind() {
        let watchers = Arc::<Mutex<Watchers>>::default();
        let node = || Route::Node("never-heard-of".to_owned());
        let (_, first) = subscribe(&watchers, [node(), Route::All]);
        let routes = [node(), node(), Route::Service(String::new())];
        let (_, second) = subscribe(&watchers, routes);
        drop(first);
        assert_eq!(watchers.lock().nodes["never-heard-of"].len(), 1);
        assert!(watchers.lock().all.is_empty());
        assert!(!watchers.lock().is_empty());
        drop(second);
        assert!(watchers.lock().is_empty());
    }

    #[test]
    fn a_volume_concerns_every_node_that_it_is_or_was_published_to() {
        let watchers = Arc::<Mutex<Watchers>>::default();
        let node = |id: &str| subscribe(&watchers, [Route::Node(id.to_owned())]).1;
        let nodes = ["n1", "n2", "n3", "n4"].map(node);
        let volume = |nodes: &[&str]| {
            let published = nodes.iter().map(|id| VolumePublishStatus {
                node_id: (*id).to_owned(),
                ..Default::default()
            });
            AnyObject::from(Volume {
                publish_status: published.collect(),
                ..Default::default()
            })
        };
        watchers.lock().publish(Commit {
            snapshot: Snapshot::default(),
            changes: vec![Change::Update {
                old: volume(&["n1", "n2"]),
                new: volume(&["n2", "n3"]),
            }],
            ends: vec![(1, 1)],
            by_node: OnceLock::new(),
        });
        let told = nodes.map(|node| node.queue.state.lock().commits.len());
        assert_eq!(told, [1, 1, 1, 0]);
        assert_eq!(watchers.lock().visits, 3);
    }

    #[test]
    fn a_commit_lists_the_changes_of_a_node_in_order() {
        let task = |id: &str, node: &str| {
            AnyObject::from(Task {
                id: id.to_owned(),
                node_id: node.to_owned(),
                ..Default::default()
            })
        };
        let changes = vec![
            Change::Create(task("c", "n2")),
            Change::Update {
                old: task("b", "n1"),
                new: task("b", "n2"),
            },
            Change::Create(task("d", "")),
            Change::Remove(task("a", "n1")),
        ];
        let commit = Commit::new(Snapshot::default(), changes, vec![(1, 4)]);
        let ids = |node| String::from_iter(commit.of_node(node).map(|it| it.object().id()));
        assert_eq!(["n1", "n2", "n", ""].map(ids), ["ba", "cb", "", ""]);
    }

    #[test]
    fn a_commit_visits_those_that_it_concerns_and_no_others() {
        let watchers = Arc::<Mutex<Watchers>>::default();
        let others: Vec<_> = (0..10_000)
            .map(|number| {
                let routes = [
                    Route::Node(format!("node{number}")),
                    Route::Service(format!("service{number}")),
                    Route::Kind(Kind::Cluster),
                ];
                subscribe(&watchers, routes).1
            })
            .collect();
        let task = |node: &str| {
            AnyObject::from(Task {
                node_id: node.to_owned(),
                service_id: "service7".to_owned(),
                ..Default::default()
            })
        };
        watchers.lock().publish(Commit {
            snapshot: Snapshot::default(),
            changes: vec![Change::Update {
                old: task("node1"),
                new: task("node2"),
            }],
            ends: vec![(1, 1)],
            by_node: OnceLock::new(),
        });
        assert_eq!(watchers.lock().visits, 3, "two nodes and the service");
        let told = |at: usize| others[at].queue.state.lock().commits.len();
        assert_eq!([told(1), told(2), told(7)], [1; 3]);
        assert_eq!((0..others.len()).map(told).sum::<usize>(), 3);
    }
}
