//! Feeds the tables from the store while any node watches, and turns them into streams.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use skep_proto::skep::TableChanges;
use skep_store::{Kind, Route, Store};
use tokio::sync::{mpsc, oneshot, watch};

use super::{entries::Managers, tables::Tables};

pub(super) const KINDS: [Kind; 5] = [
    Kind::Cluster,
    Kind::Network,
    Kind::Node,
    Kind::Service,
    Kind::Task,
];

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
        let subscribe = |managers: Managers| {
            let (snapshot, subscription) = store.watch(KINDS.map(Route::Kind));
            update(&state, |tables| tables.reset(&snapshot, managers));
            subscription
        };
        let mut subscription = subscribe(managers.borrow_and_update().clone());
        open(&state, first);
        while !state.lock().streams.is_empty() {
            tokio::select! {
                event = subscription.next() => update(&state, |tables| tables.apply(&event)),
                Ok(()) = managers.changed() => subscription = subscribe(managers.borrow_and_update().clone()),
                Some(opening) = openings.recv() => {
                    // The first message must be as new as the store.
                    if let Some(event) = subscription.try_next() {
                        update(&state, |tables| tables.apply(&event));
                    }
                    open(&state, opening);
                }
            }
        }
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
