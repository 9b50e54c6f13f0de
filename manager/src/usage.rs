//! The services `Usage` and `UsageHistory`.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use skep_model::{features::HISTORY, machine::swarmd_id, usage};
use skep_orchestrator::machines::engine_of;
use skep_proto::{
    skep::{
        NodeUsage, ReadUsageHistoryRequest, ReadUsageHistoryResponse, ReadUsageRequest,
        ReadUsageResponse, node_call::Call, usage_history_server::UsageHistory,
        usage_server::Usage,
    },
    v1::{Node, TaskState, node_status::State},
};
use skep_store::Task;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, async_trait};

use crate::node_commands::{CommandBroker, Term};

/// The time in which all nodes must answer. A reading that comes later is useless.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of nodes that are asked at a time.
const PARALLEL: usize = 256;
/// The number of services whose history is added up, and the number of samples that count from one node.
const MAX_SERVICES: usize = 1000;
const MAX_SAMPLES: usize = 120;

/// Asks a node for its counters.
async fn ask(
    term: &Arc<Term>,
    node_id: &str,
    wanted: &ReadUsageRequest,
) -> Result<NodeUsage, Status> {
    let answer = term.call(node_id, Call::ReadUsage(wanted.clone())).await?;
    let (mut usage, snapshot) = (answer.usage.unwrap_or_default(), term.store.snapshot());
    let engine = snapshot
        .get::<Node>(node_id)
        .and_then(|it| engine_of(&snapshot, it));
    usage.node_id = engine.map_or(node_id, |it| &it.id).to_owned();
    // A node only speaks for its own tasks.
    usage.tasks.retain_mut(|it| {
        let task = snapshot.get::<Task>(&it.task_id);
        task.is_some_and(|task| {
            (it.name, it.service_id) = (task.names().short(), task.service_id.clone());
            task.node_id == node_id
                && (wanted.service_ids.is_empty() || wanted.service_ids.contains(&task.service_id))
        })
    });
    Ok(usage)
}

#[async_trait]
impl Usage for CommandBroker {
    async fn read_usage(
        &self,
        request: Request<ReadUsageRequest>,
    ) -> Result<Response<ReadUsageResponse>, Status> {
        let (term, wanted) = (self.term()?, request.into_inner());
        let snapshot = term.store.snapshot();
        let services: BTreeSet<&String> = wanted.service_ids.iter().collect();
        let hosts: Option<BTreeSet<&String>> = (!services.is_empty()).then(|| {
            let states = TaskState::Starting..=TaskState::Running;
            let tasks = snapshot
                .all::<Task>()
                .filter(|it| services.contains(&it.service_id));
            let tasks = tasks.filter(|it| states.contains(&it.status().state()));
            tasks.map(|it| &it.node_id).collect()
        });
        let ids: Vec<String> = snapshot
            .all::<Node>()
            .filter(|it| it.status().state() == State::Ready)
            .filter(|it| hosts.as_ref().is_none_or(|hosts| hosts.contains(&it.id)))
            .map(|it| it.id.clone())
            .collect();
        let (term, wanted, deadline) = (&term, &wanted, Instant::now() + TIMEOUT);
        let answers = stream::iter(ids).map(|id| async move {
            let answer = timeout_at(deadline, ask(term, &id, wanted)).await;
            (id, answer)
        });
        let mut answers = answers.buffer_unordered(PARALLEL);
        let mut response = ReadUsageResponse::default();
        while let Some((id, answer)) = answers.next().await {
            let reason = match answer {
                Ok(Ok(usage)) => {
                    response.nodes.push(usage);
                    continue;
                }
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => format!("the node has not answered within {TIMEOUT:?}"),
            };
            response.silent_nodes.insert(id, reason);
        }
        Ok(Response::new(response))
    }
}

#[async_trait]
impl UsageHistory for CommandBroker {
    /// Any node may have had tasks of a service. The share of one that does not answer is missing.
    async fn read_usage_history(
        &self,
        request: Request<ReadUsageHistoryRequest>,
    ) -> Result<Response<ReadUsageHistoryResponse>, Status> {
        let (term, wanted) = (self.term()?, request.into_inner());
        if wanted.node_id.is_empty() == wanted.service_ids.is_empty()
            || wanted.service_ids.len() > MAX_SERVICES
        {
            return Err(Status::invalid_argument(format!(
                "name either a node or up to {MAX_SERVICES} services"
            )));
        }
        let ids: Vec<String> = if wanted.node_id.is_empty() {
            let snapshot = term.store.snapshot();
            let nodes = snapshot.all::<Node>().filter(|node| HISTORY.is_on(node));
            nodes.map(|node| node.id.clone()).collect()
        } else {
            let node = term.node(&wanted.node_id)?;
            vec![swarmd_id(&node).unwrap_or(&node.id).to_owned()]
        };
        let (term, wanted, deadline) = (&term, &wanted, Instant::now() + TIMEOUT);
        let answers = stream::iter(ids).map(|id| async move {
            timeout_at(
                deadline,
                term.call(&id, Call::ReadUsageHistory(wanted.clone())),
            )
            .await
        });
        let (mut answers, mut samples) = (answers.buffer_unordered(PARALLEL), Vec::new());
        while let Some(answer) = answers.next().await {
            if let Ok(Ok(answer)) = answer {
                samples = usage::sum(
                    samples
                        .iter()
                        .chain(answer.samples.iter().take(MAX_SAMPLES)),
                );
            }
        }
        Ok(Response::new(ReadUsageHistoryResponse { samples }))
    }
}
