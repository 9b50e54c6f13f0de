//! `swarmctl node rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, machines::Machine};

use super::drain_volumes::binding;
use crate::{
    Error,
    commands::{Session, many::Many, volume::last_copy},
};

/// Removes nodes. The managers no longer accept their certificates.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Remove nodes even if they are not down
    #[arg(short, long)]
    force: bool,
    /// IDs, hostnames or unique ID prefixes of nodes
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let mut many = Many::default();
        for name in &self.nodes {
            match remove(session, &client, name, self.force).await {
                Ok(()) => many.done(session, name)?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}

async fn remove(
    session: &mut Session<'_>,
    client: &Client,
    name: &str,
    force: bool,
) -> Result<(), Error> {
    let machine = Machine::find(client, name).await?;
    for node_id in machine.ids() {
        if let Some(last) = last_copy::refusal(client, &node_id).await? {
            return Err(Error::Servers(format!("{name}: {last}")));
        }
    }
    let mut volumes = Vec::new();
    for node in machine.remove(client, force).await? {
        volumes.extend(binding(client, node).await);
    }
    let warnings: Vec<String> = volumes.iter().map(|(volume, _)| {
        format!(
            "{name} has the volume {volume}, so keep its disk. If the machine joins again: swarmctl volume use {volume} --node NODE. \
             If the volume has a standby: swarmctl volume failover {volume}. \
             To restore a cluster export: swarmctl restore --volume {volume} --node NODE FILE"
        )
    }).collect();
    session.print_warnings(&warnings)
}
