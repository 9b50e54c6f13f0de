//! The containers of this node for its own Docker API. They are reached without a manager.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, future::ready, stream::BoxStream};
use skep_access::Stream;
use skep_images::Store;
use skep_model::{node_container::NodeContainer, service, task::name, template};
use skep_proto::{
    skep::{ExecRequest, UsageCounters, access_request::Purpose},
    v1::{LogMessage, LogSubscriptionOptions, TaskState},
};
use tonic::Status;

use crate::{
    access,
    executor::{container::labels, entrance::NOT_RUNNING, oci},
    logs::Source,
    reporter::Reporter,
    usage,
    worker::MatchingTask,
};

/// The containers that swarmd itself runs. Holding this does not keep the agent running.
#[derive(Clone)]
pub struct Containers {
    pub(crate) source: Source,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) node: Arc<template::Node>,
    /// The images of the node.
    pub images: Store,
}

impl std::fmt::Debug for Containers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Containers").finish_non_exhaustive()
    }
}

impl Containers {
    /// Returns all containers, also those that have ended and whose task the node still has.
    pub async fn list(&self) -> Vec<NodeContainer> {
        let mut containers = Vec::new();
        for found in self.source.worker.find(|it| !oci::is_process(it)).await {
            containers.extend(self.describe(found).await);
        }
        containers
    }

    async fn describe(&self, found: MatchingTask) -> Option<NodeContainer> {
        let status = self.reporter.status(&found.context.task.id)?;
        if status.state() < TaskState::Ready || status.state() == TaskState::Rejected {
            return None;
        }
        let mut task =
            Arc::unwrap_or_clone(template::expand_task(&found.context.task, &self.node).ok()?);
        let process = match found
            .entrance
            .filter(|_| status.state() <= TaskState::Running)
        {
            Some(entrance) => entrance.0.process().await.ok(),
            None => None,
        };
        task.status = Some(status);
        let state_dir = &found.context.state_dir;
        Some(NodeContainer {
            labels: labels(&task, service::container(task.spec())?, &name(&task))
                .into_iter()
                .collect(),
            bridge_address: process
                .as_ref()
                .and_then(|_| oci::bridge_address(state_dir, &task.id)),
            process: process.map(|it| (it.identity.pid, start_time(it.identity.start_time))),
            volumes_dir: oci::volumes_dir(state_dir),
            task,
        })
    }

    async fn find(&self, task_id: &str) -> Result<MatchingTask, Status> {
        let task_id = task_id.to_owned();
        let found = self
            .source
            .worker
            .find(move |it| it.id == task_id)
            .await
            .pop();
        found.ok_or_else(|| Status::not_found("the container was removed"))
    }

    /// Returns the log of a container.
    ///
    /// # Errors
    /// When the container is gone, or its log driver stores nothing.
    pub async fn logs(
        &self,
        task_id: &str,
        options: LogSubscriptionOptions,
    ) -> Result<BoxStream<'static, Result<LogMessage, Status>>, Status> {
        let lines = self.source.open(self.find(task_id).await?, options);
        let lines = lines.ok_or_else(|| {
            Status::unimplemented("configured logging driver does not support reading")
        })?;
        let messages = lines.filter_map(ready).map(|(_, attrs, line)| {
            let line = line.map_err(|failure| Status::internal(failure.to_string()))?;
            Ok(LogMessage {
                context: None,
                timestamp: Some(line.timestamp),
                stream: line.stream.into(),
                data: line.data,
                attrs,
            })
        });
        Ok(messages.boxed())
    }

    /// Returns the counters of a running container, and the number of its processes and threads.
    pub async fn usage(&self, task_id: &str) -> Option<(UsageCounters, u64)> {
        let found = self.find(task_id).await.ok()?;
        let process = found.entrance?.0.process().await.ok()?;
        let measured =
            tokio::task::spawn_blocking(move || usage::of_container(&found.context.task, &process));
        measured.await.ok()?
    }

    /// Starts a command in a container, and returns the client's end of its stream.
    ///
    /// # Errors
    /// When the container is gone.
    pub async fn exec(&self, task_id: &str, request: ExecRequest) -> Result<Stream, Status> {
        let found = self.find(task_id).await?;
        let entrance = found
            .entrance
            .ok_or_else(|| Status::failed_precondition(NOT_RUNNING))?;
        let (client, node) = Stream::pair();
        tokio::spawn(access::serve(
            node,
            entrance,
            found.context.dir,
            Some(Purpose::Exec(request)),
        ));
        Ok(client)
    }
}

/// Converts clock ticks since the boot to a time. The result can vary by a tick.
fn start_time(ticks: u64) -> SystemTime {
    let up = std::fs::read_to_string("/proc/uptime")
        .ok()
        .and_then(|it| it.split(' ').next()?.parse().ok());
    let up = Duration::from_secs_f64(up.unwrap_or(0.0));
    let boot = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .saturating_sub(up);
    SystemTime::UNIX_EPOCH + boot + Duration::from_nanos(usage::nanos(ticks))
}
