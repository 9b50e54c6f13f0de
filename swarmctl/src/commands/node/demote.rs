//! `swarmctl node demote`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_proto::v1::NodeRole;

use super::write::write;
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Demotes managers to workers. They leave the Raft group as soon as the other managers are a quorum without them.
#[derive(Debug, Args)]
pub(crate) struct Demote {
    /// IDs, hostnames or unique ID prefixes of nodes
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

impl Demote {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut many = Many::default();
        for name in &self.nodes {
            let demoted = async {
                let node = lookup::node(&client, name).await?;
                write(&client, node, |spec| {
                    spec.set_desired_role(NodeRole::Worker)
                })
                .await
            };
            match demoted.await {
                Ok(_) => many.done(session, name)?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}
