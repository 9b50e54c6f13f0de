//! Reads the cluster for `top`, and follows its changes.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use skep_client::{
    Client, Error, Mirror, Mirrored, Objects,
    usage::{Meter, Reading},
};
use skep_proto::{skep::GetRaftStatusResponse, v1::WatchMessage};
use tokio::{sync::mpsc, time::timeout};

use crate::commands::waits;

/// The timeout for calls to the managers. They do not answer while the cluster has no leader.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An update of the cluster state.
#[derive(Debug)]
pub(super) enum Update {
    /// All objects.
    Objects(Objects),
    /// Changed objects.
    Changes(WatchMessage),
    /// The state that must be polled, because the Watch API does not report it.
    Managers {
        raft: Option<GetRaftStatusResponse>,
        /// The reasons why tasks wait, by task ID.
        waits: BTreeMap<String, String>,
    },
    /// The real use of nodes and tasks.
    Usage(Reading),
    /// An error that prevents updates.
    Problem(String),
}

/// Reads all objects.
pub(super) async fn load(client: &Client) -> Result<Update, Error> {
    let mut objects = Objects::read(client).await?;
    objects.merge_machines();
    Ok(Update::Objects(objects))
}

/// Sends all objects, and then their changes, until the receiver is dropped.
pub(super) async fn follow(client: Client, updates: mpsc::Sender<Update>) {
    let mut mirror = Mirror::new(&client);
    loop {
        let update = match mirror.next_of_machines().await {
            Ok(Mirrored::All(objects)) => Update::Objects(objects),
            Ok(Mirrored::Changes(changes)) => Update::Changes(changes),
            Err(error) => Update::Problem(error.to_string()),
        };
        if updates.send(update).await.is_err() {
            return;
        }
    }
}

/// Measures the real use. Without an answer, the lists show no figures.
pub(super) async fn measure(client: &Client, meter: &mut Meter) -> Update {
    let reading = timeout(2 * TIMEOUT, meter.read(client)).await;
    Update::Usage(reading.ok().and_then(Result::ok).unwrap_or_default())
}

/// Sends the real use regularly, until the receiver is dropped.
pub(super) async fn keep_measuring(client: Client, updates: mpsc::Sender<Update>) {
    let mut meter = Meter::default();
    while updates
        .send(measure(&client, &mut meter).await)
        .await
        .is_ok()
    {
        tokio::time::sleep(super::QUESTION).await;
    }
}

/// Fetches the Raft status, and the reasons why the tasks of these services wait.
pub(super) async fn ask(client: Client, services: Vec<String>) -> Update {
    let answer = async {
        let raft = client.raft_status().await?;
        let mut waiting = BTreeMap::new();
        for id in services {
            match waits::of_service(&client, &id).await {
                Ok(waits) => waiting.extend(waits::by_task(&waits.tasks, Timestamp::now())),
                // The service may have been removed meanwhile.
                Err(crate::Error::Client(error)) if !error.is_transient() => {}
                Err(error) => return Err(error),
            }
        }
        let waits = waiting;
        Ok::<_, crate::Error>(Update::Managers { raft, waits })
    };
    match timeout(TIMEOUT, answer).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => Update::Problem(error.to_string()),
        Err(_) => Update::Problem("the managers do not answer".to_owned()),
    }
}
