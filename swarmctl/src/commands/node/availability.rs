//! `swarmctl node activate` and `pause`, and the last step of `drain`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::machines::Machine;
use skep_proto::v1::{NodeSpec, node_spec::Availability};

use crate::{
    Error,
    commands::{Session, many::Many},
};

/// The nodes whose availability changes.
#[derive(Debug, Args)]
pub(crate) struct Nodes {
    /// IDs, hostnames or unique ID prefixes of nodes
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

impl Nodes {
    /// Returns the node names or IDs as the user typed them.
    pub(crate) fn names(&self) -> &[String] {
        &self.nodes
    }

    /// Sets the availability of all nodes.
    pub(crate) async fn set(
        self,
        session: &mut Session<'_>,
        availability: Availability,
    ) -> Result<(), Error> {
        self.set_with(session, availability, |_| {}).await
    }

    /// Like [`Self::set`], with further changes of their specs.
    pub(crate) async fn set_with(
        self,
        session: &mut Session<'_>,
        availability: Availability,
        edit: impl Fn(&mut NodeSpec),
    ) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut many = Many::default();
        for name in &self.nodes {
            let changed = async {
                let machine = Machine::find(&client, name).await?;
                machine.update(&client, Some(availability), &edit).await
            };
            match changed.await {
                Ok(_) => many.done(session, name)?,
                Err(error) => many.failed(error.into()),
            }
        }
        many.finish(session)?;
        let note = format!(
            "Its tasks move to other nodes. What they wait for: swarmctl node ps {}",
            self.nodes.join(" ")
        );
        let is_drain = availability == Availability::Drain && session.is_for_people();
        session.print_note(is_drain.then_some(note))
    }
}
