//! The leader's work for standbys. Each group of volumes has a task for its rounds, its leases and its failover.

use std::{collections::HashMap, sync::Arc, time::Duration};

use skep_orchestrator::{
    reconciler::Plan,
    standbys::{self, Duty, Next, Pace, Protected, Purpose},
};
use skep_proto::skep::{FenceTasksCall, StandbyPoint, node_call::Call};
use skep_store::{Kind, Route, Snapshot, Task};
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tracing::warn;

use super::{
    calls, failover,
    round::Round,
    state::{Memory, Trouble},
    upkeep,
};
use crate::{
    commit::commit,
    node_commands::{CommandBroker, Term, pipes::MAX_PIPES},
    time,
};

/// The shortest time between two searches for groups, each of which reads all tasks.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// The pause before a step is repeated that has not reached its goal.
const RETRY: Duration = Duration::from_millis(500);
/// The time in which a node must start the wardens of tasks.
const PATIENCE: Duration = Duration::from_secs(10);
/// The number of regular rounds at a time. Each has two pipes.
const ROUNDS: usize = MAX_PIPES / 8;

/// Runs until the term ends.
pub(crate) async fn keep_standbys(broker: CommandBroker) {
    let Ok(term) = broker.term() else { return };
    let (all, latest) = watch::channel(Vec::new());
    let _ = term
        .run(async { tokio::join!(follow(&term, all), upkeep::run(&term, latest)) })
        .await;
}

/// Starts and ends the task of each group, and tells it of changes.
async fn follow(term: &Arc<Term>, all: watch::Sender<Vec<Protected>>) {
    let mut running =
        HashMap::<Vec<String>, (watch::Sender<Protected>, AbortOnDropHandle<()>)>::new();
    let slots = Arc::new(Semaphore::new(ROUNDS));
    // The wait for the leases of the last leader begins here.
    Memory::with(term, |_| ());
    loop {
        let (snapshot, mut changes) = term
            .store
            .watch([Kind::Node, Kind::Service, Kind::Task, Kind::Resource].map(Route::Kind));
        let found = standbys::protected(&snapshot);
        running.retain(|names, _| {
            found
                .iter()
                .any(|protected| protected.group.names == *names)
        });
        for protected in found.iter().cloned() {
            let start = || {
                let (sender, latest) = watch::channel(protected.clone());
                let (term, slots) = (term.clone(), Arc::clone(&slots));
                let work = async move {
                    _ = tokio::join!(sync(&term, latest.clone(), &slots), guard(&term, latest))
                };
                (sender, AbortOnDropHandle::new(tokio::spawn(work)))
            };
            let (sender, _) = running
                .entry(protected.group.names.clone())
                .or_insert_with(start);
            sender.send_replace(protected);
        }
        let ids = Vec::from_iter(
            standbys::all(&snapshot)
                .iter()
                .map(|standby| standby.id.clone()),
        );
        Memory::with(term, |memory| {
            memory.leases.prune(&snapshot);
            memory
                .troubles
                .retain(|names, _| running.contains_key(names));
            memory
                .standbys
                .retain(|id, remembered| ids.contains(id) || remembered.is_busy());
        });
        all.send_replace(found);
        drop(snapshot);
        tokio::join!(async move { drop(changes.next().await) }, sleep(DEBOUNCE));
    }
}

/// Stores one of the texts that users see, and logs it if it is new.
fn report(term: &Term, protected: &Protected, field: fn(&mut Trouble) -> &mut String, text: &str) {
    let names = &protected.group.names;
    let before = Memory::with(term, |memory| {
        std::mem::replace(
            field(memory.troubles.entry(names.clone()).or_default()),
            text.to_owned(),
        )
    });
    if !text.is_empty() && text != before {
        warn!(
            volumes = names.join(", "),
            problem = text,
            "a standby has a problem"
        );
    }
}

/// Commits the plan for a group as it is now.
async fn decide(
    term: &Term,
    protected: &Protected,
    plan: impl Fn(&Snapshot, &Protected) -> Result<Plan, String>,
) -> Result<(), Status> {
    let decide = |snapshot: &Snapshot| {
        let now = protected.refresh(snapshot);
        plan(
            snapshot,
            &now.ok_or("the service's volumes have changed while their standby was being updated")?,
        )
    };
    commit(&term.store, || true, decide).await
}

/// Runs the rounds of a group.
async fn sync(term: &Arc<Term>, mut latest: watch::Receiver<Protected>, slots: &Semaphore) {
    let (mut pace, now) = (Pace::default(), || {
        Memory::with(term, |memory| memory.now())
    });
    // The first task of a new group creates its volumes meanwhile.
    sleep(RETRY).await;
    loop {
        let protected = latest.borrow_and_update().clone();
        let (point, began) = (newest_point(term, &protected).await, now());
        let next = pace.next(
            &term.store.snapshot(),
            &protected,
            point.as_ref(),
            began,
            time::now(),
        );
        if let Next::Wait(pause) = next {
            if let Ok(Err(_)) = timeout(pause, latest.changed()).await {
                return;
            }
            continue;
        }
        let slot = slots.acquire().await;
        match Box::pin(attempt(term, &protected, next == Next::Replace)).await {
            Ok(false) => {}
            Ok(true) => {
                pace.succeeded(began, protected.protection.interval);
                report(term, &protected, |trouble| &mut trouble.error, "");
            }
            Err(status) => {
                pace.failed(now());
                report(
                    term,
                    &protected,
                    |trouble| &mut trouble.error,
                    status.message(),
                );
            }
        }
        drop(slot);
        sleep(RETRY).await;
    }
}

async fn newest_point(term: &Arc<Term>, protected: &Protected) -> Option<StandbyPoint> {
    let standby = protected.standby(&term.store.snapshot())?;
    if Memory::with(term, |memory| !memory.of(&standby.id).is_current) {
        // A round reports a node that does not answer.
        let _ = calls::points(term, &standby).await;
    }
    Memory::with(term, |memory| memory.point(&standby.id).cloned())
}

/// Gives a group a standby on a suitable node, or says why there is none.
pub(super) async fn place(term: &Term, protected: &Protected, is_lost: bool) -> Result<(), Status> {
    let arrange = |snapshot: &Snapshot, protected: &Protected| {
        protected.arrange(snapshot, is_lost, time::now(), |node| {
            term.session(&node.id).is_some()
        })
    };
    // A commit costs a round of Raft, even if it is empty.
    if !arrange(&term.store.snapshot(), protected)
        .map_err(Status::failed_precondition)?
        .writes
        .is_empty()
    {
        decide(term, protected, arrange).await?;
    }
    Ok(())
}

/// Chooses the standby, and runs a round. Returns `false` if it must be tried again soon.
async fn attempt(term: &Arc<Term>, protected: &Protected, is_lost: bool) -> Result<bool, Status> {
    // The volumes have just moved, and `protected` still names their old node.
    if protected.sources(&term.store.snapshot()).is_empty() {
        return Ok(false);
    }
    place(term, protected, is_lost).await?;
    let find = || protected.standby(&term.store.snapshot());
    let Some(first) = find() else {
        return Ok(false);
    };
    let turn = Memory::with(term, |memory| memory.try_turn(&first.id));
    // A failover may have discarded it just before.
    let (Some((_turn, yields)), Some(standby)) = (turn, find().filter(|now| now.id == first.id))
    else {
        return Ok(false);
    };
    let round = Round {
        standby: &standby,
        source: &protected.group.node_id,
        pause: protected.protection.pause,
        purpose: Purpose::Replicate,
        note: String::new(),
    };
    let point = yields.run_until_cancelled(Box::pin(round.run(term))).await;
    Ok(point.transpose()?.is_some())
}

/// Gives the tasks of a group their leases, and fails over when these have ended.
async fn guard(term: &Arc<Term>, mut latest: watch::Receiver<Protected>) {
    loop {
        let protected = latest.borrow_and_update().clone();
        let duty = protected.duty(&term.store.snapshot(), time::now());
        let is_idle = matches!(duty, Duty::Nothing | Duty::Impossible(_));
        let result = match duty {
            Duty::Nothing => Ok(()),
            Duty::Impossible(why) => Err(Status::failed_precondition(why)),
            Duty::Fence(task_ids) => {
                let is_leased = |id: &String| {
                    term.store
                        .snapshot()
                        .get::<Task>(id)
                        .is_none_or(|task| standbys::needs_lease(task))
                };
                let are_leased = task_ids.iter().all(is_leased);
                // The call fails if a task has just ended. That matters only if it has started without a lease.
                let fenced = fence(term, &protected, task_ids).await;
                if are_leased { Ok(()) } else { fenced }
            }
            Duty::FailOver(task_ids) => {
                Box::pin(failover::unaided(term, &protected, task_ids)).await
            }
            Duty::Revoke(task_ids) => {
                Box::pin(failover::from_faulty_disk(term, &protected, task_ids)).await
            }
        };
        let text = result.as_ref().err().map_or("", Status::message);
        report(term, &protected, |trouble| &mut trouble.no_failover, text);
        if !is_idle {
            sleep(RETRY).await;
        } else if latest.changed().await.is_err() {
            return;
        }
    }
}

async fn fence(
    term: &Arc<Term>,
    protected: &Protected,
    task_ids: Vec<String>,
) -> Result<(), Status> {
    let (term, protected) = (term.clone(), protected.clone());
    // The offer must last until its transaction has ended, even if the group does not.
    let fenced = tokio::spawn(async move {
        Memory::with(&term, |memory| memory.leases.offer(&task_ids));
        let offer = async {
            let call = Call::FenceTasks(FenceTasksCall {
                task_ids: task_ids.clone(),
            });
            let answer = timeout(PATIENCE, term.call(&protected.group.node_id, call)).await;
            let answer = answer.map_err(|_| {
                Status::deadline_exceeded(
                    "the node did not confirm the lease for automatic failover in time",
                )
            })??;
            let mut leased = answer.standby.unwrap_or_default().task_ids;
            leased.retain(|id| task_ids.contains(id));
            decide(&term, &protected, |snapshot, protected| {
                protected.record_leases(snapshot, &leased)
            })
            .await
        };
        let result = offer.await;
        Memory::with(&term, |memory| {
            memory.leases.end_offer(&task_ids, memory.now())
        });
        result
    });
    fenced
        .await
        .map_err(|error| Status::internal(error.to_string()))?
}
