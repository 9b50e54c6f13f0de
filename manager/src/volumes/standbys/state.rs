//! The leader keeps this state of the standbys in memory, until its term ends.

use std::{collections::HashMap, sync::Arc, time::Duration};

use skep_orchestrator::standbys::Leases;
use skep_proto::skep::StandbyPoint;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::node_commands::Term;

pub(super) struct Memory {
    /// Not earlier than the start of the term.
    began: Instant,
    pub leases: Leases,
    /// By the ID of the standby.
    pub standbys: HashMap<String, Remembered>,
    /// By the names of the volumes.
    pub troubles: HashMap<Vec<String>, Trouble>,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            leases: Leases::default(),
            standbys: HashMap::new(),
            troubles: HashMap::new(),
        }
    }
}

#[derive(Default)]
pub(super) struct Remembered {
    /// Locked for each round and command.
    turn: Arc<Mutex<()>>,
    /// Ends the regular round that has the turn.
    yields: CancellationToken,
    /// The newest point that this leader knows.
    pub point: Option<StandbyPoint>,
    /// Whether the node has no newer one.
    pub is_current: bool,
}

impl Remembered {
    pub fn note(&mut self, point: Option<StandbyPoint>) {
        (self.point, self.is_current) = (point, true);
    }

    pub fn is_busy(&self) -> bool {
        Arc::strong_count(&self.turn) > 1
    }
}

/// The texts are empty while all is well.
#[derive(Clone, Default)]
pub(super) struct Trouble {
    pub error: String,
    pub no_failover: String,
}

impl Memory {
    pub fn with<T>(term: &Term, work: impl FnOnce(&mut Self) -> T) -> T {
        work(term.state.lock().part::<Self>())
    }

    /// Returns the time since the start of the term.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn of(&mut self, standby_id: &str) -> &mut Remembered {
        self.standbys.entry(standby_id.to_owned()).or_default()
    }

    /// Returns the newest point of a standby, as far as this leader knows.
    pub fn point(&self, standby_id: &str) -> Option<&StandbyPoint> {
        self.standbys.get(standby_id)?.point.as_ref()
    }

    /// Waits until nothing else uses a standby.
    pub async fn await_turn(term: &Term, standby_id: &str) -> Result<OwnedMutexGuard<()>, Status> {
        let turn = Self::with(term, |memory| Arc::clone(&memory.of(standby_id).turn));
        term.run(turn.lock_owned()).await
    }

    /// Like [`Self::await_turn`], but ends a regular round.
    pub async fn take_turn(term: &Term, standby_id: &str) -> Result<OwnedMutexGuard<()>, Status> {
        Self::with(term, |memory| memory.of(standby_id).yields.cancel());
        Self::await_turn(term, standby_id).await
    }

    /// Returns the turn for a regular round if it is free, and the token that ends that round.
    pub fn try_turn(
        &mut self,
        standby_id: &str,
    ) -> Option<(OwnedMutexGuard<()>, CancellationToken)> {
        let remembered = self.of(standby_id);
        let turn = Arc::clone(&remembered.turn).try_lock_owned().ok()?;
        remembered.yields = CancellationToken::new();
        Some((turn, remembered.yields.clone()))
    }
}
