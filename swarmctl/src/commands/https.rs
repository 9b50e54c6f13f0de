//! `swarmctl https`.

mod certificates;
mod enable;
mod private;
mod proxy;
mod routes;
pub(super) mod status;
mod switch;
mod trusted;

use clap::Subcommand;
use skep_client::{Client, resources};
use skep_model::{
    https::{self, NOT_ENABLED, PROXY, SETTINGS},
    rights::Level,
};
use skep_proto::{
    skep::HttpsSettings,
    v1::{ListNetworksRequest, Network, list_networks_request::Filters},
};

use super::Session;
use crate::Error;

#[derive(Debug, Subcommand)]
pub(crate) enum HttpsCommand {
    Enable(enable::Enable),
    Switch(switch::Switch),
    /// Show each domain with its certificate, and each route with its protection
    Status,
    /// Order the missing certificates now, without the pause after a failure
    Retry,
    AddCertificate(certificates::Add),
    RmCertificate(certificates::Rm),
    /// Print the root certificate that visitors of private domains must trust
    Root,
    /// Remove the proxy and its network. The certificates stay
    Disable,
}

impl HttpsCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        if !matches!(self, Self::Status | Self::Root) {
            session.require(Level::Admin, None)?;
        }
        match self {
            Self::Enable(command) => Box::pin(command.run(session, &client)).await,
            Self::Switch(command) => Box::pin(command.run(session, &client)).await,
            Self::Status => status::run(session, &client).await,
            Self::Retry => {
                require_proxy(&client).await?;
                let next = |settings: &mut HttpsSettings| settings.round += 1;
                resources::change(&client, SETTINGS, None, next).await?;
                session.print_line(
                    "The leader orders the certificates again; `swarmctl https status` shows the result.",
                )
            }
            Self::AddCertificate(command) => command.run(session, &client).await,
            Self::RmCertificate(command) => command.run(session, &client).await,
            Self::Root => private::print_root(session, &client).await,
            Self::Disable => enable::disable(session, &client).await,
        }
    }
}

/// Returns the network of the proxy. It exists while HTTPS is enabled, and each user sees it.
async fn network(client: &Client) -> Result<Option<Network>, Error> {
    let filters = Some(Filters {
        names: vec![PROXY.to_owned()],
        ..Default::default()
    });
    let mut found = client
        .control()
        .list_networks(ListNetworksRequest {
            filters,
            ..Default::default()
        })
        .await?
        .into_inner()
        .networks;
    Ok(found
        .pop()
        .filter(|network| https::is_proxy(network.spec().annotations())))
}

async fn require_proxy(client: &Client) -> Result<Network, Error> {
    network(client)
        .await?
        .ok_or_else(|| Error::Https(NOT_ENABLED.to_owned()))
}
