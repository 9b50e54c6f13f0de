//! The problems of a node's disk that its engine labels report.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use skep_model::labels::Labels;
use skep_proto::v1;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Labels that checks keep up to date. They run in the background, because a disk that hangs must not stop the session.
#[derive(Default)]
pub(crate) struct Conditions {
    labels: Arc<watch::Sender<Labels>>,
    checks: Mutex<Vec<AbortOnDropHandle<()>>>,
}

impl Conditions {
    /// Repeats a check until this is dropped. The check may block. It receives its own labels, and returns the new ones.
    pub(crate) fn watch(&self, check: impl Fn(&Labels) -> Labels + Send + Sync + 'static) {
        let (all, check) = (Arc::clone(&self.labels), Arc::new(check));
        let repeated = tokio::spawn(async move {
            let mut own = Labels::new();
            loop {
                let (check, old) = (Arc::clone(&check), own.clone());
                if let Ok(new) = spawn_blocking(move || check(&old)).await
                    && new != own
                {
                    all.send_modify(|all| {
                        all.retain(|name, _| !own.contains_key(name));
                        all.extend(new.clone());
                    });
                    own = new;
                }
                sleep(INTERVAL).await;
            }
        });
        self.checks.lock().push(AbortOnDropHandle::new(repeated));
    }

    /// Ends the checks of an earlier agent.
    pub(crate) fn reset(&self) {
        self.checks.lock().clear();
        self.labels.send_replace(Labels::new());
    }

    pub(crate) fn describe(&self, description: &mut v1::NodeDescription) {
        if let Some(engine) = &mut description.engine {
            engine.labels.extend(self.labels.borrow().clone());
        }
    }

    /// Waits until the labels have changed since this call, or until `other` is done.
    pub(crate) fn changed_or<F: Future<Output = ()>>(
        &self,
        other: F,
    ) -> impl Future<Output = ()> + use<F> {
        let mut labels = self.labels.subscribe();
        async move {
            tokio::select! {
                Ok(()) = labels.changed() => {}
                () = other => {}
            }
        }
    }
}
