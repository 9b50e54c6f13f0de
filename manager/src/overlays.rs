//! The service `skep.v1.Overlays`: the tables of endpoints for Skep's own nodes, and the reports of these nodes.
//!
//! Every manager derives the tables from its own store, because the leader can be a Docker engine. The modules
//! `entries`, `catalog` and `tables` are pure. The module `gossip` tells Docker engines about the same endpoints.

mod addresses;
mod catalog;
mod entries;
mod freshness;
mod gossip;
mod reports;
mod streams;
mod tables;
#[cfg(test)]
mod tests;

use std::{future::ready, net::IpAddr};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use skep_model::table_digest::{self, TableDigest};
use skep_proto::skep::{
    ListNetworkReportsRequest, ListNetworkReportsResponse, NetworkReport, ReportNetworkResponse,
    TableChanges, WatchTableRequest, overlays_server,
};
use skep_raft::{Raft, Status as RaftStatus};
use skep_security::Tls;
use skep_store::Store;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

pub use self::gossip::wire::decode as decode_gossip;
pub(crate) use self::{
    addresses::ports as manager_ports,
    reports::{MAX_REPORT_BYTES, Reports},
};
use self::{entries::Managers, freshness::Freshness, streams::Opening};
use crate::{backup::resumed, dispatcher::caller};

/// The server of `skep.v1.Overlays`.
#[derive(Debug)]
pub(crate) struct Overlays {
    pub reports: Reports,
    store: Store,
    freshness: Freshness,
    status: watch::Receiver<RaftStatus>,
    openings: mpsc::Sender<Opening>,
    /// The address of the first node that has called from another host.
    peer: watch::Sender<Option<IpAddr>>,
    cancel: CancellationToken,
}

impl Overlays {
    /// Returns the server, and a future that must run as long as it serves. `gossip` is the address on which the manager
    /// may listen for engines.
    pub fn new(
        store: Store,
        raft: &Raft,
        tls: Tls,
        gossip: Option<IpAddr>,
        cancel: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (openings, opened) = mpsc::channel(streams::MAX_OPENINGS);
        let peer = watch::Sender::new(None);
        let (found, managers) = watch::channel(Managers::default());
        let addresses = addresses::follow(raft.status(), peer.subscribe(), found);
        let announcer = gossip::Announcer {
            node_id: tls.current().identity().node_id.clone(),
            listen: gossip,
            store: store.clone(),
            status: raft.status(),
            managers: managers.clone(),
            reports: Reports::default(),
        };
        let server = Self {
            reports: announcer.reports.clone(),
            store: store.clone(),
            freshness: Freshness::new(raft.reader(), raft.status(), tls),
            status: raft.status(),
            openings,
            peer,
            cancel,
        };
        (server, async {
            tokio::join!(
                addresses,
                streams::run(store, managers, opened),
                Box::pin(announcer.run())
            );
        })
    }

    async fn open(
        &self,
        node_id: String,
        earlier: Option<TableDigest>,
    ) -> Result<streams::Stream, Status> {
        self.freshness.wait().await?;
        resumed(&self.store).await;
        let (answer, opened) = oneshot::channel();
        let sent = self
            .openings
            .send(Opening {
                node_id,
                earlier,
                answer,
            })
            .await;
        sent.map_err(|_| ended())?;
        opened.await.map_err(|_| ended())
    }
}

fn ended() -> Status {
    Status::unavailable(
        "this manager has stopped sending overlay network updates; reconnect to receive them",
    )
}

#[tonic::async_trait]
impl overlays_server::Overlays for Overlays {
    type WatchTableStream = BoxStream<'static, Result<TableChanges, Status>>;

    async fn watch_table(
        &self,
        request: Request<WatchTableRequest>,
    ) -> Result<Response<Self::WatchTableStream>, Status> {
        let (node_id, address) = caller(&request)?;
        let address = address.and_then(|it| it.parse().ok().filter(entries::is_remote));
        if address.is_some() && self.peer.borrow().is_none() {
            self.peer.send_replace(address);
        }
        let (cancel, mut status) = (self.cancel.clone(), self.status.clone());
        let earlier = request.metadata().get(table_digest::KEY);
        let earlier = earlier.and_then(|value| TableDigest::parse(value.to_str().ok()?));
        let opened = cancel
            .run_until_cancelled(self.open(node_id, earlier))
            .await;
        let messages = stream::unfold(opened.ok_or_else(ended)??, |mut stream| async move {
            Some((Ok(stream.next().await?), stream))
        });
        // A manager that is cut off or cannot write its log would stay silent while the table changes.
        let end = async move {
            let is_behind = status.wait_for(|status| status.leader.is_none() || status.is_stalled);
            cancel.run_until_cancelled(is_behind).await;
        };
        let last = stream::once(ready(Err(ended())));
        Ok(Response::new(messages.take_until(end).chain(last).boxed()))
    }

    async fn report_network(
        &self,
        request: Request<NetworkReport>,
    ) -> Result<Response<ReportNetworkResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        self.reports.insert(node_id, request.into_inner());
        Ok(Response::new(ReportNetworkResponse {}))
    }

    async fn list_network_reports(
        &self,
        _: Request<ListNetworkReportsRequest>,
    ) -> Result<Response<ListNetworkReportsResponse>, Status> {
        let recent = self.reports.recent();
        let reports = recent.iter().map(|it| NetworkReport::clone(it)).collect();
        Ok(Response::new(ListNetworkReportsResponse { reports }))
    }
}
