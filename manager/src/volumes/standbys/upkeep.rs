//! Releases the leases and deletes the standbys that nothing needs.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use skep_orchestrator::standbys::{self, Protected, Standby};
use skep_proto::skep::{NoArguments, standby_call::Step, standby_record::State};
use skep_store::Snapshot;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::Status;
use tracing::debug;

use super::{
    calls::{self, Ends},
    state::Memory,
};
use crate::{commit::commit, node_commands::Term, time};

/// The pause before a discarded standby is deleted, and between two attempts.
const RETRY: Duration = Duration::from_secs(1);
/// The pause between two looks at a replaced standby, and the time for one standby before the others get their turn.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs until `latest` closes. It has the volumes that should have a standby, and changes with the store.
pub(super) async fn run(term: &Arc<Term>, latest: watch::Receiver<Vec<Protected>>) {
    let often = async {
        let mut latest = latest.clone();
        while latest.changed().await.is_ok() {
            sleep(RETRY).await;
            let all = latest.borrow_and_update().clone();
            let has_failed = tidy(term, &all).await.inspect_err(note).is_err();
            if each(term, State::Discarded, |standby| remove(term, standby)).await || has_failed {
                latest.mark_changed();
            }
        }
    };
    let rarely = async {
        let mut latest = latest.clone();
        while latest.changed().await.is_ok() {
            sleep(PATIENCE).await;
            let all = latest.borrow_and_update().clone();
            if each(term, State::Replaced, |standby| retire(term, &all, standby)).await {
                latest.mark_changed();
            }
        }
    };
    tokio::join!(often, rarely);
}

fn note(status: &Status) {
    debug!(error = status.message(), "cannot tidy the standbys");
}

/// Works on the standbys with this state whose nodes are connected. Returns whether any has the state.
async fn each<F>(term: &Term, state: State, work: impl Fn(Standby) -> F) -> bool
where
    F: Future<Output = Result<(), Status>>,
{
    let mut all = standbys::all(&term.store.snapshot());
    all.retain(|standby| standby.state() == state);
    let exists = !all.is_empty();
    all.retain(|standby| term.session(&standby.node_id).is_some());
    let attempts = Vec::from_iter(
        all.into_iter()
            .map(|standby| timeout(PATIENCE, work(standby))),
    );
    join_all(attempts)
        .await
        .into_iter()
        .flatten()
        .filter_map(Result::err)
        .for_each(|status| note(&status));
    exists
}

async fn tidy(term: &Term, all: &[Protected]) -> Result<(), Status> {
    let granted = Memory::with(term, |memory| memory.leases.granted());
    // A commit costs a round of Raft, even if it is empty.
    if standbys::tidy(&term.store.snapshot(), all, &granted)
        .writes
        .is_empty()
    {
        return Ok(());
    }
    let anew = |snapshot: &Snapshot| {
        Ok(standbys::tidy(
            snapshot,
            &standbys::protected(snapshot),
            &granted,
        ))
    };
    commit(&term.store, || true, anew).await
}

/// Discards a replaced standby when each of its volumes has a point on a newer one, and it keeps no needed point.
async fn retire(term: &Arc<Term>, all: &[Protected], standby: Standby) -> Result<(), Status> {
    // A return to one of its points would add another.
    let _turn = Memory::await_turn(term, &standby.id).await?;
    let own = calls::points(term, &standby).await?;
    for name in &standby.volumes {
        let found = all
            .iter()
            .find(|protected| protected.group.names.contains(name));
        let Some((protected, successor)) = found
            .and_then(|protected| Some((protected, protected.standby(&term.store.snapshot())?)))
        else {
            return Ok(());
        };
        let newer = calls::points(term, &successor).await?;
        let sources = protected.sources(&term.store.snapshot());
        // The round for that point may have found a volume empty since `standby` was read.
        let record =
            standbys::find(&term.store.snapshot(), &standby.id).map_err(Status::aborted)?;
        if !own.is_surpassed(&newer, &sources, &record.emptied, time::now().into()) {
            return Ok(());
        }
    }
    commit(
        &term.store,
        || true,
        |snapshot| standbys::retire(snapshot, &standby.id),
    )
    .await
}

async fn remove(term: &Arc<Term>, standby: Standby) -> Result<(), Status> {
    let _turn = Memory::take_turn(term, &standby.id).await?;
    let ends = Ends {
        term,
        standby_id: &standby.id,
        round_id: "",
    };
    let step = if standby.promoted {
        Step::Clear
    } else {
        Step::Remove
    };
    ends.ask(&standby.node_id, ends.standby(step(NoArguments {})))
        .await?;
    Memory::with(term, |memory| memory.of(&standby.id).note(None));
    let record = |snapshot: &Snapshot| match standby.promoted {
        true => standbys::cleared(snapshot, &standby.id),
        false => Ok(standbys::forget(snapshot, &standby.id)),
    };
    commit(&term.store, || true, record).await
}
