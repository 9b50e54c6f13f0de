//! The part of a session that receives the table of endpoints, and sends the report about the networks.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _};
use rand::seq::IndexedRandom as _;
use skep_model::table_digest;
use skep_network::Networks;
use skep_proto::{
    skep::{WatchTableRequest, overlays_client::OverlaysClient},
    v1,
};
use skep_security::{ServerName, Tls};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tonic::{Request, Status, transport::Channel};

const RETRY: Duration = Duration::from_secs(1);
/// The leader forgets a report after a minute.
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
/// The largest table in bytes, which is about a million endpoints.
const MAX_MESSAGE: usize = 256 << 20;
/// The number of waiting messages that are applied together.
const BATCH: usize = 1024;

/// Runs until the session ends. A failure here does not end it, because Docker's managers do not have these calls.
pub(crate) async fn serve(
    networks: Option<&Networks>,
    channel: &Channel,
    tls: &Tls,
    session: watch::Receiver<Option<Arc<v1::SessionMessage>>>,
) -> Infallible {
    let Some(networks) = networks else {
        pending::<!>().await
    };
    let any_manager = || {
        let message = session.borrow().clone()?;
        let manager = message.managers.choose(&mut rand::rng())?.peer.as_ref()?;
        tls.channel(&manager.addr, ServerName::Manager).ok()
    };
    let tables = async {
        let mut source = channel.clone();
        loop {
            if let Err(error) = receive(networks, source).await {
                tracing::debug!(%error, "the stream of endpoints has ended; retrying");
            }
            sleep(RETRY).await;
            source = any_manager().unwrap_or_else(|| channel.clone());
        }
    };
    let reports = async {
        let (mut client, mut reports) = (OverlaysClient::new(channel.clone()), networks.report());
        loop {
            let report = reports.borrow_and_update().clone();
            let _ = timeout(REPORT_INTERVAL, client.report_network(report)).await;
            let _ = timeout(REPORT_INTERVAL, reports.changed()).await;
        }
    };
    tokio::select! {
        never = tables => never,
        never = reports => never,
    }
}

async fn receive(networks: &Networks, channel: Channel) -> Result<(), Status> {
    let mut client = OverlaysClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
    let (mut request, digest) = (Request::new(WatchTableRequest {}), networks.digest().await);
    if let Some(value) = digest.and_then(|digest| digest.text().parse().ok()) {
        request.metadata_mut().insert(table_digest::KEY, value);
    }
    let stream = client.watch_table(request).await?;
    let mut batches = stream.into_inner().ready_chunks(BATCH);
    let (queue, mut queued) = mpsc::channel(BATCH);
    // A withdrawal overtakes the messages that wait for the kernel.
    let read = async move {
        while let Some(batch) = batches.next().await {
            let batch: Vec<_> = batch.into_iter().collect::<Result<_, _>>()?;
            networks.withdraw(&batch).await;
            for changes in batch {
                let _ = queue.send(changes).await;
            }
        }
        Ok(())
    };
    let apply = async {
        let mut batch = Vec::new();
        while queued.recv_many(&mut batch, BATCH).await > 0 {
            networks.apply(std::mem::take(&mut batch)).await?;
        }
        Ok::<(), Status>(())
    };
    // The end of the stream must not drop the messages in the queue.
    let (read, ()) = tokio::try_join!(read.map(Ok), apply)?;
    read
}
