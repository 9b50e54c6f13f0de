//! The counter of failed steps.

use std::sync::LazyLock;

use skep_metrics::{IntCounter, counter};

/// Counts failed steps of the executor. A task that runs and exits with an error does not count.
pub(crate) static EXECUTOR_ERRORS: LazyLock<IntCounter> = LazyLock::new(|| {
    counter(
        "swarm_agent_executor_errors_total",
        "Steps of tasks that failed in the executor. Some of them are retried.",
    )
});
