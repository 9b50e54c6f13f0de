//! Renews the leases of this node's tasks. This needs no session, so it finds another manager within seconds.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::select_ok;
use skep_model::volume::standby::LEASE;
use skep_proto::{
    skep::{RenewLeasesRequest, RenewLeasesResponse, leases_client::LeasesClient},
    v1,
};
use skep_security::{ServerName, Tls};
use skep_volumes::{
    blocking,
    freezer::{Freezers, Group, uptime},
};
use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

use crate::{disk, remotes::Remote};

/// The pause between two renewals.
const PERIOD: Duration = Duration::from_secs(1);
/// The time for an answer on the last connection, and on new ones to all managers.
const PATIENCE: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(4)];

/// Opens the freezers of the daemon with this state directory.
pub(crate) fn freezers(state_dir: &Path) -> Freezers {
    let identity = disk::identity(state_dir).unwrap_or_default();
    Freezers::open(Path::new(skep_network::RUN_DIR).join(format!("wardens-{identity}")))
}

/// The leases of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Leases {
    freezers: Freezers,
    /// Locked from a request until its answer is applied. Otherwise an old release could end a new lease.
    /// It has the last connection that has answered.
    turn: Arc<Mutex<Option<Channel>>>,
    managers: Arc<OnceLock<Managers>>,
}

/// The managers that a node can ask.
pub(crate) struct Managers {
    pub tls: Tls,
    /// Those that it knows before its first session.
    pub known: Vec<Remote>,
    pub latest: watch::Receiver<Option<Arc<v1::SessionMessage>>>,
}

impl Leases {
    pub fn new(freezers: Freezers) -> Self {
        let turn = Arc::default();
        Self {
            freezers,
            turn,
            managers: Arc::default(),
        }
    }

    /// Gives tasks their first lease. Returns their IDs.
    pub async fn begin(&self, tasks: BTreeMap<String, Group>) -> Result<Vec<String>, Status> {
        let (turn, freezers) = (
            Arc::clone(&self.turn).lock_owned().await,
            self.freezers.clone(),
        );
        blocking(move || {
            let _turn = turn;
            tasks
                .iter()
                .try_for_each(|(id, group)| freezers.lease(id, group))?;
            Ok(tasks.into_keys().collect())
        })
        .await
    }

    /// Gets the lease of a task whose container is about to start, unless the leader says that it needs none.
    pub async fn acquire(&self, task_id: String, container_id: String) -> Result<(), Status> {
        let refused = || {
            Status::unavailable(
                "the task waits for its failover lease, which only a leader with a quorum can grant",
            )
        };
        let managers = self.managers.get().ok_or_else(refused)?;
        // Tasks that wait for an unreachable leader must not queue up before the renewals.
        let mut turn = timeout(PERIOD, Arc::clone(&self.turn).lock_owned())
            .await
            .map_err(|_| refused())?;
        let (request, sent) = (
            RenewLeasesRequest {
                task_ids: vec![task_id.clone()],
            },
            uptime(),
        );
        let answer = managers
            .ask(&request, &mut turn)
            .await
            .ok_or_else(refused)?;
        if !answer.granted.contains(&task_id) {
            return answer
                .released
                .contains(&task_id)
                .then_some(())
                .ok_or_else(refused);
        }
        let freezers = self.freezers.clone();
        blocking(move || {
            let _turn = turn;
            freezers.lease_before_start(&task_id, container_id, sent + LEASE)
        })
        .await
    }

    /// Runs for ever.
    pub async fn renew(self, managers: Managers) {
        let managers = self.managers.get_or_init(|| managers);
        loop {
            self.renew_once(managers).await;
            sleep(PERIOD).await;
        }
    }

    async fn renew_once(&self, managers: &Managers) {
        let (mut channel, freezers) = (self.turn.lock().await, self.freezers.clone());
        if !freezers.has_leases() {
            *channel = None;
            return;
        }
        let task_ids = spawn_blocking(move || freezers.leased())
            .await
            .unwrap_or_default();
        if task_ids.is_empty() {
            return;
        }
        let (request, sent) = (RenewLeasesRequest { task_ids }, uptime());
        let Some(answer) = managers.ask(&request, &mut channel).await else {
            return;
        };
        let freezers = self.freezers.clone();
        let apply = move || {
            answer
                .granted
                .iter()
                .for_each(|id| freezers.renew(id, Some(sent + LEASE)));
            answer
                .released
                .iter()
                .for_each(|id| freezers.renew(id, None));
        };
        let _ = spawn_blocking(apply).await;
    }
}

impl Managers {
    /// Asks on the last connection, or else all managers at once. Keeps the connection that has answered.
    async fn ask(
        &self,
        request: &RenewLeasesRequest,
        last: &mut Option<Channel>,
    ) -> Option<RenewLeasesResponse> {
        let (channels, patience) = match last.take() {
            Some(channel) => (vec![channel], PATIENCE[0]),
            None => (self.dial(), PATIENCE[1]),
        };
        if channels.is_empty() {
            return None;
        }
        let calls = channels.into_iter().map(|channel| {
            Box::pin(async move {
                let answer = LeasesClient::new(channel.clone())
                    .renew_leases(request.clone())
                    .await?;
                Ok::<_, Status>((channel, answer.into_inner()))
            })
        });
        let ((channel, answer), _) = timeout(patience, select_ok(calls)).await.ok()?.ok()?;
        *last = Some(channel);
        Some(answer)
    }

    fn dial(&self) -> Vec<Channel> {
        let listed = self.latest.borrow().as_ref().map(|message| {
            let peers = message.managers.iter().flat_map(|manager| &manager.peer);
            Vec::from_iter(peers.cloned().map(Remote::from))
        });
        let remotes = listed.unwrap_or_else(|| self.known.clone());
        let channels = remotes
            .iter()
            .map(|remote| self.tls.channel(&remote.addr, ServerName::Manager));
        channels.flatten().collect()
    }
}
