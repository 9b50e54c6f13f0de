//! The services `Usage` and `UsageHistory`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use skep_model::{features::HISTORY, machine::swarmd_id, usage};
use skep_orchestrator::machines::engine_of;
use skep_proto::{
    skep::{
        NodeUsage, ReadUsageHistoryRequest, ReadUsageHistoryResponse, ReadUsageRequest,
        ReadUsageResponse, UsageSample, node_call::Call, usage_history_server::UsageHistory,
        usage_server::Usage,
    },
    v1::{Node, TaskState, node_status::State},
};
use skep_store::{By, Task};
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
    /// Any node may have had tasks of a service. A time whose sum would be too small has no sample.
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
            let call = term.call(&id, Call::ReadUsageHistory(wanted.clone()));
            let answer = timeout_at(deadline, call).await.ok().and_then(Result::ok);
            (id, answer.unwrap_or_default().samples)
        });
        let (mut answers, mut samples) = (answers.buffer_unordered(PARALLEL), Vec::new());
        let mut starts = BTreeMap::new();
        while let Some((id, own)) = answers.next().await {
            starts.insert(id, own.first().map_or(i64::MAX, |first| first.at));
            samples = usage::sum(samples.iter().chain(own.iter().take(MAX_SAMPLES)));
        }
        let snapshot = term.store.snapshot();
        let tasks = wanted
            .service_ids
            .iter()
            .flat_map(|id| snapshot.find::<Task>(By::service(id)));
        let samples = whole(samples, tasks.map(|task| &**task), &starts);
        Ok(Response::new(ReadUsageHistoryResponse { samples }))
    }
}

/// Returns the sums with some use that lack no task. `starts` has the first time that each node remembers.
fn whole<'a>(
    mut sums: Vec<UsageSample>,
    tasks: impl Iterator<Item = &'a Task>,
    starts: &BTreeMap<String, i64>,
) -> Vec<UsageSample> {
    sums.retain(|sum| sum.memory > 0 || sum.cpus > 0.0);
    for task in tasks {
        let [created, updated] = [task.meta().created_at, task.meta().updated_at]
            .map(|time| time.unwrap_or_default().seconds);
        let is_over = task.desired_state() > TaskState::Complete
            || task.status().state() > TaskState::Running;
        let end = if is_over { updated } else { i64::MAX };
        if let Some(&start) = starts.get(&task.node_id) {
            sums.retain(|sum| !(created..end.min(start)).contains(&sum.at));
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use skep_proto::Timestamp;

    use super::*;

    #[test]
    fn a_sum_is_left_out_if_a_node_has_forgotten_its_share() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let sums = Vec::from_iter((0..6).map(|at| UsageSample {
            at,
            memory: at.unsigned_abs(),
            ..Default::default()
        }));
        for (start, desired, expected) in [
            (0, TaskState::Running, &[1, 2, 3, 4, 5][..]),
            (5, TaskState::Running, &[1, 5]),
            (i64::MAX, TaskState::Running, &[1]),
            (i64::MAX, TaskState::Shutdown, &[1, 4, 5]),
        ] {
            let mut task = Task {
                node_id: "n".into(),
                desired_state: desired.into(),
                ..Default::default()
            };
            (task.meta_mut().created_at, task.meta_mut().updated_at) = (at(2), at(4));
            let left = whole(
                sums.clone(),
                [&task].into_iter(),
                &[("n".into(), start)].into(),
            );
            assert_eq!(Vec::from_iter(left.iter().map(|sum| sum.at)), expected);
        }
    }
}
