//! Keeps a copy of the nodes, services and tasks of a cluster up to date.

use std::time::Duration;

use skep_model::machine::Pairs;
use skep_proto::v1::{
    ListNodesRequest, ListServicesRequest, ListTasksRequest, Node, Service, Task, WatchActionKind,
    WatchMessage, object::Object,
};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{Changes, Client, Error};

/// The time limit for reading all objects. There is no answer while the cluster has no leader.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The pause before everything is read again after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// All nodes, services and tasks.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The services.
    pub services: Vec<Service>,
    /// The tasks, also those that have ended.
    pub tasks: Vec<Task>,
}

impl Objects {
    /// Reads the objects.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn read(client: &Client) -> Result<Self, Error> {
        let mut control = client.control();
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let services = control
            .list_services(ListServicesRequest::default())
            .await?;
        let tasks = control.list_tasks(ListTasksRequest::default()).await?;
        Ok(Self {
            nodes: nodes.into_inner().nodes,
            services: services.into_inner().services,
            tasks: tasks.into_inner().tasks,
        })
    }

    /// Replaces the nodes with their [machines](crate::machines), also in the tasks. Returns the pairs among them.
    pub fn merge_machines(&mut self) -> Pairs {
        let pairs = Pairs::among(&self.nodes);
        self.nodes = pairs.merge(std::mem::take(&mut self.nodes));
        self.tasks
            .iter_mut()
            .for_each(|it| pairs.rename(&mut it.node_id));
        pairs
    }
}

/// One step of a [`Mirror`].
#[derive(Debug)]
pub enum Mirrored {
    /// These objects replace the copy.
    All(Objects),
    /// These changes apply to it. It may contain some of them already.
    Changes(WatchMessage),
}

/// The source of a copy of the cluster.
#[derive(Debug)]
pub struct Mirror {
    client: Client,
    changes: Option<Changes>,
    has_failed: bool,
    pairs: Pairs,
}

impl Mirror {
    /// Creates a mirror. It begins with all objects.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            changes: None,
            has_failed: false,
            pairs: Pairs::default(),
        }
    }

    /// Waits for the next step. If the future is dropped, the mirror begins again with all objects.
    ///
    /// # Errors
    /// The reason why the copy is out of date. The next call pauses, and reads all objects again.
    pub async fn next(&mut self) -> Result<Mirrored, Error> {
        if std::mem::replace(&mut self.has_failed, true) {
            sleep(RETRY_PAUSE).await;
        }
        let (next, changes) = match self.changes.take() {
            Some(mut changes) => (Mirrored::Changes(changes.next().await?), changes),
            None => {
                // The watch starts before the objects are read, so that no change is missed.
                let kinds = ["node", "service", "task"];
                let mut changes = Changes::new(&self.client, &kinds, None).without_old_objects();
                changes.start().await?;
                let objects = timeout(TIMEOUT, Objects::read(&self.client)).await;
                let objects =
                    objects.map_err(|_| Status::unavailable("the cluster has no leader"))??;
                (Mirrored::All(objects), changes)
            }
        };
        (self.changes, self.has_failed) = (Some(changes), false);
        Ok(next)
    }

    /// Like [`Self::next`], with one node for each [machine](crate::machines). If a pair forms or ends, all objects
    /// come again.
    pub async fn next_of_machines(&mut self) -> Result<Mirrored, Error> {
        loop {
            let mut step = self.next().await?;
            match &mut step {
                Mirrored::All(objects) => self.pairs = objects.merge_machines(),
                Mirrored::Changes(message) => self.merge(message),
            }
            if self.changes.is_some() {
                return Ok(step);
            }
        }
    }

    fn merge(&mut self, message: &mut WatchMessage) {
        for event in &mut message.events {
            let is_removed = event.action() == WatchActionKind::WatchActionRemove;
            match event.object.as_mut().and_then(|it| it.object.as_mut()) {
                Some(Object::Task(task)) => self.pairs.rename(&mut task.node_id),
                Some(Object::Node(node)) => {
                    if !self.pairs.update(node, is_removed) {
                        self.changes = None;
                    } else if let Some(pair) = self.pairs.of(&node.id) {
                        *node = pair.merged();
                    }
                }
                _ => {}
            }
        }
    }
}
