//! Waits until a service has converged. Also shows the progress of services and of other long operations.

mod notice;
mod report;
mod steps;
mod text;

use std::time::Duration;

use skep_client::{
    Client, Convergence, Progress,
    convergence::{Slot, Stage},
};
use skep_proto::v1::TaskState;
use tokio::time::timeout;

use crate::{Error, commands::waits};
pub(crate) use report::{Bars, Lines, Quiet, Report};
pub(crate) use steps::Steps;

/// The options for waiting until a service has converged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Wait {
    /// The time limit.
    pub timeout: Option<Duration>,
    /// Whether the user asked for a rollback. If so, a rollback that completes is a success.
    pub rollback: bool,
}

impl Wait {
    /// Waits for the service with the full ID `service_id`.
    pub(crate) async fn run(
        self,
        client: &Client,
        service_id: &str,
        report: &mut dyn Report,
    ) -> Result<(), Error> {
        let mut seen = None;
        let follow = self.follow(client, service_id, report, &mut seen);
        let result = match self.timeout {
            None => follow.await,
            Some(after) => match timeout(after, follow).await {
                Ok(result) => result,
                Err(_) => Err(Error::Timeout {
                    service: name(seen.as_ref(), service_id),
                    after,
                    seen: seen.map_or("no manager has answered".to_owned(), |it| it.to_string()),
                }),
            },
        };
        report.finish();
        result
    }

    /// Shows the progress until it ends. Keeps the latest progress in `seen`.
    async fn follow(
        self,
        client: &Client,
        service_id: &str,
        report: &mut dyn Report,
        seen: &mut Option<Progress>,
    ) -> Result<(), Error> {
        let mut convergence = Convergence::new(client, service_id);
        if self.rollback {
            convergence = convergence.expect_rollback();
        }
        loop {
            match convergence.next().await {
                Ok(Some(mut progress)) => {
                    if progress.wanted == 0 && progress.stage == Stage::Tasks {
                        progress.slots = missing_node(client, service_id).await;
                    }
                    report.show(&progress)?;
                    *seen = Some(progress);
                }
                Ok(None) => return Ok(()),
                Err(reason) => {
                    let service = name(seen.as_ref(), service_id);
                    return Err(Error::NotConverged { service, reason });
                }
            }
        }
    }
}

/// Returns a slot with the reason why a global service has no tasks. There is none if the managers give no reason.
async fn missing_node(client: &Client, service_id: &str) -> Vec<Slot> {
    let waits = waits::of_service(client, service_id).await;
    let wait = waits.ok().and_then(|it| it.update.into_iter().next());
    Vec::from_iter(wait.map(|wait| Slot {
        name: String::new(),
        state: TaskState::Pending,
        error: Some(wait.reason),
    }))
}

/// Returns the name of the service, or its ID if no manager has answered.
fn name(seen: Option<&Progress>, service_id: &str) -> String {
    let name = seen.map(|progress| &progress.service.spec().annotations().name);
    name.map_or(service_id, String::as_str).to_owned()
}
