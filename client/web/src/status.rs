//! Polls the state that watches do not report: the status of the managers, and the reasons why tasks wait.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;
use skep_client::{
    Client,
    reachability::{self, State},
};
use skep_proto::skep::{ExplainServiceRequest, Wait, explain_client::ExplainClient};
use tokio::time::timeout;

use crate::view::{seconds, short};

/// The timeout for one request. There is no answer while the cluster has no leader.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of waiting tasks of a service that are shown.
const MAX_TASKS: usize = 50;

/// The managers of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Managers {
    /// The node ID of the leader, or an empty string if there is no leader.
    pub leader: String,
    pub term: u64,
    pub members: Vec<Member>,
    /// The number of voters. The next two fields are the number of reachable voters and the size of the quorum.
    pub voters: u32,
    pub reachable: u32,
    pub needed: u32,
}

/// A manager.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Member {
    pub node: String,
    pub address: String,
    /// `None` if the reachability is unknown.
    pub reachable: Option<bool>,
    pub learner: bool,
}

/// The reasons why a service is waiting.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Waits {
    pub update: Vec<Reason>,
    pub tasks: Vec<TaskWait>,
    /// The number of waiting tasks that are not in the list.
    pub more: usize,
}

/// A reason to wait.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Reason {
    pub reason: String,
    /// When the wait ends, in Unix seconds, or 0 if that is not known.
    pub until: i64,
}

/// A task that waits.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TaskWait {
    pub task: String,
    pub name: String,
    #[serde(flatten)]
    pub reason: Reason,
}

/// Asks the local manager about the others. Returns `None` if it does not answer.
pub async fn managers(client: &Client) -> Option<Managers> {
    let status = timeout(TIMEOUT, client.raft_status()).await.ok()?.ok()??;
    let quorum = status.quorum.unwrap_or_default();
    let members = status.members.iter();
    let leader = members
        .clone()
        .find(|member| member.raft_id == status.leader_raft_id);
    Some(Managers {
        leader: leader.map_or_else(String::new, |leader| leader.node_id.clone()),
        term: status.term,
        members: members
            .map(|member| Member {
                node: member.node_id.clone(),
                address: member.addr.clone(),
                reachable: member.reachable,
                learner: member.learner,
            })
            .collect(),
        voters: quorum.voters,
        reachable: quorum.reachable,
        needed: quorum.needed,
    })
}

/// Asks what these services wait for. Services without an answer are left out.
pub async fn waits(client: &Client, services: Vec<String>) -> BTreeMap<String, Waits> {
    let explain = ExplainClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let mut waits = BTreeMap::new();
    for service_id in services {
        let request = ExplainServiceRequest {
            service_id: service_id.clone(),
        };
        let mut explain = explain.clone();
        let Ok(Ok(answer)) = timeout(TIMEOUT, explain.explain_service(request)).await else {
            // Without a leader, the requests for the other services would fail too.
            break;
        };
        let answer = answer.into_inner();
        let tasks = answer.tasks.iter().take(MAX_TASKS);
        let tasks = tasks.map(|task| TaskWait {
            task: task.task_id.clone(),
            name: task.task_name.clone(),
            reason: reason(task.wait.as_ref().unwrap_or(&Wait::default())),
        });
        let found = Waits {
            update: answer.update.iter().take(MAX_TASKS).map(reason).collect(),
            tasks: tasks.collect(),
            more: answer.tasks.len().saturating_sub(MAX_TASKS),
        };
        if found != Waits::default() {
            waits.insert(service_id, found);
        }
    }
    waits
}

/// The worst address of a service.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Failing {
    /// `starting`, `reduced` or `down`.
    state: &'static str,
    problem: String,
}

/// Returns the services with an address that fails, by ID. Returns `None` if the leader does not answer.
pub async fn failing(client: &Client) -> Option<BTreeMap<String, Failing>> {
    let mut checks = timeout(TIMEOUT, reachability::last(client, Vec::new()))
        .await
        .ok()?
        .ok()?;
    checks.sort_by_key(|check| (check.state(), !check.is_partial));
    let entries = checks.iter().filter_map(|check| {
        let state = match (check.state(), check.is_partial) {
            (State::Starting, false) => "starting",
            (State::Down, false) => "down",
            (State::Down, true) => "reduced",
            _ => return None,
        };
        Some((
            check.service_id.clone(),
            Failing {
                state,
                problem: short(&reachability::describe(check)),
            },
        ))
    });
    Some(entries.collect())
}

fn reason(wait: &Wait) -> Reason {
    Reason {
        reason: short(&wait.reason),
        until: seconds(wait.until.as_ref()),
    }
}
