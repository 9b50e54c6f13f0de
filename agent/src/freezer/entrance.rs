//! Starts the commands of users between pauses. An engine refuses to enter a frozen container.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt as _};
use skep_proto::skep::ExecRequest;
use tokio::{sync::RwLock, time::timeout};

use super::Freezers;
use crate::executor::entrance::{Entrance, Inside, MainProcess, RunningCommand};

/// The longest time for which the start of a command delays a pause.
const DELAY: Duration = Duration::from_secs(5);

struct BetweenPauses {
    inner: Entrance,
    turn: Arc<RwLock<()>>,
}

impl Freezers {
    pub fn between_pauses(&self, inner: Entrance) -> Entrance {
        let turn = self.turn.clone();
        Entrance(Arc::new(BetweenPauses { inner, turn }))
    }
}

impl Inside for BetweenPauses {
    fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>> {
        self.inner.0.process()
    }

    fn exec(&self, request: ExecRequest) -> BoxFuture<'_, Result<RunningCommand, String>> {
        async move {
            let turn = self.turn.read().await;
            let mut start = self.inner.0.exec(request);
            if let Ok(started) = timeout(DELAY, &mut start).await {
                return started;
            }
            drop(turn);
            start.await
        }
        .boxed()
    }
}
