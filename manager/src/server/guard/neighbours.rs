//! Decides whether a service takes what belongs to other stacks or to the cluster. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    routes::proxy::Proxies,
    service::service_networks,
    team::{
        self,
        middlewares::Middlewares,
        proxies::{self, Claim},
        quota,
    },
    user::PORT_RECORD,
};
use skep_orchestrator::networks::{conflicts::Hosts, native};
use skep_proto::{
    skep::UserPort,
    v1::{
        Cluster, NetworkAttachmentConfig, Node, PortConfig, Service, ServiceSpec,
        port_config::Protocol,
    },
};

use super::{
    facts::Facts,
    owners::check_name,
    sight::{self, Owned as _},
    stack_of,
};
use crate::users::record;

/// Returns the ports that a spec publishes, and `stored` does not.
pub(super) fn new_ports<'a>(
    spec: &'a ServiceSpec,
    stored: Option<&'a ServiceSpec>,
) -> impl Iterator<Item = &'a PortConfig> {
    let ports = |spec: &'a ServiceSpec| spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let number = |port: &PortConfig| (port.protocol, port.published_port);
    ports(spec).filter(move |port| {
        port.published_port != 0
            && stored
                .into_iter()
                .flat_map(ports)
                .all(|old| number(old) != number(port))
    })
}

fn attachments(spec: &ServiceSpec) -> impl Iterator<Item = &NetworkAttachmentConfig> {
    service_networks(spec).iter().chain(&spec.task().networks)
}

impl Facts {
    fn other_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| !self.owns(service.spec().annotations()))
    }

    /// Refuses the ports that the cluster or a program of a node listens on.
    pub(super) fn check_ports(
        &self,
        spec: &ServiceSpec,
        stored: Option<&ServiceSpec>,
        hosts: &Hosts,
    ) -> Result<(), String> {
        let of_cluster = self
            .snapshot
            .all::<Cluster>()
            .next()
            .map_or(0, |cluster| cluster.vxlanudp_port);
        let of_users = record::<UserPort>(&self.snapshot, PORT_RECORD).map(|record| record.port);
        for port in new_ports(spec, stored) {
            let (number, mut reports) = (port.published_port, hosts.reports.iter());
            let is_taken = match port.protocol() {
                // An admin decides by starting the proxy first.
                _ if team::LOW_PORTS.contains(&number) => false,
                Protocol::Udp => reports.any(|report| report.udp_ports.contains(&number)),
                _ => reports.any(|report| report.tcp_ports.contains(&number)),
            };
            // Encrypted traffic has the port after that of VXLAN.
            let mut overlays = self
                .snapshot
                .all::<Node>()
                .map(|node| native::port(node, of_cluster));
            if is_taken
                || of_users == Some(number)
                || hosts.manager_ports.contains(&number)
                || overlays.any(|vxlan| [vxlan, vxlan + 1].contains(&number))
            {
                return Err(team::needs_admin(&format!(
                    "the published port {number}, which the cluster or a server needs"
                )));
            }
        }
        Ok(())
    }

    /// Refuses the ports of other stacks. The leader would name their services, and lets two share a port in host mode.
    pub(super) fn check_published(
        &self,
        spec: &ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), String> {
        let taken = self.other_services().flat_map(|other| {
            let wished = other
                .spec()
                .endpoint
                .iter()
                .flat_map(|endpoint| &endpoint.ports);
            wished.chain(other.endpoint.iter().flat_map(|endpoint| &endpoint.ports))
        });
        let taken = BTreeSet::from_iter(taken.map(|port| (port.protocol, port.published_port)));
        match new_ports(spec, stored)
            .find(|port| taken.contains(&(port.protocol, port.published_port)))
        {
            Some(port) => Err(format!(
                "another stack publishes the port {}; choose another port",
                port.published_port
            )),
            None => Ok(()),
        }
    }

    /// Refuses the names and addresses with which a guest of a network would get the traffic of others.
    pub(super) fn check_shared_networks(
        &self,
        spec: &ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), String> {
        for attachment in attachments(spec).filter(|new| {
            stored
                .into_iter()
                .flat_map(attachments)
                .all(|old| old != *new)
        }) {
            let network = self
                .networks
                .iter()
                .find(|network| network.id == attachment.target);
            let Some(network) = network.filter(|network| !self.owns(&network.annotations)) else {
                continue;
            };
            let (guests, place) = (
                sight::guests(&self.snapshot, &network.id),
                &network.annotations.name,
            );
            if attachment
                .addresses
                .iter()
                .any(|address| !address.is_empty())
            {
                return Err(team::needs_admin(&format!(
                    "fixed addresses in the shared network {place}"
                )));
            }
            let mut taken = BTreeSet::new();
            for other in self.other_services() {
                taken.insert(other.spec().annotations().name.to_lowercase());
                // Compose gives each guest its short name, such as `web`, so guests cannot rely on those.
                if !stack_of(other.labels())
                    .is_some_and(|stack| guests.iter().any(|stacks| stacks.contains(stack)))
                {
                    let there =
                        attachments(other.spec()).filter(|other| other.target == network.id);
                    taken.extend(
                        there
                            .flat_map(|other| &other.aliases)
                            .map(|alias| alias.to_lowercase()),
                    );
                }
            }
            for name in attachment.aliases.iter().chain([&spec.annotations().name]) {
                check_name(self.services.iter(), &self.stack, name)?;
                if name.contains('.') || taken.contains(&name.to_lowercase()) {
                    return Err(format!(
                        "the name {name} has a dot or belongs to another service in the shared network {place}; choose another"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Refuses the settings with which a reverse proxy would give a service the requests of others.
    pub(super) fn check_proxies(
        &self,
        spec: &ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), String> {
        let (claims, old) = (
            proxies::claims(spec),
            stored.map(proxies::settings).unwrap_or_default(),
        );
        let settings = &proxies::settings(spec) - &old;
        // The cluster's proxy reaches the services of all stacks.
        let asked = settings.iter().filter(|_| self.has_proxy());
        for host in asked.filter_map(proxies::Setting::asked_host) {
            if host.contains('.') || !team::is_volume_of(host, &self.stack.to_lowercase()) {
                return Err(team::needs_admin(&format!(
                    "forwardAuth to a host other than a service of the stack, such as http://{}_auth",
                    self.stack
                )));
            }
            check_name(self.services.iter(), &self.stack, host)?;
        }
        if let Some(setting) = settings
            .iter()
            .find(|setting| !setting.is_contained(&claims))
        {
            return Err(team::needs_admin(&format!(
                "this value of {}, because it can affect other stacks; a rule must name its domains, and a router only objects of its stack",
                setting.key
            )));
        }
        self.check_names(spec, stored, &claims)
    }

    /// Refuses the domains and the Traefik objects of other stacks. `claims` are those of `spec`.
    fn check_names(
        &self,
        spec: &ServiceSpec,
        stored: Option<&ServiceSpec>,
        claims: &BTreeSet<Claim>,
    ) -> Result<(), String> {
        let specs = Vec::from_iter(self.services.iter().map(Service::spec));
        let is_scoped = Proxies::of(&specs).has_scoped_names();
        // The names that a proxy may look up in another stack.
        let shared = |spec: &ServiceSpec| match is_scoped {
            true => &proxies::references(spec) - &proxies::own_names(spec),
            false => proxies::references(spec),
        };
        // This includes stored labels, because a new image would receive the headers of the middleware.
        let (own_shared, name) = (shared(spec), &spec.annotations().name);
        let others = specs
            .iter()
            .copied()
            .filter(|other| other.annotations().name != *name);
        let foreign = match own_shared.is_empty() {
            true => Vec::new(),
            false => Middlewares::of(others.chain([spec])).foreign(spec),
        };
        let mut foreign = foreign.into_iter().map(|foreign| foreign.name);
        if let Some(name) =
            foreign.find(|name| own_shared.contains(&Claim::Name(format!("middlewares.{name}"))))
        {
            return Err(format!(
                "another stack has the middleware {name}; define one with another name in the labels of {}",
                self.stack
            ));
        }
        let new = claims - &stored.map(proxies::claims).unwrap_or_default();
        let newly_shared = &own_shared - &stored.map(shared).unwrap_or_default();
        let others = self
            .other_services()
            .filter(|_| !new.is_empty() || !newly_shared.is_empty());
        // A stack may move its own definition to another service, although an admin has shared it.
        let own = self.own_services().filter(|_| !new.is_empty());
        let own = BTreeSet::from_iter(own.flat_map(|own| proxies::claims(own.spec())));
        let mut taken = others.flat_map(|other| {
            let mut theirs = proxies::claims(other.spec());
            theirs.retain(|claim| match claim {
                Claim::Name(_) if is_scoped => newly_shared.contains(claim),
                _ => new.contains(claim),
            });
            &theirs | &(&(&shared(other.spec()) - &own) & &new)
        });
        match taken.next() {
            Some(Claim::Domain(domain)) => Err(format!(
                "another stack has the domain {domain}; choose another domain"
            )),
            Some(Claim::Name(name)) => Err(format!(
                "another stack has {name} in its labels for the proxy; choose another name"
            )),
            None => Ok(()),
        }
    }

    /// Checks the limits of the stack, if it gets the specs `new` and loses the services `removed`.
    pub(super) fn check_limits(
        &self,
        new: &[&ServiceSpec],
        removed: &[String],
    ) -> Result<(), String> {
        let is_gone = |name: &String| {
            removed.contains(name) || new.iter().any(|spec| spec.annotations().name == *name)
        };
        for (stacks, limits) in
            sight::limits(&self.snapshot).filter(|(stacks, _)| stacks.contains(&self.stack))
        {
            let counted = self.services.iter().filter(|service| {
                stack_of(service.labels()).is_some_and(|stack| stacks.contains(stack))
            });
            let before = Vec::from_iter(counted.map(Service::spec));
            let kept = before.iter().filter(|spec| {
                !(self.owns(spec.annotations()) && is_gone(&spec.annotations().name))
            });
            let change = quota::Change {
                after: kept.chain(new).copied().collect(),
                before,
                nodes: self.snapshot.count::<Node>() as u64,
            };
            change.check(&stacks, limits.value().map_err(|error| error.to_string())?)?;
        }
        Ok(())
    }
}
