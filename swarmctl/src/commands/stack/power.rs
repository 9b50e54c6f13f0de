//! `swarmctl stack stop`, `start` and `restart`.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup};
use skep_model::labels::STACK;
use skep_stack::{Event, Options, State, Switch, state};

use super::lock::{self, with_lock};
use crate::{
    Error,
    commands::{Session, members::QuorumFlag, project::or_this_stack},
    spec::values,
};

/// Chooses services of one stack.
#[derive(Debug, Args)]
pub(crate) struct Power {
    /// Fail if no further task of a service becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    /// Services of one stack, or the stack [default: the stack of this directory]
    #[arg(value_name = "SERVICE|STACK", value_parser = NonEmptyStringValueParser::new())]
    names: Vec<String>,
}

/// Chooses the services whose tasks are replaced.
#[derive(Debug, Args)]
pub(crate) struct Restart {
    #[command(flatten)]
    power: Power,
    #[command(flatten)]
    quorum: QuorumFlag,
}

impl Restart {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.power
            .switch(session, Switch::Restart, self.quorum)
            .await
    }
}

impl Power {
    pub(super) async fn run(self, session: &mut Session<'_>, switch: Switch) -> Result<(), Error> {
        self.switch(session, switch, QuorumFlag::default()).await
    }

    async fn switch(
        self,
        session: &mut Session<'_>,
        switch: Switch,
        quorum: QuorumFlag,
    ) -> Result<(), Error> {
        let client = session.connect().await?;
        let (stack, names) = self.find(&client).await?;
        let work = async |session: &mut Session<'_>, lock: &_| {
            let state = State::read(&client, &stack).await?;
            let width = state
                .own_services()
                .map(|service| service.spec().annotations().name.len())
                .max();
            let report =
                &mut |event: Event| lock::print(session, &stack, width.unwrap_or(0), event);
            let options = Options {
                detach: false,
                timeout: self.timeout,
                ignore_quorum: quorum.ignore_quorum,
            };
            Ok(Box::pin(skep_stack::switch(
                &client, &state, &names, switch, lock, options, report,
            ))
            .await?)
        };
        with_lock(session, &client, &stack, work).await
    }

    /// Returns the stack, and the names of the chosen services.
    async fn find(&self, client: &Client) -> Result<(String, BTreeSet<String>), Error> {
        let (mut stacks, mut services, mut client) =
            (BTreeSet::new(), BTreeSet::new(), client.clone());
        for (index, name) in self.names.iter().enumerate() {
            if index == 0 && !state::all_services(&client, Some(name)).await?.is_empty() {
                stacks.insert(name.clone());
                client = client.in_stack(Some(name.clone()));
                continue;
            }
            let service = lookup::service(&client, name).await?;
            let annotations = service.spec().annotations();
            let none = || {
                Error::Stack(format!(
                    "{name} belongs to no stack; use `swarmctl service`"
                ))
            };
            stacks.insert(annotations.labels.get(STACK).cloned().ok_or_else(none)?);
            services.insert(annotations.name.clone());
        }
        if stacks.len() > 1 {
            return Err(Error::Usage(
                "these services belong to several stacks; name the services of only one stack"
                    .to_owned(),
            ));
        }
        let stack = or_this_stack(stacks.pop_first())?;
        state::services(&client, &stack).await?;
        Ok((stack, services))
    }
}
