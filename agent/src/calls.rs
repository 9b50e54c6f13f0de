//! Answers the calls of the leader. All open calls are cancelled when the node leaves its manager.

use std::{collections::HashMap, future::pending, sync::Arc};

use bytes::Bytes;
use prost::Message;
use skep_model::{service::container, task::short_name, volume};
use skep_proto::{
    skep::{ListenCallsRequest, NodeCall, RunningTask, node_call::Call},
    v1::{Task, TaskState},
};
use skep_proto_internal::{
    image_cache::RemoveUnusedImagesResponse,
    reply::{NodeCallsClient, Reply},
};
use tokio::task::{AbortHandle, JoinSet};
use tonic::{Code, Status, transport::Channel};

use crate::{
    access,
    adoption::Adoptions,
    cluster_images,
    error::Error,
    executor::{Executor, Failure},
    inspection,
    kept_logs::Readers,
    preflight,
    usage::Meter,
    volumes::session::VolumeCalls,
    worker,
};

const CALL: &str = "calls";
/// The largest number of open calls. It bounds what a faulty manager can use.
const MAX_CALLS: usize = 64;

/// The largest number of tasks in an answer. More would not fit into a message.
const MAX_TASKS: usize = 10_000;

/// The parts of the agent that calls use.
pub(crate) struct Callee {
    pub executor: Arc<dyn Executor>,
    pub worker: worker::Handle,
    pub meter: Meter,
    /// The connection for streams into tasks.
    pub data: Channel,
    /// `None` if the executor has no volumes.
    pub volumes: Option<VolumeCalls>,
    pub adoptions: Option<Adoptions>,
    pub readers: Readers,
}

/// Serves calls until their stream ends.
pub(crate) async fn serve(channel: Channel, callee: Callee) -> Error {
    let callee = Arc::new(callee);
    let client = NodeCallsClient::new(channel);
    let mut stream = match client.clone().listen_calls(ListenCallsRequest {}).await {
        Ok(response) => response.into_inner(),
        // The manager is a Docker engine, or has an older version.
        Err(status) if status.code() == Code::Unimplemented => return pending().await,
        Err(status) => return Error::call(CALL)(status),
    };
    let (mut running, mut by_id) = (JoinSet::new(), HashMap::<String, AbortHandle>::new());
    loop {
        tokio::select! {
            message = stream.message(), if running.len() < MAX_CALLS => match message {
                Ok(Some(NodeCall { call: Some(Call::Cancel(id)), .. })) => _ = by_id.remove(&id).map(|it| it.abort()),
                Ok(Some(call)) => {
                    by_id.insert(call.id.clone(), running.spawn(answer(client.clone(), Arc::clone(&callee), call)));
                }
                Ok(None) => return Error::Ended { call: CALL },
                Err(status) => return Error::call(CALL)(status),
            },
            Some(ended) = running.join_next() => match ended {
                // The leader waits for an answer until this stream ends.
                Ok(Err(status)) => return Error::call(CALL)(status),
                Err(error) if error.is_panic() => return Error::Broken(error.to_string()),
                _ => by_id.retain(|_, it| !it.is_finished()),
            },
        }
    }
}

async fn answer(
    mut client: NodeCallsClient<Channel>,
    callee: Arc<Callee>,
    call: NodeCall,
) -> Result<(), Status> {
    let mut reply = Reply::default();
    if let Err(status) = callee.execute(call.call, &mut reply).await {
        (reply.answer.code, reply.answer.error) =
            (status.code().into(), status.message().to_owned());
    }
    reply.answer.id = call.id;
    client.answer_call(reply).await.map(drop)
}

fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    M::decode(encoded).map_err(|error| Status::invalid_argument(error.to_string()))
}

impl Callee {
    async fn execute(&self, call: Option<Call>, reply: &mut Reply) -> Result<(), Status> {
        let no_volumes = || {
            Status::failed_precondition(
                "the node's executor has no volumes; use a node with the oci or docker executor",
            )
        };
        let answer = &mut reply.answer;
        let (blobs, data) = (
            cluster_images::blobs(&self.meter.state_dir),
            self.data.clone(),
        );
        let cache = self.executor.image_cache(&self.meter.state_dir);
        let failed = |failure: Failure| Status::failed_precondition(failure.to_string());
        match call {
            Some(Call::FindBlobs(call)) => {
                answer.blobs = cluster_images::find(blobs, call).await?;
                answer.takes_zstd = true;
            }
            Some(Call::SendBlob(call)) => cluster_images::send(blobs, data, call).await?,
            Some(Call::StoreBlob(call)) => cluster_images::store(blobs, data, call).await?,
            Some(Call::DescribeImage(request)) => {
                let stored = cluster_images::describe(blobs, &request.reference).await?;
                answer.image = Some(match (stored, cache) {
                    (None, Some(cache)) => cache
                        .describe(request)
                        .await
                        .map_err(|failure| Status::not_found(failure.to_string()))?,
                    (stored, _) => stored.unwrap_or_default(),
                });
            }
            Some(Call::ExportImage(encoded)) => {
                if let Some(cache) = cache {
                    let copy = cache
                        .export(&self.meter.state_dir, decode(encoded)?)
                        .await
                        .map_err(failed)?;
                    reply.reports.result = copy.encode_to_vec().into();
                }
            }
            Some(Call::SweepImages(encoded)) => {
                if let Some(cache) = cache {
                    let removed = cache.sweep(decode(encoded)?).await.map_err(failed)?;
                    let response = RemoveUnusedImagesResponse {
                        removed,
                        ..Default::default()
                    };
                    reply.reports.result = response.encode_to_vec().into();
                }
            }
            Some(Call::ListRunningTasks(_)) => answer.tasks = self.running_tasks().await,
            Some(Call::ReadUsage(request)) => {
                answer.usage = Some(self.meter.measure(request.service_ids).await)
            }
            Some(Call::ReadUsageHistory(request)) => {
                answer.samples = self.meter.history.read(&request)
            }
            Some(Call::ReadLogs(call)) => {
                answer.lines = Box::pin(self.readers.answer(
                    &self.worker,
                    &*self.executor,
                    &self.meter.state_dir,
                    call,
                ))
                .await?
            }
            Some(Call::Access(call)) => access::open(&self.worker, data, call).await?,
            Some(Call::ListBlobs(_)) => answer.blobs = cluster_images::list(blobs).await?,
            Some(Call::CheckTask(encoded)) => {
                let executor = Arc::clone(&self.executor);
                let checked =
                    preflight::check(executor, &self.meter.state_dir, decode(encoded)?).await?;
                reply.reports.result = checked.encode_to_vec().into();
            }
            Some(Call::InspectTask(encoded)) => {
                let found = inspection::inspect(&self.worker, decode(encoded)?).await?;
                reply.reports.result = found.encode_to_vec().into();
            }
            // Without volumes, the node has no projects either.
            Some(Call::AdoptionStep(encoded)) => {
                if let Some(adoptions) = &self.adoptions {
                    let result =
                        Box::pin(adoptions.answer(&*self.executor, decode(encoded)?)).await?;
                    reply.reports.result = result.encode_to_vec().into();
                }
            }
            Some(Call::ListVolumes(_) | Call::InspectVolumes(_)) if self.volumes.is_none() => {}
            Some(call) => {
                Box::pin(
                    self.volumes
                        .as_ref()
                        .ok_or_else(no_volumes)?
                        .answer(call, reply),
                )
                .await?
            }
            None => {
                return Err(Status::unimplemented(
                    "this version of swarmd does not support the call; upgrade the node",
                ));
            }
        }
        Ok(())
    }

    async fn running_tasks(&self) -> Vec<RunningTask> {
        let found = self.worker.find(|_| true).await.into_iter();
        let tasks = found
            .filter(|it| *it.state.borrow() <= TaskState::Running)
            .map(|it| it.context.task);
        let describe = |task: Arc<Task>| RunningTask {
            id: task.id.clone(),
            name: short_name(&task),
            service_id: task.service_id.clone(),
            image: container(task.spec())
                .map(|it| it.image.clone())
                .unwrap_or_default(),
            volumes: volume::of_task(&task, None)
                .into_iter()
                .filter(|mounted| mounted.sharing != volume::Sharing::Neighbour)
                .map(|it| it.name)
                .collect(),
        };
        tasks.take(MAX_TASKS).map(describe).collect()
    }
}
