//! The loop that runs a reconciler: it subscribes to the store, commits the writes and waits.

use futures_util::future::join_all;
use skep_orchestrator::{
    driver::Driver,
    reconciler::{Reconciler, Write, apply_all, batches},
};
use skep_store::{Error, Route, Store, Task};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
    time::Instant,
};
use tracing::{debug, warn};

use crate::{metrics::COUNTERS, time};

/// From this number of tasks, a plan that looks at everything gets a thread of its own. A new leader makes all of these
/// plans at once. On the threads of the runtime, they would hold up calls, sessions and the messages of Raft.
const MANY_TASKS: usize = 5000;

/// Runs a reconciler until this manager stops leading, and then returns [`Error::LostLeadership`].
pub async fn drive(reconciler: impl Reconciler, store: Store) -> Error {
    let name = reconciler.name();
    let routes: Vec<_> = reconciler
        .watches()
        .iter()
        .map(|&kind| Route::Kind(kind))
        .collect();
    let (_, mut subscription) = store.watch(routes);
    let plan_duration = COUNTERS.plan_duration.with_label_values(&[name]);
    let planned_writes = COUNTERS.planned_writes.with_label_values(&[name]);
    let mut driver = Driver::new(reconciler);
    loop {
        let wake_at = driver
            .wake_at()
            .map(|at| Instant::now() + at.saturating_since(time::now()));
        let sleep = async {
            match wake_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            biased;
            event = subscription.next() => Some(event),
            () = sleep => None,
        };
        let timer = plan_duration.start_timer();
        let snapshot = store.snapshot();
        let is_long = snapshot.count::<Task>() >= MANY_TASKS
            && driver.would_resync(event.as_ref())
            && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        let run = || driver.run(&{ snapshot }, event, time::now());
        #[expect(
            clippy::disallowed_methods,
            reason = "`is_long` has checked the runtime"
        )]
        let writes = if is_long { block_in_place(run) } else { run() };
        timer.observe_duration();
        planned_writes.inc_by(writes.len() as u64);
        if writes.is_empty() {
            continue;
        }
        debug!(reconciler = name, writes = writes.len(), "committing");
        let result = commit(&store, writes).await;
        match &result {
            Err(Error::LostLeadership) => return Error::LostLeadership,
            // The next run resolves a conflict.
            Ok(()) | Err(Error::OutOfSequence | Error::NotFound | Error::Exists) => {}
            Err(error) => warn!(reconciler = name, %error, "writes failed"),
        }
        driver.committed(result.as_ref().copied(), time::now());
    }
}

/// Commits writes in batches. Each batch fits into a transaction and does not wait for the previous
/// one.
///
/// A write or a group fails alone if somebody else changed its object, or if it is too large for any
/// transaction. All other writes are committed, and the error is returned at the end.
async fn commit(store: &Store, writes: Vec<Write>) -> Result<(), Error> {
    let batches = batches(writes).into_iter();
    let transactions = batches.map(|batch| store.update(|tx| Ok::<_, Error>(apply_all(batch, tx))));
    let mut failed = None;
    for committed in join_all(transactions).await {
        match committed {
            Ok(conflict) => failed = failed.or(conflict),
            Err(Error::LostLeadership) => return Err(Error::LostLeadership),
            // This error is more important than a conflict, which the next run resolves.
            Err(err) => failed = Some(err),
        }
    }
    failed.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_orchestrator::reconciler::{Plan, View};
    use skep_proto::v1::Annotations;
    use skep_store::{Kind, testing::leading};

    use super::*;

    /// Proposes to create the tasks that do not exist.
    struct Wants(Vec<Task>);

    impl Reconciler for Wants {
        fn name(&self) -> &'static str {
            "test"
        }

        fn watches(&self) -> &'static [Kind] {
            &[Kind::Task]
        }

        fn plan(&mut self, view: &View<'_>) -> Plan {
            let mut plan = Plan::default();
            for task in &self.0 {
                if view.snapshot.get::<Task>(&task.id).is_none() {
                    plan.create(task.clone());
                }
            }
            plan
        }
    }

    fn task(id: usize, bytes: usize) -> Task {
        Task {
            id: format!("task-{id}"),
            annotations: Some(
                Annotations {
                    name: "x".repeat(bytes),
                    ..Default::default()
                }
                .into(),
            ),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn large_writes_are_spread_and_an_impossible_one_holds_up_nothing() {
        let store = leading(|| time::now().into());
        let mut tasks: Vec<_> = (0..150).map(|id| task(id, 20 * 1024)).collect();
        tasks.insert(75, task(1000, skep_store::MAX_PROPOSAL_BYTES));
        let (mut snapshot, mut subscription) = store.watch([Route::Kind(Kind::Task)]);
        let driven = drive(Wants(tasks), store.clone());
        let created = async {
            while snapshot.count::<Task>() < 150 {
                subscription.next().await;
                snapshot = store.snapshot();
            }
        };
        tokio::select! {
            ended = driven => panic!("the reconciler ended: {ended}"),
            created = tokio::time::timeout(Duration::from_secs(10), created) => created.unwrap(),
        }
        assert!(snapshot.get::<Task>("task-1000").is_none());
    }
}
