//! Feeds the tables from the store while any node watches, and turns them into streams.

use std::{collections::HashMap, iter, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skep_model::table_digest::TableDigest;
use skep_proto::skep::TableChanges;
use skep_store::{Event, Kind, Route, Store};
use tokio::{
    sync::{RwLock, mpsc, oneshot, watch},
    time::{Instant, MissedTickBehavior, interval_at},
};

use super::{catalog::Catalog, entries::Managers, tables::Tables};
use crate::blocking::compute;

pub(super) const KINDS: [Kind; 5] = [
    Kind::Cluster,
    Kind::Network,
    Kind::Node,
    Kind::Service,
    Kind::Task,
];

/// The least time for which the tables are kept without a stream. All streams end at an election, and deriving the tables again
/// takes seconds in a large cluster.
const LINGER: Duration = Duration::from_secs(60);

/// The number of openings that share one update. Further ones wait in their own tasks.
pub(super) const MAX_OPENINGS: usize = 1024;

/// Asks for the stream of a node.
pub(super) struct Opening {
    pub node_id: String,
    /// The table that the node has.
    pub earlier: Option<TableDigest>,
    pub answer: oneshot::Sender<Stream>,
}

#[derive(Debug, Default)]
struct State {
    tables: Tables,
    /// Wakes the stream of each node. Dropping a sender ends the stream.
    streams: HashMap<String, watch::Sender<()>>,
}

/// The state behind two locks. An update holds the outer one, for up to seconds in a large cluster. That lock is
/// asynchronous, so waiting streams block no thread of the runtime. Streams share it, and hold the inner one for a moment.
type Shared = Arc<RwLock<Mutex<State>>>;

/// The messages for one node.
#[derive(Debug)]
pub(super) struct Stream {
    state: Shared,
    node_id: String,
    woken: watch::Receiver<()>,
}

impl Stream {
    /// Waits for the next message. Returns `None` when the node has opened another stream.
    pub async fn next(&mut self) -> Option<TableChanges> {
        loop {
            {
                let shared = self.state.read().await;
                let mut state = shared.lock();
                self.woken.has_changed().ok()?;
                if let Some(changes) = state.tables.take(&self.node_id) {
                    return Some(changes);
                }
            }
            self.woken.changed().await.ok()?;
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
        let state = Shared::default();
        let mut known = managers.borrow_and_update().clone();
        let (snapshot, mut subscription) = store.watch(KINDS.map(Route::Kind));
        follow(&state, Event::Lagged(snapshot), &known).await;
        open(&state, first).await;
        let mut sweeps = interval_at(Instant::now() + LINGER, LINGER);
        sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = subscription.next() => follow(&state, event, &known).await,
                Ok(()) = managers.changed() => {
                    known = managers.borrow_and_update().clone();
                    let snapshot;
                    (snapshot, subscription) = store.watch(KINDS.map(Route::Kind));
                    follow(&state, Event::Lagged(snapshot), &known).await;
                }
                Some(opening) = openings.recv() => {
                    // The first message must be as new as the store.
                    let others = iter::from_fn(|| openings.try_recv().ok()).take(MAX_OPENINGS);
                    let all = Vec::from_iter(iter::once(opening).chain(others));
                    if let Some(event) = subscription.try_next() {
                        follow(&state, event, &known).await;
                    }
                    for opening in all {
                        open(&state, opening).await;
                    }
                }
                _ = sweeps.tick() => if !sweep(&state).await { break },
            }
        }
    }
}

async fn follow(state: &Shared, event: Event, managers: &Managers) {
    let managers = managers.clone();
    let change = move |tables: &mut Tables| match event {
        Event::Lagged(snapshot) => tables.reset(Catalog::new(&snapshot, managers)),
        Event::Commits(commits) => tables.apply(&commits),
    };
    update(state, change).await;
}

/// Changes the tables on another thread, and wakes the nodes that `change` returns.
async fn update(state: &Shared, change: impl FnOnce(&mut Tables) -> Vec<String> + Send + 'static) {
    let mut shared = state.clone().write_owned().await;
    compute(move || {
        let state = shared.get_mut();
        for node_id in change(&mut state.tables) {
            if let Some(stream) = state.streams.get(&node_id) {
                stream.send_replace(());
            }
        }
    })
    .await;
}

/// Forgets the streams that have ended. Returns whether there was any stream since the last time.
async fn sweep(state: &Shared) -> bool {
    let shared = state.read().await;
    let State { tables, streams } = &mut *shared.lock();
    let was_used = !streams.is_empty();
    for (node_id, _) in streams.extract_if(|_, stream| stream.is_closed()) {
        tables.close(&node_id);
    }
    was_used
}

async fn open(state: &Shared, opening: Opening) {
    let Opening {
        node_id,
        earlier,
        answer,
    } = opening;
    let (sender, woken) = watch::channel(());
    let shared = state.read().await;
    let mut locked = shared.lock();
    locked.tables.open(&node_id, earlier);
    locked.streams.insert(node_id.clone(), sender);
    // The node may have disconnected.
    let _ = answer.send(Stream {
        state: state.clone(),
        node_id,
        woken,
    });
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    async fn opened(state: &Shared) -> Stream {
        let (answer, opened) = oneshot::channel();
        let (node_id, earlier) = ("n".to_owned(), None);
        open(
            state,
            Opening {
                node_id,
                earlier,
                answer,
            },
        )
        .await;
        opened.await.unwrap()
    }

    #[tokio::test]
    async fn neither_a_long_update_nor_a_stream_that_waits_for_it_blocks_the_runtime() {
        let state = Shared::default();
        let mut stream = opened(&state).await;
        let ((begin, begun), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let long = update(&state, |_| {
            begin.send(()).unwrap();
            ended.blocking_recv().unwrap()
        });
        let meanwhile = async {
            begun.await.unwrap();
            assert!(stream.next().now_or_never().is_none());
            end.send(Vec::new()).unwrap();
        };
        tokio::join!(long, meanwhile);
        assert!(stream.next().await.unwrap().complete);
    }

    #[tokio::test]
    async fn the_tables_outlast_their_last_stream_by_one_sweep() {
        let state = Shared::default();
        let (mut replaced, stream) = (opened(&state).await, opened(&state).await);
        assert!(replaced.next().await.is_none());
        drop(replaced);
        assert!(sweep(&state).await && sweep(&state).await);
        drop(stream);
        assert!(sweep(&state).await && !sweep(&state).await);
    }
}
