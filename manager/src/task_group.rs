//! Groups of long-running tasks that depend on each other.
//!
//! A panic only ends its own task, and the process continues. So every group has an owner that waits for
//! [`TaskGroup::failed`], and then restarts or stops the whole group.

use std::{any::Any, fmt, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt as _;
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, error};

/// A group of named tasks that run until it is stopped. Dropping the group aborts them.
#[derive(Debug)]
pub(crate) struct TaskGroup {
    tasks: JoinSet<()>,
    cancel: CancellationToken,
    /// The first task that has ended before the group was stopped.
    failure: watch::Sender<Option<Failure>>,
    #[cfg(test)]
    faults: faults::Faults,
}

/// A task that has ended before its group was stopped.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    task: &'static str,
    /// The message of a panic. `None` if the task has returned.
    panic: Option<String>,
}

impl Failure {
    /// Whether the task has panicked.
    pub(crate) fn is_panic(&self) -> bool {
        self.panic.is_some()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.panic {
            Some(message) => write!(f, "internal task \"{}\" panicked: {message}", self.task),
            None => write!(f, "internal task \"{}\" ended unexpectedly", self.task),
        }
    }
}

impl TaskGroup {
    /// Creates an empty group. Cancelling `cancel` stops its tasks.
    pub(crate) fn new(cancel: CancellationToken) -> Self {
        Self {
            tasks: JoinSet::new(),
            cancel,
            failure: watch::Sender::default(),
            #[cfg(test)]
            faults: faults::Faults::default(),
        }
    }

    /// Starts a task. It is dropped when the group is stopped.
    pub(crate) fn spawn<T>(
        &mut self,
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) {
        let cancel = self.cancel.clone();
        self.spawn_graceful(name, async move {
            cancel.run_until_cancelled_owned(task).await;
        });
    }

    /// Starts a task that ends by itself after the group is stopped.
    pub(crate) fn spawn_graceful(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        #[cfg(test)]
        let task = self.faults.inject(name, task);
        let (cancel, failure) = (self.cancel.clone(), self.failure.clone());
        let watched = async move {
            let panic = AssertUnwindSafe(task).catch_unwind().await.err();
            let panic = panic.map(|payload| message(&*payload));
            if let Some(message) = &panic {
                error!(name, message, "an internal task panicked");
            } else if cancel.is_cancelled() {
                return;
            }
            let ended = Failure { task: name, panic };
            failure.send_if_modified(|first| {
                let is_first = first.is_none();
                first.get_or_insert(ended);
                is_first
            });
        };
        self.tasks.spawn(watched.in_current_span());
    }

    /// Waits until a task has ended before the group was stopped. Returns the first such task.
    pub(crate) async fn failed(&self) -> Failure {
        let mut failure = self.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        // The sender lives as long as the group.
        match failure.ok().and_then(|failure| failure.clone()) {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Stops all tasks. After the time `grace`, it aborts the remaining ones. Returns whether all tasks have
    /// ended in time.
    pub(crate) async fn stop(mut self, grace: Duration) -> bool {
        self.cancel.cancel();
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        let in_time = timeout(grace, ended).await.is_ok();
        self.tasks.shutdown().await;
        in_time
    }
}

/// Returns the message of a panic.
fn message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
        .to_owned()
}

/// Lets running tasks panic in tests.
#[cfg(test)]
mod faults {
    use tokio::sync::watch;

    use super::TaskGroup;

    #[derive(Debug, Default)]
    pub(super) struct Faults {
        names: Vec<&'static str>,
        /// The name of the task that must panic.
        target: watch::Sender<&'static str>,
    }

    impl Faults {
        /// Wraps a task, so that it panics when `target` is set to its name.
        pub(super) fn inject<F: Future<Output = ()>>(
            &mut self,
            name: &'static str,
            task: F,
        ) -> impl Future<Output = ()> + use<F> {
            self.names.push(name);
            let mut target = self.target.subscribe();
            async move {
                let targeted = async {
                    if target.wait_for(|target| *target == name).await.is_err() {
                        std::future::pending().await
                    }
                };
                tokio::select! {
                    () = task => {}
                    () = targeted => panic!("injected into {name}"),
                }
            }
        }
    }

    impl TaskGroup {
        /// Returns the names of all tasks.
        pub(crate) fn names(&self) -> Vec<&'static str> {
            self.faults.names.clone()
        }

        /// Lets a running task panic.
        pub(crate) fn panic_in(&self, name: &'static str) {
            self.faults.target.send_replace(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn the_first_task_that_ends_is_named() {
        let mut group = TaskGroup::new(CancellationToken::new());
        group.spawn("steady", pending::<()>());
        group.spawn("brittle", pending::<()>());
        group.panic_in("brittle");
        let expected = "internal task \"brittle\" panicked: injected into brittle";
        assert_eq!(group.failed().await.to_string(), expected);
        group.spawn("short", async {});
        group.panic_in("steady");
        assert_eq!(group.failed().await.to_string(), expected);

        let mut group = TaskGroup::new(CancellationToken::new());
        group.spawn("short", async {});
        let failure = group.failed().await;
        assert!(!failure.is_panic());
        assert!(failure.to_string().contains("\"short\" ended"), "{failure}");
    }

    #[tokio::test]
    async fn tasks_that_are_told_to_stop_have_not_failed() {
        let mut group = TaskGroup::new(CancellationToken::new());
        let cancel = group.cancel.clone();
        group.spawn("dropped", pending::<()>());
        group.spawn_graceful("graceful", async move { cancel.cancelled().await });
        let failure = group.failure.subscribe();
        assert!(group.stop(GRACE).await);
        assert!(failure.borrow().is_none());

        let mut group = TaskGroup::new(CancellationToken::new());
        group.spawn_graceful("stubborn", pending());
        assert!(!group.stop(Duration::ZERO).await);
    }
}
