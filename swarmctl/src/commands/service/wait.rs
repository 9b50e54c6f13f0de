//! Waits for convergence after a service was created or changed.

use std::time::Duration;

use clap::Args;
use skep_client::Client;
use skep_proto::v1::Service;

use crate::{
    Error,
    commands::Session,
    progress::{Bars, Lines, Quiet, Report, Wait},
    spec::values,
};

/// The flags about waiting.
#[derive(Debug, Clone, Args)]
pub(crate) struct WaitFlags {
    /// Do not wait for the service to converge
    #[arg(short, long)]
    pub detach: bool,
    /// Do not show progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Stop waiting after this time
    #[arg(long, value_name = "TIME", value_parser = values::duration, conflicts_with = "detach")]
    pub timeout: Option<Duration>,
}

impl WaitFlags {
    /// Waits until `service` has converged, unless `--detach` is set.
    pub(crate) async fn wait(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        service: &Service,
        rollback: bool,
    ) -> Result<(), Error> {
        if self.detach {
            return Ok(());
        }
        if skep_model::schedule::is_scheduled(service.spec()) {
            // The change has succeeded, even if the leader fails now.
            if !self.quiet
                && let Ok(record) = super::runs::read(client, service).await
            {
                session.print_line(&format!("Next run: {}", super::runs::next_run(&record)))?;
            }
            return Ok(());
        }
        // Print the ID now. The user may need it while the command waits.
        session.io.out.flush()?;
        let mut report: Box<dyn Report + '_> = if self.quiet {
            Box::new(Quiet)
        } else if session.io.err_is_terminal {
            Box::new(Bars::new())
        } else {
            Box::new(Lines::new(&mut session.io.err))
        };
        let wait = Wait {
            timeout: self.timeout,
            rollback,
        };
        let interrupted = tokio::select! {
            result = Box::pin(wait.run(client, &service.id, report.as_mut())) => return result,
            signal = tokio::signal::ctrl_c() => signal,
        };
        report.finish();
        drop(report);
        interrupted?;
        let name = &service.spec().annotations().name;
        writeln!(
            session.io.err,
            "Operation continuing in background.\n\
             Use `swarmctl service ps {name}` to check progress."
        )?;
        Err(Error::Interrupted)
    }
}
