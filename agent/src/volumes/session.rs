//! Gives the calls about volumes the pipes of a session, and the control groups of tasks.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use skep_proto::skep::{StandbyAnswer, node_call::Call, node_commands_client::NodeCommandsClient};
use skep_proto_internal::reply::Reply;
use skep_volumes::{
    Calls, Pause, Session, blocking,
    freezer::{Freezers, Group},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

use super::storage::Storage;
use crate::{commands::pipes, leases::Leases, worker};

/// Answers the calls about volumes, standbys and leases, for one session.
pub(crate) struct VolumeCalls {
    calls: Calls<Link>,
    link: Link,
    leases: Leases,
}

impl VolumeCalls {
    /// `data` is a connection for the content of volumes, so that it cannot delay heartbeats.
    pub fn new(storage: Storage, worker: worker::Handle, data: Channel) -> Self {
        let link = Link {
            client: NodeCommandsClient::new(data),
            worker,
            freezers: storage.freezers,
        };
        Self {
            calls: Calls::new(storage.volumes, storage.standbys, link.clone()),
            link,
            leases: storage.leases,
        }
    }

    pub async fn answer(&self, call: Call, reply: &mut Reply) -> Result<(), Status> {
        match call {
            Call::FenceTasks(call) => reply.answer.standby = Some(self.fence(call.task_ids).await?),
            call => self.calls.answer(call, reply).await?,
        }
        Ok(())
    }

    /// Gives a lease to those of the tasks that have a process. Fails if none has.
    async fn fence(&self, task_ids: Vec<String>) -> Result<StandbyAnswer, Status> {
        let (mut tasks, mut refusal) = (BTreeMap::new(), None);
        for id in task_ids {
            match self.link.group(&id).await {
                Ok(group) => _ = tasks.insert(id, group),
                Err(status) => refusal = Some(status),
            }
        }
        refusal.filter(|_| tasks.is_empty()).map_or(Ok(()), Err)?;
        Ok(StandbyAnswer {
            task_ids: self.leases.begin(tasks).await?,
            ..StandbyAnswer::default()
        })
    }
}

#[derive(Clone)]
struct Link {
    client: NodeCommandsClient<Channel>,
    worker: worker::Handle,
    freezers: Freezers,
}

impl Link {
    /// Returns the control group of a task that runs.
    async fn group(&self, task_id: &str) -> Result<Group, Status> {
        let id = task_id.to_owned();
        let task = self.worker.find(move |task| task.id == id).await.pop();
        let unfit = |why: String| {
            Status::failed_precondition(format!("the task {task_id} cannot be frozen: {why}"))
        };
        let entrance = task
            .and_then(|task| task.entrance)
            .ok_or_else(|| unfit("it has no container".to_owned()))?;
        let process = entrance.0.process().await.map_err(unfit)?;
        let container_id = process
            .container
            .as_ref()
            .ok_or_else(|| unfit("it has no container".to_owned()))?;
        let groups = process.open("cgroup").and_then(io::read_to_string);
        groups
            .and_then(|groups| Group::of(container_id, &groups))
            .map_err(|error| unfit(error.to_string()))
    }
}

impl Session for Link {
    type Pause = Writers;

    async fn upload<T: Send + 'static>(
        &self,
        transfer_id: String,
        write: impl FnOnce(&mut dyn Write) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        pipes::upload(self.client.clone(), transfer_id, None, |out| write(out)).await
    }

    async fn download<T: Send + 'static>(
        &self,
        transfer_id: String,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let cancel = CancellationToken::new();
        let _cancelled = cancel.clone().drop_guard();
        let (_, mut input) =
            pipes::download(self.client.clone(), transfer_id, cancel, Arc::default()).await?;
        let receive = move || {
            // The sender has succeeded only after its last chunk.
            let result = read(&mut input).and_then(|value| {
                io::copy(&mut input, &mut io::sink())?;
                Ok(value)
            });
            Ok(input.failure.map_or(result, Err))
        };
        blocking(receive).await?
    }

    async fn pause(&self, task_ids: Vec<String>) -> Result<Writers, Status> {
        let mut groups = BTreeMap::new();
        for id in task_ids {
            let group = self.group(&id).await?;
            groups.insert(id, group);
        }
        Ok(Writers {
            freezers: self.freezers.clone(),
            groups,
        })
    }
}

/// The tasks that a sync freezes.
struct Writers {
    freezers: Freezers,
    /// By task ID.
    groups: BTreeMap<String, Group>,
}

impl Pause for Writers {
    fn run(self, budget: Duration, read: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
        self.freezers.pause(&self.groups, budget, read)
    }
}
