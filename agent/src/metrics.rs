//! Metrics of an agent.

use std::sync::{Arc, LazyLock};

use skep_metrics::Sample;
use skep_proto::v1::TaskState;
use tokio::sync::watch;

use crate::{
    reporter::Reporter,
    task::errors::EXECUTOR_ERRORS,
    usage::{self, Meter},
};

/// Reads the metrics of a running agent. Holding it does not keep the agent running.
#[derive(Clone, Debug)]
pub struct Observer {
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) connected: watch::Receiver<bool>,
    pub(crate) meter: Meter,
}

impl Observer {
    /// Whether the node has a session with a manager.
    pub fn is_connected(&self) -> bool {
        *self.connected.borrow()
    }

    /// Measures the machine and its tasks, and returns a sample with the results.
    pub async fn usage(&self) -> Sample {
        usage::sample(&self.meter.measure(Vec::new()).await)
    }

    /// Adds the current values to a sample.
    pub fn sample(&self, sample: &mut Sample) {
        // This registers the counter, so Prometheus sees 0 before the first failure.
        LazyLock::force(&EXECUTOR_ERRORS);
        sample.gauge(
            "swarm_agent_connected",
            "1 if this node has a session with a manager, otherwise 0.",
            self.is_connected().into(),
        );
        let numbers = 0..=TaskState::Orphaned as i32;
        let all = numbers.filter_map(|state| Some(TaskState::try_from(state).ok()?.as_str_name()));
        let states = self.reporter.states();
        sample.counts(
            "swarm_agent_tasks",
            "Tasks on this node by state.",
            "state",
            all,
            states.iter().map(TaskState::as_str_name),
        );
    }
}
