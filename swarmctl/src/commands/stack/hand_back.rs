//! `swarmctl stack hand-back`.

use clap::Args;
use skep_model::rights::Level;
use skep_stack::adoption::switch::{Restart, hand_back};

use super::lock::{self, with_lock};
use crate::{
    Error,
    commands::{Session, project::or_this_stack},
};

/// Undoes `deploy --adopt`: removes the services of a stack, moves its data back, and starts the containers of Docker
/// Compose again.
#[derive(Debug, Args)]
pub(crate) struct HandBack {
    /// Start the old containers even if the stack has changed the data with other images
    #[arg(long)]
    start: bool,
    /// Only move the data back
    #[arg(long, conflicts_with = "start")]
    no_start: bool,
    /// Name of the stack [default: the stack of this directory]
    stack: Option<String>,
}

impl HandBack {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (stack, client) = (or_this_stack(self.stack)?, session.connect().await?);
        session.require(Level::Admin, None)?;
        let restart = match (self.start, self.no_start) {
            (true, _) => Restart::Always,
            (_, true) => Restart::Never,
            _ => Restart::IfSafe,
        };
        let work = async |session: &mut Session<'_>, lock: &_| {
            let report = &mut |event| lock::print(session, &stack, 0, event);
            Ok(Box::pin(hand_back(&client, &stack, restart, lock, report)).await?)
        };
        let node = with_lock(session, &client, &stack, work).await?;
        session.print_line(&match restart {
            Restart::Never => format!(
                "The Compose project {stack} on {node} has its data back. Start it there with `docker compose up -d --force-recreate`."
            ),
            _ => format!("The Compose project {stack} on {node} has its data back, and the containers that had run are started again."),
        })
    }
}
