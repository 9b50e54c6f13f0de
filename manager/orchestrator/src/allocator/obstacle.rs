//! The reasons why something cannot be allocated.

use std::net::IpAddr;

use thiserror::Error;

use super::shares::{Need, Stack};
use crate::networks::IpamError;

/// Why an allocation has to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The allocation waits for a write that is not in the snapshot yet. Users see no message.
    Soon,
    /// Something is missing or used up.
    Blocked(Obstacle),
}

impl From<Obstacle> for Wait {
    fn from(obstacle: Obstacle) -> Self {
        Self::Blocked(obstacle)
    }
}

/// A resource that is missing or exhausted. The text is the reason that users see in the status of a task.
///
/// Objects with equal obstacles wait for the same thing. So the text must not contain numbers that change while they
/// wait.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub(super) enum Obstacle {
    #[error("network {0} does not exist; create it, or detach the service from it")]
    NoNetwork(String),
    #[error(
        "cannot allocate network {network}: managers do not support the driver {driver}; use overlay, or a driver \
         without a swarm-wide network: bridge, host, ipvlan or macvlan"
    )]
    Driver { network: String, driver: String },
    #[error(
        "cannot allocate network {network}: managers do not support the IPAM driver {driver}; use default"
    )]
    IpamDriver { network: String, driver: String },
    #[error("cannot allocate network {network}: {error}")]
    Ipam { network: String, error: IpamError },
    #[error(
        "cannot allocate network {network}: no subnet of size /{size} is free in {pools}; remove a network that is \
         not needed, or create this one with a subnet of your own"
    )]
    NoSubnet {
        network: String,
        size: u8,
        pools: String,
    },
    #[error(
        "cannot allocate network {network}: its VXLAN ID {vni} is invalid or belongs to another network; choose one \
         from 1 to 16777215 that is free"
    )]
    Vni { network: String, vni: String },
    #[error(
        "cannot allocate network {0}: all VXLAN IDs are in use; remove a network that is not needed"
    )]
    NoVni(String),
    #[error(
        "network {network} is full: {size}, and each task, service and node on the network needs one; remove some of \
         them, or use a network with a larger subnet"
    )]
    Full { network: String, size: String },
    #[error(
        "network {network} is nearly full, and {} has used up its share; remove tasks or services, or add a subnet \
         with `swarmctl network grow`",
        owner(.stack)
    )]
    Share {
        network: String,
        stack: Stack,
        /// Each need has a limit of its own.
        need: Need,
    },
    #[error(
        "address {address} of network {network} is in use; request another one, or wait until its user has ended"
    )]
    AddressInUse { network: String, address: IpAddr },
    #[error("{address} is not an address of network {network}; request one of {subnets}")]
    NotInSubnet {
        network: String,
        address: String,
        subnets: String,
    },
    #[error(
        "service needs ingress network, but no ingress network is present; create one, or publish the ports in host \
         mode"
    )]
    NoIngress,
    #[error(
        "port '{port}' is already in use by service '{name}' ({id}) as an ingress port; publish another one, or change \
         that service"
    )]
    PortInUse { port: u32, name: String, id: String },
    #[error(
        "no {0} port from 30000 to 32767 is free; choose the published ports yourself, or remove a service"
    )]
    NoPort(String),
}

fn owner(stack: &str) -> String {
    match stack {
        "" => "this service".to_owned(),
        stack => format!("stack {stack}"),
    }
}
