//! Shows what happens to a stack if a server dies.

use serde::Serialize;
use skep_client::Client;
use skep_stack::outage;

use crate::{error::Error, view::short};

/// The number of effects that are shown.
const MAX_EFFECTS: usize = 2000;

/// The effect of one server's death on a service or a volume.
#[derive(Serialize)]
pub struct EffectView {
    node: String,
    name: String,
    effect: &'static str,
    details: String,
}

/// Asks the nodes, and returns the effects ordered by server.
pub async fn read(client: &Client, stack: &str) -> Result<Vec<EffectView>, Error> {
    let outages = Box::pin(outage::read(client, stack)).await?;
    let effects = outages.iter().flat_map(|outage| {
        outage.effects.iter().map(|effect| EffectView {
            node: short(&outage.node),
            name: short(&effect.name),
            effect: effect.fate.word(),
            details: effect.fate.to_string(),
        })
    });
    Ok(effects.take(MAX_EFFECTS).collect())
}
