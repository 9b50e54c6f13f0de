//! The service `Reachability`. The leader checks each domain and each published port, regularly and on request.
//!
//! `targets` reads the addresses from the store. `visit` requests a page through the proxy. If that does not show a
//! working application, the nodes inspect its tasks, and `verdict` names the cause. `history` tells an outage from a
//! start. Only `visit` and this file do I/O.
//!
//! # Rules
//! - A check connects only to the cluster's own nodes, and has no credentials.
//! - The check of a published port opens no connection. Servers such as sshd ban clients that only connect.
//! - The results stay in memory. The store has only the ports on which a task has ever listened.

mod failure;
mod history;
mod listened;
mod loaded;
mod targets;
#[cfg(test)]
mod tests;
mod verdict;
mod visit;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use prost::Message as _;
use skep_model::reachability::TIMEOUT;
use skep_proto::skep::node_call::Call;
use skep_proto_internal::reachability::{
    AddressCheck, ListChecksRequest, ListChecksResponse, reachability_server::Reachability,
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Request, Response, Status, async_trait};
use tracing::debug;

use self::{
    history::History,
    loaded::Loaded,
    targets::{Replica, Target, Targets},
    verdict::Inspected,
    visit::Visitor,
};
use crate::{
    blocking::compute,
    commit::commit_if_needed,
    node_commands::{CommandBroker, Term},
    time,
};

const TICK: Duration = Duration::from_secs(5);
/// The number of addresses that are checked at a time.
const PARALLEL: usize = 16;
/// The number of open inspections. A node has room for 64 calls, and a task that hangs keeps one open.
const MAX_INSPECTIONS: usize = 24;

/// The state of a term.
struct Checks {
    history: History,
    loaded: Loaded,
    /// The addresses, and the index of the store that they are from.
    targets: Option<(u64, Arc<Targets>)>,
    inspections: Arc<Semaphore>,
}

impl Default for Checks {
    fn default() -> Self {
        Self {
            history: History::default(),
            loaded: Loaded::default(),
            targets: None,
            inspections: Arc::new(Semaphore::new(MAX_INSPECTIONS)),
        }
    }
}

fn with<T>(term: &Term, access: impl FnOnce(&mut Checks) -> T) -> T {
    access(term.state.lock().part::<Checks>())
}

/// Returns the present addresses, and forgets the results of all others.
async fn current(term: &Term) -> Arc<Targets> {
    let snapshot = term.store.snapshot();
    let index = snapshot.index();
    if let Some((_, targets)) =
        with(term, |checks| checks.targets.clone()).filter(|(read, _)| *read == index)
    {
        return targets;
    }
    let targets = Arc::new(compute(move || Targets::of(&snapshot)).await);
    with(term, |checks| {
        if checks
            .targets
            .as_ref()
            .is_none_or(|(read, _)| *read < index)
        {
            checks.history.keep(&targets.all);
            checks.targets = Some((index, targets.clone()));
        }
    });
    targets
}

/// Runs until the term ends.
pub(crate) async fn keep_checking(broker: CommandBroker) {
    let Ok(term) = broker.term() else { return };
    // An address that hangs delays only its own round.
    let mut rounds = JoinSet::new();
    while term.run(sleep(TICK)).await.is_ok() {
        while rounds.try_join_next().is_some() {}
        let targets = current(&term).await;
        let due = with(&term, |checks| {
            checks.history.take_due(&targets.all, time::now())
        });
        if !due.is_empty() {
            rounds.spawn(check_all(term.clone(), targets, due));
        }
        let ports = with(&term, |checks| checks.history.listened_ports());
        if let Err(status) =
            commit_if_needed(&term.store, |snapshot| Ok(listened::plan(snapshot, &ports))).await
        {
            debug!(
                error = status.message(),
                "cannot record the ports on which tasks listen"
            );
        }
    }
}

/// Returns the time for which the proxy has had outdated routes, if this round has gone through such routes.
async fn check_all(
    term: Arc<Term>,
    targets: Arc<Targets>,
    chosen: Vec<Arc<Target>>,
) -> Option<Duration> {
    let routed = chosen.iter().find_map(|target| target.routed());
    let visitor = match routed {
        Some(request) => Visitor::connect(&targets.entrances, &request.host).await,
        None => Visitor::Absent,
    };
    let outdated = with(&term, |checks| {
        if routed.is_some() {
            checks
                .loaded
                .record(visitor.labels(), &targets.labels, time::now());
        }
        checks.loaded.outdated_for()
    });
    let (term, visitor) = (&term, &visitor);
    let checks = stream::iter(chosen).for_each_concurrent(PARALLEL, |target| async move {
        let start = time::now();
        let visit = async {
            match target.routed() {
                Some(request) => visitor.visit(request).await,
                None => None,
            }
        };
        // After a failure, the tasks are inspected in any case. The proxy may choose one that works.
        let (visit, inspections) = if with(term, |checks| checks.history.has_failed(&target)) {
            tokio::join!(visit, inspect_all(term, &target))
        } else {
            match visit.await {
                Some(visit) if verdict::is_conclusive(&target, &visit) => (Some(visit), Vec::new()),
                visit => (visit, inspect_all(term, &target).await),
            }
        };
        let verdict = verdict::judge(&target, visit.as_ref(), &inspections);
        with(term, |checks| {
            checks.history.record(&target, verdict, start)
        });
    });
    checks.await;
    outdated
}

/// Leaves out the tasks whose nodes do not answer.
async fn inspect_all(term: &Arc<Term>, target: &Target) -> Vec<Inspected> {
    let permits = with(term, |checks| checks.inspections.clone());
    let inspect = async |replica: &Replica| {
        let call = Call::InspectTask(target.inspection(replica)?.encode_to_vec().into());
        let _permit = permits.acquire().await;
        let found = timeout(TIMEOUT + TICK, term.ask(&replica.node_id, call)).await;
        Some(Inspected {
            task: format!("{} on {}", replica.name, replica.node),
            found: found.ok()?.ok()?,
        })
    };
    let found = join_all(target.replicas.iter().map(inspect)).await;
    found.into_iter().flatten().collect()
}

#[async_trait]
impl Reachability for CommandBroker {
    async fn list_checks(
        &self,
        request: Request<ListChecksRequest>,
    ) -> Result<Response<ListChecksResponse>, Status> {
        let (term, request) = (self.term()?, request.into_inner());
        let (targets, ids) = (
            current(&term).await,
            BTreeSet::from_iter(&request.service_ids),
        );
        let chosen = targets.all.iter().filter(|target| {
            !target.replicas.is_empty() && (ids.is_empty() || ids.contains(&target.service_id))
        });
        let chosen = Vec::from_iter(chosen.cloned());
        let outdated = if request.is_fresh {
            term.run(check_all(term.clone(), targets, chosen.clone()))
                .await?
        } else {
            with(&term, |checks| checks.loaded.outdated_for())
        };
        let checks = with(&term, |checks| {
            let results = chosen.iter().filter_map(|target| {
                Some(AddressCheck {
                    outdated_seconds: target.routed().and(outdated).map(|time| time.as_secs()),
                    ..checks.history.describe(target, time::now())?
                })
            });
            results.collect()
        });
        Ok(Response::new(ListChecksResponse { checks }))
    }
}
