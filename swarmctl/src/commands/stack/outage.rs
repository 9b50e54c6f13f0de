//! `swarmctl stack outage`.

use clap::{Args, builder::NonEmptyStringValueParser};
use serde_json::json;
use skep_client::lookup;
use skep_stack::outage::{self, Effect};

use crate::{
    Error,
    commands::{Session, project::or_this_stack},
    output::{Format, Table, node_name},
};

/// Shows what happens to a stack if a server dies: what stays up, what waits, and how much data is lost. Changes nothing.
#[derive(Debug, Args)]
pub(crate) struct Outage {
    /// Only this server
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Name of the stack [default: the stack of this directory]
    stack: Option<String>,
}

impl Outage {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, stack) = (session.connect().await?, or_this_stack(self.stack)?);
        let mut outages = outage::read(&client, &stack).await?;
        if let Some(name) = &self.node {
            let node = lookup::node(&client, name).await?;
            outages.retain(|outage| outage.node == node_name(&node));
            if outages.is_empty() {
                return Err(Error::Usage(format!(
                    "{name} is down already; `swarmctl doctor` shows the consequences"
                )));
            }
        }
        let rows = outages
            .iter()
            .flat_map(|outage| outage.effects.iter().map(|effect| (&outage.node, effect)));
        if session.format == Format::Json {
            let effects = rows.map(|(node, Effect { name, fate })| json!({ "node": node, "name": name, "effect": fate.word(), "details": fate.to_string() }));
            return session.print_values(
                &json!({ "stack": stack, "effects": Vec::from_iter(effects) }),
                String::new,
            );
        }
        let mut table = Table::new(["DEAD SERVER", "NAME", "EFFECT"]);
        rows.for_each(|(node, effect)| {
            table.row([node.clone(), effect.name.clone(), effect.fate.to_string()])
        });
        session.print_table(&table)
    }
}
