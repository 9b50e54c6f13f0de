//! `swarmctl network grow`.

use std::time::Duration;

use clap::{Args, builder::NonEmptyStringValueParser};
use ipnet::Ipv4Net;
use skep_client::{Client, lookup, resources};
use skep_model::{
    growth::{MAX_SUBNETS, blocker},
    overlay::OVERLAY,
};
use skep_proto::v1::{ListNetworksRequest, ListNodesRequest, Network};
use skep_proto_internal::growth::NetworkGrowth;
use tokio::time::{sleep, timeout};

use crate::{Error, commands::Session};

/// The time in which the leader must have added the subnet. It includes an election.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Add a subnet to an overlay network, without restarting its tasks
///
/// A subnet cannot be removed again. The containers in the network no longer reach other hosts with its addresses.
#[derive(Debug, Args)]
pub(crate) struct Grow {
    /// Name or ID
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// The additional IPv4 subnet, such as 10.200.0.0/20
    #[arg(long, value_name = "SUBNET", value_parser = subnet)]
    subnet: Ipv4Net,
}

fn subnet(text: &str) -> Result<Ipv4Net, String> {
    let subnet = text.parse::<Ipv4Net>().ok().map(|subnet| subnet.trunc());
    let usable = subnet.filter(|subnet| {
        let is_unicast = matches!(subnet.addr().octets()[0], 1..=126 | 128..=223);
        is_unicast && (8..=29).contains(&subnet.prefix_len())
    });
    usable.ok_or_else(|| "expected an IPv4 subnet from /8 to /29, such as 10.200.0.0/20".to_owned())
}

impl Grow {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let network = lookup::network(&client, &self.network).await?;
        if !self.is_in(&network) {
            self.check(&client, &network).await?;
            let request = |growth: &mut NetworkGrowth| growth.subnet = self.subnet.to_string();
            resources::change(&client, &network.id, None, request).await?;
            let added = timeout(TIMEOUT, self.wait(&client, &network.id)).await;
            resources::remove::<NetworkGrowth>(&client, &network.id).await?;
            added.map_err(|_| {
                Error::Usage(format!(
                    "the leader has not added {}; run `swarmctl doctor`, and try again",
                    self.subnet
                ))
            })??;
        }
        Ok(writeln!(session.io.out, "{}", self.network)?)
    }

    fn is_in(&self, network: &Network) -> bool {
        let mut subnets = super::subnets(network).iter();
        subnets.any(|config| config.subnet == self.subnet.to_string())
    }

    async fn wait(&self, client: &Client, network_id: &str) -> Result<(), Error> {
        while !self.is_in(&lookup::network(client, network_id).await?) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails with the reason why the leader would not add the subnet.
    async fn check(&self, client: &Client, network: &Network) -> Result<(), Error> {
        let refuse = |reason: &str| {
            Err(Error::Usage(format!(
                "cannot add {} to {}: {reason}",
                self.subnet, self.network
            )))
        };
        if super::driver(network) != OVERLAY {
            return refuse("it is not an overlay network");
        }
        if super::subnets(network).len() >= MAX_SUBNETS {
            return refuse(&format!("a network can have {MAX_SUBNETS} subnets"));
        }
        let mut control = client.control();
        let nodes = control
            .list_nodes(ListNodesRequest::default())
            .await?
            .into_inner()
            .nodes;
        if let Some(blocker) = blocker(network, &nodes) {
            return refuse(&format!(
                "{blocker}; give that server a current swarmd, or remove it"
            ));
        }
        let overlaps = |text: &str| {
            text.parse::<Ipv4Net>()
                .is_ok_and(|other| other.contains(&self.subnet) || self.subnet.contains(&other))
        };
        let networks = control
            .list_networks(ListNetworksRequest::default())
            .await?;
        for other in networks.into_inner().networks {
            if super::subnets(&other)
                .iter()
                .any(|config| overlaps(&config.subnet))
            {
                let name = &other.spec().annotations().name;
                return refuse(&format!(
                    "it overlaps the network {name}; choose another subnet"
                ));
            }
        }
        let reports = client.network_reports().await?;
        let mut routes = reports.iter().flat_map(|report| &report.routes);
        routes
            .find(|route| overlaps(route))
            .map_or(Ok(()), |route| {
                refuse(&format!(
                    "it overlaps a node's route to {route}; choose another subnet"
                ))
            })
    }
}
