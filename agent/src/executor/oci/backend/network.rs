//! Connects a container to its networks.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, ToSocketAddrs as _},
    os::unix::fs::symlink,
};

use skep_model::{
    compose,
    drill::{self, Repository},
    link_local,
};
use skep_network::{
    Attachment, Sandbox, Upstream,
    bridge::{self, Connection, Port, Request},
    containment::{Allowed, Containment},
};
use skep_proto::v1;
use tokio::runtime::Handle;

use super::OciBackend;
use crate::executor::{
    Failure,
    container::is_isolated,
    oci::{
        etc,
        setup::{ContainerSetup, Network},
    },
};

impl OciBackend {
    /// Waits until the node has the overlay networks of the container.
    pub(super) async fn attachments(
        &self,
        setup: &ContainerSetup,
    ) -> Result<Vec<Attachment>, Failure> {
        let mut all = Vec::new();
        for network in &setup.overlays {
            let networks = self
                .networks
                .as_ref()
                .map_err(|why| Failure::Fatal(network.refusal(why)))?;
            all.push(network.attachment(networks, &self.container.id).await?);
        }
        Ok(all)
    }

    /// Waits until the container whose network this one shares has that network.
    pub(super) async fn owner_network(&self, setup: &ContainerSetup) -> Result<(), Failure> {
        let Some(owner) = self
            .owner
            .as_ref()
            .filter(|_| setup.network == Network::Shared)
        else {
            return Ok(());
        };
        match bridge::path(owner).exists() {
            true => Ok(()),
            false => Err(Failure::Temporary(
                "this task shares the network of another task, which has not started yet"
                    .to_owned(),
            )),
        }
    }

    /// Gives the container the namespace and the name servers of its owner.
    fn share(&self) -> io::Result<()> {
        let (owner, bundle) = (
            self.owner.as_ref().ok_or(io::ErrorKind::NotFound)?,
            &self.container.bundle,
        );
        for name in ["etc/hosts", "etc/resolv.conf"] {
            fs::copy(owner.join(name), bundle.join(name))?;
        }
        let _ = fs::remove_file(bridge::path(bundle));
        symlink(bridge::path(owner), bridge::path(bundle))
    }

    /// Takes the running container of a task off the bridge, if an earlier version has put it there.
    pub(in super::super) fn isolate(&self, task: &v1::Task) {
        if is_isolated(task)
            && let Err(error) = Connection::isolate(&self.container.bundle)
        {
            tracing::warn!(task_id = task.id, %error, "cannot isolate a container");
        }
    }

    /// Returns the address at which a container reaches this host, if its extra hosts need it. Blocks.
    pub(super) fn gateway(&self, setup: &ContainerSetup) -> Result<Ipv4Addr, String> {
        if setup.network == Network::Host || !etc::needs_gateway(setup) {
            return Ok(Ipv4Addr::LOCALHOST);
        }
        let bridge = self.host.bridge.as_ref()?.ensure();
        bridge.map(|it| it.gateway()).map_err(|it| it.to_string())
    }

    /// Connects the overlay networks, and returns what remains for the monitor. The returned namespace must stay open
    /// until the monitor has it. Blocks.
    pub(super) fn connect(
        &self,
        setup: &ContainerSetup,
        network: Network,
    ) -> Result<(Option<Request>, Option<File>), String> {
        let repositories = drill::allowed(&setup.task);
        if network == Network::Host && repositories.is_some() {
            return Err("a drill cannot isolate a task in the network of its host".to_owned());
        }
        if network == Network::Shared {
            self.share()
                .map_err(|error| format!("cannot share the network of another task: {error}"))?;
        }
        if matches!(network, Network::Host | Network::Shared) {
            return Ok((None, None));
        }
        let attachments = Handle::current()
            .block_on(self.attachments(setup))
            .map_err(|it| it.to_string())?;
        let has_way_out = network == Network::Bridge || attachments.iter().any(|it| !it.internal);
        if !has_way_out && !setup.ports.is_empty() {
            return Err("ports cannot be published with mode=host, because all networks of the task are internal; \
                        add another network"
                .to_owned());
        }
        let bridge = has_way_out.then(|| {
            self.host
                .bridge
                .as_ref()?
                .ensure()
                .map_err(|it| it.to_string())
        });
        // Other services cannot reach the address in the ingress network, which is the last.
        let named = setup
            .overlays
            .iter()
            .filter(|it| !it.is_ingress)
            .count()
            .max(1);
        let has_resolver = match network {
            Network::Overlay => true,
            Network::Bridge if self.networks.is_ok() => {
                etc::fall_back_to_resolver(&self.container.bundle.join("etc"))
                    .map_err(|error| format!("cannot write the files for /etc: {error}"))?
            }
            _ => false,
        };
        let request = Request {
            bridge: bridge.transpose()?,
            ports: setup.ports.iter().map(Port::of).collect::<Result<_, _>>()?,
            hostname: etc::names(setup),
            overlays: attachments
                .iter()
                .take(named)
                .map(|it| it.address.addr())
                .collect(),
            has_resolver,
            is_isolated: is_isolated(&setup.task),
            blocks_link_local: link_local::is_blocked(&setup.task),
            containment: repositories
                .as_deref()
                .map(resolve)
                .transpose()?
                .map(|allowed| Containment {
                    overlays: attachments.len(),
                    allowed,
                }),
        };
        let (Ok(networks), true) = (&self.networks, has_resolver) else {
            return Ok((Some(request), None));
        };
        let upstream = match setup.servers.clone() {
            servers if servers.is_empty() && has_way_out => Upstream::Host,
            servers => Upstream::Servers(servers),
        };
        // The redirection makes the kernel track all connections, which a container with one way in can spare.
        let has_other_ways = attachments.len() > 1 || !setup.ports.is_empty();
        let host_address = request
            .overlays
            .first()
            .copied()
            .filter(|_| has_other_ways && compose::follows(setup.task.spec()));
        let (id, bundle) = (&self.container.id, &self.container.bundle);
        let namespace = bridge::create_namespace(bundle).and_then(|namespace| {
            let sandbox = Sandbox::new(id, bridge::path(bundle), attachments, upstream)?;
            Handle::current()
                .block_on(networks.attach(sandbox.with_host_address(host_address)))
                .map(|()| namespace)
        });
        let namespace = namespace
            .map_err(|error| format!("cannot connect the container to its networks: {error}"))?;
        Ok((Some(request), Some(namespace)))
    }
}

/// Returns all addresses of the repositories of a drill. Blocks.
fn resolve(repositories: &[Repository]) -> Result<Vec<Allowed>, String> {
    let mut allowed = Vec::new();
    for repository @ Repository { host, port } in repositories {
        let addresses = (&**host, *port)
            .to_socket_addrs()
            .map_err(|error| format!("cannot find the repository {repository}: {error}"))?;
        allowed.extend(addresses.map(|address| Allowed {
            host: host.clone(),
            address,
        }));
    }
    Ok(allowed)
}
