//! Encrypts the networks of a new cluster on public addresses, if packets pass the tunnel between all of its servers.

use std::time::Duration;

use futures_util::future::join_all;
use skep_client::{Client, doctor::has_public_overlays, lookup};
use skep_model::{
    labels::ENCRYPT,
    node::{self, has_plugin, label},
    overlay,
};
use skep_proto::v1::{
    ContainerSpec, CreateServiceRequest, KeyRotation, ListServicesRequest, Node, PortConfig,
    RemoveServiceRequest, ReplicatedService, ServiceSpec, service_spec::Mode, task_spec::Runtime,
};

use super::super::change;
use crate::{
    Error,
    commands::Session,
    servers::{Server, View},
};

/// The service without tasks that exists during the proof. Its port makes all nodes set up the ingress network, whose
/// load balancers answer each other. If it is left over, the proof was interrupted.
const PROBE: &str = "skep-setup-tunnel";

/// The decision about encrypting the traffic between the nodes.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    Encrypted,
    /// It is plain, which the user has set or which no public address makes a risk.
    Plain,
    /// It is plain on public addresses. The text says why.
    Exposed(String),
    /// It is encrypted if the proof succeeds.
    Prove,
}

/// Whether the cluster encrypts all networks. `None` if nobody has set that.
pub(super) fn setting(view: &View) -> Option<bool> {
    ENCRYPT.get(&view.cluster.spec().annotations().labels)
}

/// `services` has the names of all services, and `named` the IDs of the nodes to which this command has logged in.
fn choose(view: &View, services: &[&str], named: &[&str], is_declined: bool) -> Choice {
    let is_used = services.iter().any(|name| *name != PROBE);
    let is_whole = view.nodes.iter().all(|node| named.contains(&&*node.id));
    let is_resumed = services.contains(&PROBE) && !is_used && is_whole;
    let unable = view.nodes.iter().filter(|node| has_overlays(node));
    let mut unable = unable.filter(|node| label(node, overlay::PUBLIC_KEY).is_none());
    let reason = match setting(view) {
        Some(true) if !is_resumed => return Choice::Encrypted,
        Some(false) => return Choice::Plain,
        _ if !view.nodes.iter().any(has_public_overlays) => return Choice::Plain,
        _ if is_declined => "--no-encryption was given".to_owned(),
        _ if is_used => "setup changes no cluster that has services".to_owned(),
        _ if !is_whole => "setup can test the tunnel only if all servers are named".to_owned(),
        _ => match unable.next() {
            Some(node) => inability(node),
            None => return Choice::Prove,
        },
    };
    Choice::Exposed(reason)
}

fn has_overlays(node: &Node) -> bool {
    has_plugin(node, "Network", overlay::PLUGIN)
}

fn inability(node: &Node) -> String {
    let reason = label(node, overlay::NO_ENCRYPTION).unwrap_or("it reports no key");
    format!("{} cannot encrypt ({reason})", node::name(node))
}

/// Asks a user at a terminal before a new cluster begins that cannot encrypt its traffic between public addresses.
pub(super) fn ask(
    session: &mut Session<'_>,
    servers: &[Server],
    is_tunnel_closed: bool,
) -> Result<(), Error> {
    let unable = servers.iter().find(|server| server.facts.lacks_wireguard);
    let reason =
        unable.map(|server| format!("the kernel of {} lacks WireGuard", server.facts.host));
    let reason =
        reason.or_else(|| is_tunnel_closed.then(|| "the port for the tunnel is closed".to_owned()));
    let Some(reason) = reason.filter(|_| servers.len() > 1 && session.io.input.is_none()) else {
        return Ok(());
    };
    let question = format!(
        "The traffic between the servers would cross the internet as plain text, because {reason}. Continue?"
    );
    session.io.confirm(&question).map_err(|_| {
        Error::Servers(
            "no server was changed; fix the cause and repeat the command, or add --no-encryption"
                .to_owned(),
        )
    })
}

/// Encrypts the cluster if that is due and works. Returns a sentence about the result, unless that was a warning.
pub(super) async fn arrange(
    session: &mut Session<'_>,
    client: &Client,
    servers: &mut [Server],
    is_declined: bool,
    limit: Duration,
) -> Result<Option<&'static str>, Error> {
    let view = View::read(client).await?;
    let services = client
        .control()
        .list_services(ListServicesRequest::default())
        .await?;
    let services = services.into_inner().services;
    let names = Vec::from_iter(
        services
            .iter()
            .map(|service| &*service.spec().annotations().name),
    );
    let named = Vec::from_iter(servers.iter().map(Server::node_id));
    let mut choice = choose(&view, &names, &named, is_declined);
    if choice == Choice::Prove || names.contains(&PROBE) {
        if choice == Choice::Prove {
            session.print_line("testing the encrypted tunnel between all servers")?;
            set(client, Some(true)).await?;
            if !names.contains(&PROBE) {
                create_probe(client).await?;
            }
            // A tunnel comes up much sooner than a node, and a closed port uses up the whole time.
            let proven = Box::pin(prove(client, servers, limit / 4)).await;
            choice = proven.map_or_else(Choice::Exposed, |()| Choice::Encrypted);
        }
        if matches!(choice, Choice::Exposed(_)) {
            set(client, None).await?;
        }
        let service_id = lookup::service(client, PROBE).await?.id;
        client
            .control()
            .remove_service(RemoveServiceRequest { service_id })
            .await?;
    }
    match choice {
        Choice::Exposed(reason) => {
            session.print_warnings(&[format!(
                "the traffic between the nodes is plain text on public addresses, because {reason}; \
                 to encrypt it later: swarmctl cluster update --encrypt-networks"
            )])?;
            Ok(None)
        }
        Choice::Plain => Ok(Some(
            "The traffic between the nodes is plain text. To encrypt it: swarmctl cluster update --encrypt-networks",
        )),
        Choice::Encrypted | Choice::Prove => {
            let unable = view
                .nodes
                .iter()
                .filter(|node| label(node, overlay::NO_ENCRYPTION).is_some());
            let warnings = unable
                .map(|node| format!("{}, so it gets no tasks with networks", inability(node)));
            session.print_warnings(&Vec::from_iter(warnings))?;
            Ok(Some("The traffic between the nodes is encrypted."))
        }
    }
}

async fn set(client: &Client, value: Option<bool>) -> Result<(), Error> {
    let cluster = lookup::cluster(client, "default").await?;
    let changed = change(client, cluster, KeyRotation::default(), |spec| {
        let labels = &mut spec.annotations_mut().labels;
        labels.remove(ENCRYPT.name);
        labels.extend(value.map(|value| (ENCRYPT.name.to_owned(), value.to_string())));
    });
    Box::pin(changed).await.map(drop)
}

async fn create_probe(client: &Client) -> Result<(), Error> {
    let mut spec = ServiceSpec {
        mode: Some(Mode::Replicated(ReplicatedService { replicas: 0 })),
        ..ServiceSpec::default()
    };
    PROBE.clone_into(&mut spec.annotations_mut().name);
    let container = ContainerSpec {
        image: "scratch".to_owned(),
        ..ContainerSpec::default()
    };
    spec.task_mut().runtime = Some(Runtime::Container(container));
    spec.endpoint
        .get_or_insert_default()
        .ports
        .push(PortConfig {
            target_port: 9,
            ..PortConfig::default()
        });
    let request = CreateServiceRequest { spec: Some(spec) };
    client.control().create_service(request).await?;
    Ok(())
}

/// The load balancer of a node in the ingress network.
struct Balancer<'a> {
    node: &'a Node,
    network_id: &'a str,
    address: &'a str,
}

impl<'a> Balancer<'a> {
    fn of(node: &'a Node) -> Option<Self> {
        node.attachments.iter().find_map(|attachment| {
            let network = attachment.network.as_ref()?;
            network.spec().ingress.then_some(Self {
                node,
                network_id: &network.id,
                address: attachment.addresses.first()?.split('/').next()?,
            })
        })
    }
}

/// Lets each node ask all others inside of the ingress network, which is encrypted by now.
async fn prove(client: &Client, servers: &mut [Server], limit: Duration) -> Result<(), String> {
    let view = View::wait(client, limit, async |view| {
        let mut nodes = view.nodes.iter().filter(|node| has_overlays(node));
        match nodes.find(|node| Balancer::of(node).is_none()) {
            Some(node) => Err(format!(
                "{} is not in the ingress network",
                node::name(node)
            )),
            None => Ok(()),
        }
    })
    .await?;
    let balancers = &Vec::from_iter(view.nodes.iter().filter_map(Balancer::of));
    let mut proofs = Vec::new();
    for server in servers {
        let Some(own) = balancers.iter().find(|own| own.node.id == server.node_id()) else {
            continue;
        };
        proofs.push(async move {
            let others = balancers.iter().filter(|other| other.node.id != own.node.id);
            let addresses = others.clone().map(|other| other.address);
            let arguments = Vec::from_iter([own.network_id].into_iter().chain(addresses));
            let name = node::name(own.node);
            let silent = server.wait("tunnel", limit, &arguments).await;
            let silent = silent.map_err(|error| format!("the test fails on {name} ({error})"))?;
            let silent = others.filter(|other| silent.lines().any(|line| line == other.address));
            match Vec::from_iter(silent.map(|other| node::name(other.node))).join(", ") {
                names if names.is_empty() => Ok(()),
                names => Err(format!(
                    "the tunnel from {name} to {names} does not work (open UDP port 4790 between them)"
                )),
            }
        });
    }
    join_all(proofs).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::PluginDescription;

    use super::*;

    /// Returns two nodes that can encrypt. The second one has this address.
    fn view(address: &str, setting: Option<bool>) -> View {
        let mut view = View::of("LW");
        let labels = &mut view.cluster.spec_mut().annotations_mut().labels;
        labels.extend(setting.map(|value| (ENCRYPT.name.to_owned(), value.to_string())));
        view.nodes[1].status_mut().addr = address.to_owned();
        for node in &mut view.nodes {
            let engine = node
                .description
                .get_or_insert_default()
                .engine
                .get_or_insert_default();
            engine
                .labels
                .insert(overlay::PUBLIC_KEY.to_owned(), "key".to_owned());
            engine.plugins.push(PluginDescription {
                r#type: "Network".to_owned(),
                name: overlay::PLUGIN.to_owned(),
            });
        }
        view
    }

    #[test]
    fn only_an_unused_cluster_with_a_public_address_is_changed() {
        const ALL: &[&str] = &["n1", "n2"];
        for (address, setting, services, named, is_declined, expected) in [
            ("1.2.3.4", None, &[][..], ALL, false, "Prove"),
            ("10.0.0.2", None, &[], ALL, false, "Plain"),
            ("1.2.3.4", None, &[], ALL, true, "--no-encryption"),
            ("1.2.3.4", None, &["web"], ALL, false, "has services"),
            ("1.2.3.4", None, &[], &["n1"], false, "all servers"),
            ("1.2.3.4", Some(false), &[], ALL, false, "Plain"),
            ("1.2.3.4", Some(true), &["web"], &["n1"], false, "Encrypted"),
            ("1.2.3.4", Some(true), &[PROBE], ALL, false, "Prove"),
            (
                "1.2.3.4",
                Some(true),
                &[PROBE, "web"],
                ALL,
                false,
                "Encrypted",
            ),
        ] {
            let choice = choose(&view(address, setting), services, named, is_declined);
            assert!(
                format!("{choice:?}").contains(expected),
                "{choice:?} for {expected}"
            );
        }
        let mut view = view("1.2.3.4", None);
        view.nodes[0]
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default()
            .labels
            .clear();
        let reason = "n1 cannot encrypt (it reports no key)".to_owned();
        assert_eq!(choose(&view, &[], ALL, false), Choice::Exposed(reason));
    }
}
