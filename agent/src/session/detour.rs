//! Finds another way to the leader while the manager of this node is silent.
//!
//! The node sends a heartbeat through the other managers, and moves to the first one that brings the leader's answer.
//! It never gives up a manager for its slowness alone. Otherwise all nodes would connect again when the leader is busy.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rand::seq::IteratorRandom as _;
use skep_model::heartbeat::manager_timeout;
use skep_proto::v1;
use skep_security::Tls;
use tokio::{sync::watch, time::sleep};

use super::{Client, Connection};
use crate::{error::Error, remotes::Remote};

/// The largest number of managers that a node asks at once.
const MAX_ASKED: usize = 8;

/// The facts that a search needs.
pub(super) struct Detours {
    pub(super) tls: Tls,
    pub(super) present: Connection,
    /// The managers that the node knows before its first session.
    pub(super) known: Vec<Remote>,
    pub(super) latest: watch::Receiver<Option<Arc<v1::SessionMessage>>>,
}

impl Detours {
    /// Returns a connection through which the leader answers, if the present one stays silent. Run this beside a call.
    pub(super) async fn find(&self, period: Duration) -> Connection {
        let pause = manager_timeout(period) / 2;
        loop {
            sleep(pause).await;
            let others = async {
                sleep(pause).await;
                let asked = self.others().into_iter().map(async |connection| {
                    self.reach_leader(&connection, pause).await;
                    connection
                });
                match FuturesUnordered::from_iter(asked).next().await {
                    Some(connection) => connection,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                // The leader answers heartbeats from its memory, also while a registration waits for its disk.
                () = self.reach_leader(&self.present, pause) => {}
                connection = others => return connection,
            }
        }
    }

    fn others(&self) -> Vec<Connection> {
        let listed = self.latest.borrow().as_ref().map(|message| {
            let peers = message.managers.iter().flat_map(|manager| &manager.peer);
            Vec::from_iter(peers.cloned().map(Remote::from))
        });
        let remotes = listed.unwrap_or_else(|| self.known.clone()).into_iter();
        remotes
            .filter(|remote| remote.addr != self.present.remote.addr)
            .filter_map(|remote| Connection::dial(&self.tls, &remote, self.tls.current()).ok())
            .sample(&mut rand::rng(), MAX_ASKED)
    }

    /// Sends heartbeats until the leader answers one, even if it does not know the session.
    async fn reach_leader(&self, connection: &Connection, pause: Duration) {
        let mut client = Client::new(connection.channel.clone());
        loop {
            let latest = self.latest.borrow().clone();
            let session_id = latest.map(|message| message.session_id.clone());
            let request = v1::HeartbeatRequest {
                session_id: session_id.unwrap_or_default(),
            };
            let answer = client.heartbeat(request).await;
            match answer.map_err(Error::call("heartbeat")) {
                Err(error) if !error.is_unknown_session() => sleep(pause).await,
                _ => return,
            }
        }
    }
}
