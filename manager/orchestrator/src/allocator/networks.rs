//! Allocation of networks: subnets, gateways and VXLAN IDs, in the form that Docker engines read.

use std::collections::HashSet;

use ipnet::IpNet;
use skep_model::overlay::{NODE_LOCAL, OVERLAY};
use skep_proto::v1::{Driver, IpamConfig, IpamOptions, Network, ipam_config::AddressFamily};

use super::{
    context::Context,
    ledger::{Ledger, name},
    obstacle::Obstacle,
    pool::Pool,
    subnets::Pools,
};
use crate::{
    facts,
    networks::{check_ipam, driver, ipam, is_ingress, vni},
    time::Time,
};

/// The only IPAM driver. The managers themselves choose the addresses.
const IPAM_DRIVER: &str = "default";

/// Returns the place of a network in the order of allocation. The ingress network is the first, so that it has the
/// first subnet in every cluster. Then come the networks whose users have chosen a subnet.
pub(super) fn rank(network: Option<&Network>) -> (bool, bool) {
    let has_subnet = |network: &Network| ipam::subnets(network).next().is_some();
    network.map_or((true, true), |network| {
        (!is_ingress(network), !has_subnet(network))
    })
}

/// Returns the network with its subnets, gateways and VXLAN IDs.
pub(super) fn allocate(
    network: &Network,
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> Result<Network, Obstacle> {
    let spec = network.spec();
    let driver = driver(spec);
    let mut allocated = network.clone();
    if NODE_LOCAL.contains(&driver) {
        allocated.driver_state = Some(Driver {
            name: driver.to_owned(),
            ..Driver::default()
        });
        // Engines expect an IPAM driver, even without a name.
        allocated.ipam = Some(IpamOptions {
            driver: Some(Driver::default()),
            ..IpamOptions::default()
        });
        return Ok(allocated);
    }
    if driver != OVERLAY {
        return Err(Obstacle::Driver {
            network: name(network).to_owned(),
            driver: driver.to_owned(),
        });
    }
    let configs = subnets(network, ledger, context)?;
    let vnis = vnis(network, &configs, ledger, context)?;
    let options = spec.driver_config.as_ref().map(|driver| &driver.options);
    let mut options = options.cloned().unwrap_or_default();
    options.insert(vni::OPTION.to_owned(), vni::to_option(&vnis));
    allocated.driver_state = Some(Driver {
        name: OVERLAY.to_owned(),
        options,
    });
    allocated.ipam = Some(IpamOptions {
        driver: Some(ipam_driver(network)?),
        configs,
    });
    Ok(allocated)
}

fn ipam_driver(network: &Network) -> Result<Driver, Obstacle> {
    let requested = network.spec().ipam.as_ref();
    let mut driver = requested
        .and_then(|ipam| ipam.driver.clone())
        .unwrap_or_default();
    if driver.name.is_empty() {
        IPAM_DRIVER.clone_into(&mut driver.name);
    }
    if driver.name != IPAM_DRIVER {
        return Err(Obstacle::IpamDriver {
            network: name(network).to_owned(),
            driver: driver.name,
        });
    }
    Ok(driver)
}

/// Returns the requested subnets, or one from the pools of the cluster, with their gateways.
fn subnets(
    network: &Network,
    ledger: &Ledger,
    context: &Context<'_>,
) -> Result<Vec<IpamConfig>, Obstacle> {
    let spec = network.spec();
    let others = || ledger.networks(false).filter(|it| it.id != network.id);
    check_ipam(spec, others()).map_err(|error| Obstacle::Ipam {
        network: name(network).to_owned(),
        error,
    })?;
    let requested = spec.ipam.as_ref().map(|ipam| ipam.configs.clone());
    let mut configs = requested.unwrap_or_default();
    // The overlay driver needs an IPv4 subnet.
    if !configs
        .iter()
        .any(|config| net(config).is_some_and(|net| net.addr().is_ipv4()))
    {
        configs.insert(
            0,
            IpamConfig {
                family: AddressFamily::Ipv4.into(),
                ..IpamConfig::default()
            },
        );
    }
    for n in 0..configs.len() {
        let size = match net(&configs[n]) {
            // A subnet like 0.0.0.0/20 only requests the size.
            Some(net) if net.addr().is_unspecified() && net.addr().is_ipv4() => {
                Some(net.prefix_len())
            }
            Some(_) => None,
            None => Some(0),
        };
        if let Some(size) = size {
            let own: Vec<_> = configs.iter().filter_map(net).collect();
            configs[n].subnet = choose(network, size, &own, ledger, context)?.to_string();
        }
        if configs[n].gateway.is_empty() {
            let gateway = first_address(&configs[n]).unwrap_or_default();
            configs[n].gateway = gateway;
        }
    }
    Ok(configs)
}

/// Chooses a subnet from the pools of the cluster. `size` is 0 for the default prefix length.
fn choose(
    network: &Network,
    size: u8,
    own: &[IpNet],
    ledger: &Ledger,
    context: &Context<'_>,
) -> Result<IpNet, Obstacle> {
    let pools = Pools::of(facts::cluster(context.snapshot));
    let size = if size == 0 { pools.size } else { size };
    let own = own.iter().filter(|net| !net.addr().is_unspecified());
    // Subnets that other networks have requested count as used, even before they are allocated.
    let stored = || {
        let stored = context.snapshot.all::<Network>();
        stored.filter(|other| other.id != network.id)
    };
    let taken = |with_removed| {
        let allocated = ledger.networks(with_removed).chain(stored());
        let allocated = allocated.flat_map(|network| ipam::subnets(network));
        allocated.chain(own.clone().copied())
    };
    // A network that was removed a moment ago may still have tasks, so its subnet is reused last.
    let found = context.routes.avoid(|routes| {
        let free = |with_removed| {
            pools.first_free(size, taken(with_removed).chain(routes.iter().copied()))
        };
        free(true).or_else(|| free(false))
    });
    found.map(IpNet::from).ok_or_else(|| Obstacle::NoSubnet {
        network: name(network).to_owned(),
        size,
        pools: pools.to_string(),
    })
}

/// Returns one VXLAN ID for each IPv4 subnet.
fn vnis(
    network: &Network,
    configs: &[IpamConfig],
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> Result<Vec<u32>, Obstacle> {
    let refuse = |vni: String| Obstacle::Vni {
        network: name(network).to_owned(),
        vni,
    };
    let allocated = ledger.networks(true).filter(|it| it.id != network.id);
    let mut used: HashSet<u32> = allocated.flat_map(|it| ids(&it.driver_state)).collect();
    let requested = vni::of(network.spec().driver_config.as_ref());
    let mut vnis = requested.map_err(|text| refuse(text.to_owned()))?;
    for vni in &vnis {
        if !used.insert(*vni) {
            return Err(refuse(vni.to_string()));
        }
    }
    // IDs that other networks have requested count as used, even before they are allocated.
    let stored = context.snapshot.all::<Network>();
    used.extend(stored.flat_map(|it| ids(&it.spec().driver_config)));
    let subnets = configs.iter().filter_map(net);
    let needed = subnets.filter(|net| net.addr().is_ipv4()).count();
    while vnis.len() < needed {
        let next = ledger.next_vni(&used);
        let next = next.ok_or_else(|| Obstacle::NoVni(name(network).to_owned()))?;
        used.insert(next);
        vnis.push(next);
    }
    Ok(vnis)
}

pub(super) fn ids(driver: &Option<Driver>) -> Vec<u32> {
    vni::of(driver.as_ref()).unwrap_or_default()
}

fn net(config: &IpamConfig) -> Option<IpNet> {
    config.subnet.parse().ok()
}

/// Returns the first address of a subnet that is not reserved.
pub(super) fn first_address(config: &IpamConfig) -> Option<String> {
    let mut pool = Pool::of(&Network {
        ipam: Some(IpamOptions {
            configs: vec![config.clone()],
            ..IpamOptions::default()
        }),
        ..Network::default()
    });
    let address = pool.next(Time::default())?;
    Some(address.addr().to_string())
}
