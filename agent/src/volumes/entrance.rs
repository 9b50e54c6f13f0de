//! Starts the commands of users between pauses. An engine refuses to enter a frozen container.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt as _};
use skep_proto::skep::ExecRequest;
use skep_volumes::freezer::Freezers;
use tokio::{sync::RwLock, time::timeout};

use crate::executor::entrance::{Entrance, Inside, MainProcess, RunningCommand};

/// The longest time for which the start of a command delays a pause.
const DELAY: Duration = Duration::from_secs(5);

struct BetweenPauses {
    inner: Entrance,
    turn: Arc<RwLock<()>>,
}

pub(super) fn between_pauses(freezers: &Freezers, inner: Entrance) -> Entrance {
    let turn = freezers.turn.clone();
    Entrance(Arc::new(BetweenPauses { inner, turn }))
}

impl Inside for BetweenPauses {
    fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>> {
        self.inner.0.process()
    }

    fn container_id(&self) -> BoxFuture<'_, Result<Option<String>, String>> {
        self.inner.0.container_id()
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

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Refuses each command after this time.
    struct Slow(Duration);

    impl Inside for Slow {
        fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>> {
            std::future::pending().boxed()
        }

        fn exec(&self, _: ExecRequest) -> BoxFuture<'_, Result<RunningCommand, String>> {
            sleep(self.0).map(|()| Err("refused".to_owned())).boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_for_a_pause_and_delays_the_next_one_only_briefly() {
        for (start, delay) in [(DELAY / 5, DELAY / 5), (DELAY * 3, DELAY)] {
            let freezers = Freezers::open(tempfile::tempdir().unwrap().path().to_owned());
            let entrance = between_pauses(&freezers, Entrance(Arc::new(Slow(start))));
            let (began, pause) = (Instant::now(), freezers.turn.write().await);
            let command = async {
                assert!(entrance.0.exec(ExecRequest::default()).await.is_err());
                began.elapsed()
            };
            let pauses = async {
                sleep(DELAY).await;
                drop(pause);
                drop(freezers.turn.write().await);
                began.elapsed()
            };
            assert_eq!(
                tokio::join!(command, pauses),
                (DELAY + start, DELAY + delay)
            );
        }
    }
}
