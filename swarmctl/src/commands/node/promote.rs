//! `swarmctl node promote`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_proto::v1::NodeRole;

use super::write::write;
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Promotes workers to managers. Each gets a new certificate and joins the Raft group. It votes as soon as it has all
/// data.
#[derive(Debug, Args)]
pub(crate) struct Promote {
    /// IDs, hostnames or unique ID prefixes of nodes
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

impl Promote {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut many = Many::default();
        for name in &self.nodes {
            let promoted = async {
                let node = lookup::node(&client, name).await?;
                write(&client, node, |spec| {
                    spec.set_desired_role(NodeRole::Manager)
                })
                .await
            };
            match promoted.await {
                Ok(_) => many.done(session, name)?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}
