//! Reads the cluster for `top`, and follows its changes.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use skep_client::{Changes, Client, Error};
use skep_proto::{
    skep::GetRaftStatusResponse,
    v1::{
        ListNodesRequest, ListServicesRequest, ListTasksRequest, Node, Service, Task, WatchMessage,
    },
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::commands::waits;

/// The kinds of objects that are shown.
const KINDS: [&str; 3] = ["node", "service", "task"];

/// The timeout for calls to the managers. They do not answer while the cluster has no leader.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before everything is read again after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An update of the cluster state.
#[derive(Debug)]
pub(super) enum Update {
    /// All objects.
    Objects {
        nodes: Vec<Node>,
        services: Vec<Service>,
        tasks: Vec<Task>,
    },
    /// Changed objects.
    Changes(WatchMessage),
    /// The state that must be polled, because the Watch API does not report it.
    Managers {
        raft: Option<GetRaftStatusResponse>,
        /// The reasons why tasks wait, by task ID.
        waits: BTreeMap<String, String>,
    },
    /// An error that prevents updates.
    Problem(String),
}

/// Reads all objects.
pub(super) async fn load(client: &Client) -> Result<Update, Error> {
    let mut control = client.control();
    let nodes = control.list_nodes(ListNodesRequest::default()).await?;
    let services = control.list_services(ListServicesRequest::default());
    let services = services.await?.into_inner().services;
    let tasks = control.list_tasks(ListTasksRequest::default()).await?;
    Ok(Update::Objects {
        nodes: nodes.into_inner().nodes,
        services,
        tasks: tasks.into_inner().tasks,
    })
}

/// Sends all objects, and then their changes, until the receiver is dropped.
pub(super) async fn follow(client: Client, updates: mpsc::Sender<Update>) {
    loop {
        let Err(error) = follow_once(&client, &updates).await else {
            return;
        };
        if updates
            .send(Update::Problem(error.to_string()))
            .await
            .is_err()
        {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Sends all objects and then their changes, until the watch fails.
async fn follow_once(client: &Client, updates: &mpsc::Sender<Update>) -> Result<(), Error> {
    let mut changes = Changes::new(client, &KINDS, None);
    // The watch starts before the objects are read, so that no change is missed. Changes that the objects contain
    // already are harmless.
    changes.next().await?;
    let mut update = load(client).await?;
    while updates.send(update).await.is_ok() {
        update = Update::Changes(changes.next().await?);
    }
    Ok(())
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
