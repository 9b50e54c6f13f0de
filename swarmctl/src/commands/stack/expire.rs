//! `swarmctl stack expire`.

use std::time::Duration;

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, resources};
use skep_model::rights::Level;
use skep_proto_internal::expiry::StackExpiry;
use skep_stack::{State, expiry, retry::outlast};
use tokio::time::{Instant, sleep};

use super::{flags::lifetime, lock::with_lock};
use crate::{Error, commands::Session};

/// The time for which the command waits for the removal.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Removes a stack from `deploy --expires` now, with its data, or changes its time. It succeeds if there is no such stack.
#[derive(Debug, Args)]
pub(crate) struct Expire {
    /// Remove it only after this time without a deploy
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    after: Option<Duration>,
    /// Keep the stack; this needs an admin, and cannot be undone
    #[arg(long, conflicts_with = "after")]
    never: bool,
    /// Name of the stack
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stack: String,
}

pub(super) fn announcement(stack: &str, time: Duration) -> String {
    format!(
        "{stack} and its data expire after {} without a deploy.",
        humantime::format_duration(time)
    )
}

impl Expire {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, stack) = (session.connect().await?, &self.stack);
        session.require(
            if self.never {
                Level::Admin
            } else {
                Level::Deployer
            },
            Some(stack),
        )?;
        let state = State::read(&client, stack).await?;
        match (&state.expiry, state.has_stack()) {
            (None, false) if !self.never && self.after.is_none() => {
                session.print_line(&format!("There is no stack {stack}."))
            }
            (None, false) => Err(Error::Stack(format!("there is no stack {stack}"))),
            (None, true) if !self.never => Err(Error::Stack(format!(
                "{stack} does not expire; an admin can remove it with `swarmctl stack rm --volumes {stack}`"
            ))),
            _ if self.never => {
                // The lock shows that no removal has begun.
                let cancel = async |_: &mut Session<'_>, _: &_| {
                    Ok(outlast(|_| resources::remove::<StackExpiry>(&client, stack)).await?)
                };
                with_lock(session, &client, stack, cancel).await?;
                session.print_line(&format!("{stack} does not expire."))
            }
            _ => {
                expiry::renew(&client, stack, Some(self.after.unwrap_or_default())).await?;
                match self.after {
                    Some(time) => session.print_line(&announcement(stack, time)),
                    None => wait(&client, stack)
                        .await
                        .and_then(|()| session.print_line(&format!("{stack} was removed."))),
                }
            }
        }
    }
}

async fn wait(client: &Client, stack: &str) -> Result<(), Error> {
    let start = Instant::now();
    while outlast(|_| resources::get::<StackExpiry>(client, stack))
        .await?
        .is_some()
    {
        if start.elapsed() > TIMEOUT {
            return Err(Error::Stack(format!(
                "{stack} is not removed yet, perhaps because a node with its data is down; the leader keeps trying"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
