//! A read barrier that followers can use too. Without it, a manager that lags would take a table back in time.

use std::time::Duration;

use skep_proto::{
    skep::{GetRaftStatusRequest, raft_status_client::RaftStatusClient},
    v1::{
        ListClustersRequest, ListNodesRequest, ListServicesRequest, ListTasksRequest,
        control_client::ControlClient,
    },
};
use skep_raft::{Reader, Status as RaftStatus};
use skep_security::{ServerName, Tls};
use skep_store::Object;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Status};

/// The time limit for reaching the state of the leader.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The time between two checks of the applied index, whose changes wake nobody.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Freshness {
    reader: Reader,
    status: watch::Receiver<RaftStatus>,
    tls: Tls,
    /// When the leader was last asked, and its answer. Calls that arrive together share one question.
    asked: Mutex<Option<(Instant, u64)>>,
}

impl Freshness {
    pub fn new(reader: Reader, status: watch::Receiver<RaftStatus>, tls: Tls) -> Self {
        Self {
            reader,
            status,
            tls,
            asked: Mutex::default(),
        }
    }

    /// Waits until the store has the writes that were committed before the call.
    pub async fn wait(&self) -> Result<(), Status> {
        if self.status.borrow().is_stalled {
            return Err(Status::unavailable(
                "the disk of this manager is stalled; ask another manager",
            ));
        }
        let reason = match timeout(CATCH_UP, Box::pin(self.catch_up())).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.message().to_owned(),
            Err(_) => "it has not caught up with the leader".to_owned(),
        };
        Err(Status::unavailable(format!(
            "the state of this manager may be outdated: {reason}; ask another manager"
        )))
    }

    async fn catch_up(&self) -> Result<(), Status> {
        let arrived = Instant::now();
        if self.reader.barrier().await.is_ok() {
            return Ok(());
        }
        let mut asked = self.asked.lock().await;
        let index = match *asked {
            Some((at, index)) if at > arrived => index,
            _ => asked.insert((Instant::now(), self.ask_leader().await?)).1,
        };
        drop(asked);
        let index = index.max(self.status.borrow().positions.committed);
        while self.status.borrow().applied < index {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the index of the leader's last write.
    async fn ask_leader(&self) -> Result<u64, Status> {
        let leader = self.status.borrow().leader.clone();
        let leader = leader.ok_or_else(|| Status::unavailable("it knows no leader"))?;
        let channel = self.tls.channel(&leader.addr, ServerName::Manager);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut control = ControlClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        // A read passes the barrier of the leader, so it fails at one that has lost its quorum.
        control
            .list_clusters(ListClustersRequest::default())
            .await?;
        let request = GetRaftStatusRequest { own_view: true };
        match RaftStatusClient::new(channel)
            .get_raft_status(request)
            .await
        {
            Err(error) if error.code() == Code::Unimplemented => {}
            answer => return Ok(answer?.get_ref().committed_index),
        }
        // A Docker manager shows its index only in the versions of objects.
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let services = control
            .list_services(ListServicesRequest::default())
            .await?;
        let tasks = control.list_tasks(ListTasksRequest::default()).await?;
        let versions = (nodes.get_ref().nodes.iter().map(Object::version))
            .chain(services.get_ref().services.iter().map(Object::version))
            .chain(
                tasks
                    .get_ref()
                    .tasks
                    .iter()
                    .map(|it| it.meta().version().index),
            );
        Ok(versions.max().unwrap_or(0))
    }
}
