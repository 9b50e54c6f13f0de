//! Feeds the tables from the store while any node watches, and turns them into streams.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skep_proto::skep::TableChanges;
use skep_store::{Event, Kind, Route, Snapshot, Store};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{spawn_blocking, yield_now},
    time::Instant,
};

use super::{catalog::Catalog, entries::Managers, tables::Tables};

pub(super) const KINDS: [Kind; 5] = [
    Kind::Cluster,
    Kind::Network,
    Kind::Node,
    Kind::Service,
    Kind::Task,
];

/// The time for which the tables are kept without a stream. All streams end at an election, and deriving the tables again
/// takes seconds in a large cluster.
const LINGER: Duration = Duration::from_secs(60);

/// Asks for the stream of the node with this ID.
pub(super) type Opening = (String, oneshot::Sender<Stream>);

#[derive(Debug, Default)]
struct State {
    tables: Tables,
    /// Wakes the stream of each node. Dropping a sender ends the stream.
    streams: HashMap<String, watch::Sender<()>>,
}

/// The messages for one node.
#[derive(Debug)]
pub(super) struct Stream {
    state: Arc<Mutex<State>>,
    node_id: String,
    woken: watch::Receiver<()>,
}

impl Stream {
    /// Waits for the next message. Returns `None` when the node has opened another stream.
    pub async fn next(&mut self) -> Option<TableChanges> {
        loop {
            {
                let mut state = self.state.lock();
                self.woken.has_changed().ok()?;
                if let Some(changes) = state.tables.take(&self.node_id) {
                    return Some(changes);
                }
            }
            self.woken.changed().await.ok()?;
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if self.woken.has_changed().is_ok() {
            state.streams.remove(&self.node_id);
            state.tables.close(&self.node_id);
        }
    }
}

/// Serves `openings` until their sender is dropped.
pub(super) async fn run(
    store: Store,
    mut managers: watch::Receiver<Managers>,
    mut openings: mpsc::Receiver<Opening>,
) {
    while let Some(first) = openings.recv().await {
        let state = Arc::<Mutex<State>>::default();
        let mut known = managers.borrow_and_update().clone();
        let (snapshot, mut subscription) = store.watch(KINDS.map(Route::Kind));
        reset(&state, snapshot, known.clone()).await;
        open(&state, first);
        let mut unused_since = None::<Instant>;
        while unused_since.is_none_or(|since| since.elapsed() < LINGER) {
            tokio::select! {
                event = subscription.next() => follow(&state, event, &known).await,
                Ok(()) = managers.changed() => {
                    known = managers.borrow_and_update().clone();
                    let snapshot;
                    (snapshot, subscription) = store.watch(KINDS.map(Route::Kind));
                    reset(&state, snapshot, known.clone()).await;
                }
                Some(opening) = openings.recv() => {
                    // The first message must be as new as the store.
                    if let Some(event) = subscription.try_next() {
                        follow(&state, event, &known).await;
                    }
                    open(&state, opening);
                }
            }
            let is_unused = state.lock().streams.is_empty();
            unused_since = is_unused.then(|| unused_since.unwrap_or_else(Instant::now));
        }
    }
}

/// Derives everything again. That takes seconds in a large cluster. With the lock or on the threads of the runtime, it
/// would hold up the messages of Raft.
async fn reset(state: &Mutex<State>, snapshot: Snapshot, managers: Managers) {
    match spawn_blocking(move || Catalog::new(&snapshot, managers)).await {
        Ok(catalog) => update(state, |tables| tables.reset(catalog)),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime shuts down.
        Err(_) => std::future::pending().await,
    }
}

async fn follow(state: &Mutex<State>, event: Event, managers: &Managers) {
    let commits = match event {
        Event::Lagged(snapshot) => return reset(state, snapshot, managers.clone()).await,
        Event::Commits(commits) => commits,
    };
    // Streams wait for the lock on the threads of the runtime, so it must be free between two commits.
    for commit in commits.chunks(1) {
        update(state, |tables| tables.apply(commit));
        yield_now().await;
    }
}

fn update(state: &Mutex<State>, change: impl FnOnce(&mut Tables) -> Vec<String>) {
    let mut state = state.lock();
    for node_id in change(&mut state.tables) {
        if let Some(stream) = state.streams.get(&node_id) {
            stream.send_replace(());
        }
    }
}

fn open(state: &Arc<Mutex<State>>, (node_id, answer): Opening) {
    let (sender, woken) = watch::channel(());
    let mut locked = state.lock();
    locked.tables.open(&node_id);
    locked.streams.insert(node_id.clone(), sender);
    drop(locked);
    // The node may have disconnected.
    let _ = answer.send(Stream {
        state: state.clone(),
        node_id,
        woken,
    });
}
