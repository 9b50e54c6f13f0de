//! `swarmctl https switch`.

use std::{future::ready, time::Duration};

use clap::Args;
use skep_client::{
    Client,
    https::{Site, sites},
    reachability::{self, State, advice},
    resources, update_service,
};
use skep_model::{
    https::{self, PROXY, SETTINGS},
    node,
};
use skep_proto::{
    skep::HttpsSettings,
    v1::{
        ListNodesRequest, Node, NodeRole, PortConfig, Service, ServiceSpec, UpdateServiceRequest,
        node_spec::Availability, node_status::State as NodeState, port_config::PublishMode,
    },
};
use skep_proto_internal::preflight::{CheckServiceRequest, preflight_client::PreflightClient};
use skep_stack::state::all_services;
use tokio::time::{Instant, sleep};

use super::{
    proxy::{self, is_among, is_proxy, publishes},
    status::warning,
};
use crate::{
    Error,
    commands::{Session, service::WaitFlags},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The times for which the command waits for the user to free a port, for a task to do so, and for the next certificate.
const FREE_TIMEOUT: Duration = Duration::from_secs(600);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
const QUIET: WaitFlags = WaitFlags {
    detach: false,
    quiet: true,
    timeout: Some(Duration::from_secs(300)),
};

/// Move the ports 80 and 443 from your own proxy to the cluster's
///
/// Port 80 moves first, so that the leader can order the certificates. Port 443 follows when each domain has one.
/// The command removes the ports from a service that publishes them. If a process of the host has them, it waits until
/// you have freed them.
#[derive(Debug, Args)]
pub(crate) struct Switch {
    /// Switch even if a domain has no certificate, or its service does not answer
    #[arg(long)]
    force: bool,
}

async fn find_proxy(client: &Client) -> Result<Service, Error> {
    let found = all_services(client, None).await?.into_iter().find(is_proxy);
    found.ok_or_else(|| Error::Https(https::NOT_ENABLED.to_owned()))
}

fn ports(spec: &mut ServiceSpec) -> &mut Vec<PortConfig> {
    &mut spec.endpoint.get_or_insert_default().ports
}

/// Whether the tasks of a service hold one of these ports on their nodes.
fn has_host_port(spec: &ServiceSpec, numbers: &[u32]) -> bool {
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports.any(|port| is_among(port, numbers) && port.publish_mode() == PublishMode::Host)
}

fn release(spec: &mut ServiceSpec, numbers: &[u32]) {
    // With a rolling update, the first nodes would have no proxy until the last one has freed the port.
    if has_host_port(spec, numbers) {
        spec.update.get_or_insert_default().parallelism = 0;
    }
    ports(spec).retain(|port| !is_among(port, numbers));
}

async fn update(
    client: &Client,
    service: Service,
    change: impl Fn(&mut ServiceSpec),
) -> Result<Service, Error> {
    let request = |service: Service| {
        let mut spec = service.spec().clone();
        change(&mut spec);
        ready(Ok::<_, Error>(UpdateServiceRequest {
            service_version: service.meta().version,
            service_id: service.id,
            spec: Some(spec),
            ..Default::default()
        }))
    };
    Ok(Box::pin(update_service(client, service, request))
        .await?
        .service)
}

async fn active_managers(client: &Client) -> Result<Vec<Node>, Error> {
    let mut nodes = client
        .control()
        .list_nodes(ListNodesRequest::default())
        .await?
        .into_inner()
        .nodes;
    nodes.retain(|node| {
        node.role() == NodeRole::Manager
            && node.spec().availability() == Availability::Active
            && node.status().state() == NodeState::Ready
    });
    Ok(nodes)
}

/// Returns the names of the active managers on which any process listens on one of these ports now.
async fn hosts_with(client: &Client, numbers: &[u32]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for manager in &active_managers(client).await? {
        let request = CheckServiceRequest {
            spec: Some(proxy::service(PROXY)),
            node_id: manager.id.clone(),
            ports: numbers.to_vec(),
            only_ports: true,
        };
        let found = PreflightClient::new(client.channel())
            .check_service(request)
            .await?;
        if !found.into_inner().taken_ports.is_empty() {
            names.push(node::name(manager).to_owned());
        }
    }
    Ok(names)
}

fn lacks_certificate(site: &&Site) -> bool {
    !site.is_valid(jiff::Timestamp::now().as_second())
}

impl Switch {
    pub(super) async fn run(self, session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
        let (stored, services) = (find_proxy(client).await?, all_services(client, None).await?);
        let mut missing = Vec::new();
        for number in proxy::PORTS {
            if !publishes(&stored, &[number]) || is_blocked(client, number).await? {
                missing.push(number);
            }
        }
        let sites = sites(client, &services).await?;
        if missing.is_empty() {
            return session.print_line("The cluster's proxy has the ports 80 and 443.");
        } else if !self.force {
            check_sites(client, &sites).await?;
        }
        // A node takes a port that it has seen in use only after a pause, in case the process is restarting.
        if publishes(&stored, &missing) {
            let updated = update(client, stored, |spec| release(spec, &missing)).await?;
            QUIET.wait(session, client, &updated, false).await?;
        }
        if missing.contains(&443)
            && !self.force
            && sites.iter().any(|site| lacks_certificate(&site))
        {
            if missing.contains(&80) {
                take(session, client, &[80]).await?;
            }
            await_certificates(session, client).await?;
            missing = vec![443];
        }
        take(session, client, &missing).await?;
        session.print_warnings(&failures(client).await?)?;
        session.print_line("The cluster's proxy has the ports 80 and 443. Remove your old proxy, or its ports, from your files.")
    }
}

/// Whether no manager publishes a port of the proxy, because a process of its host has the port.
async fn is_blocked(client: &Client, number: u32) -> Result<bool, Error> {
    let (reports, managers) = (
        client.network_reports().await?,
        active_managers(client).await?,
    );
    let blocked = reports
        .iter()
        .filter(|report| report.tcp_ports.contains(&number));
    let is_blocked = |manager: &Node| blocked.clone().any(|report| report.node_id == manager.id);
    Ok(managers.iter().all(is_blocked))
}

/// Returns a sentence for each domain that does not answer.
async fn failures(client: &Client) -> Result<Vec<String>, Error> {
    let checks = reachability::fresh(client, Vec::new()).await?;
    let failing = checks
        .iter()
        .filter(|check| !check.is_port && check.state() != State::Up);
    Ok(failing.map(advice).collect())
}

/// Fails if the proxy would serve nothing, or a service that does not answer.
async fn check_sites(client: &Client, sites: &[Site]) -> Result<(), Error> {
    let problem = match failures(client).await?.pop() {
        Some(failure) => failure,
        None if sites.is_empty() => {
            "no service has a domain; deploy your services with the label skep.domain first"
                .to_owned()
        }
        None => return Ok(()),
    };
    Err(Error::Https(format!(
        "{problem}. Nothing was changed; --force switches anyway"
    )))
}

/// Moves ports to the proxy, and waits until it serves them. After a failure, a service gets its ports back.
async fn take(session: &mut Session<'_>, client: &Client, numbers: &[u32]) -> Result<(), Error> {
    let list = Vec::from_iter(numbers.iter().map(u32::to_string)).join(" and ");
    let mut owners = all_services(client, None).await?;
    owners.retain(|service| !is_proxy(service) && publishes(service, numbers));
    let mut changed = Vec::new();
    let moved = async {
        for service in &owners {
            session.print_line(&format!(
                "Removing port {list} from {}.",
                service.spec().annotations().name
            ))?;
            changed.push(update(client, service.clone(), |spec| release(spec, numbers)).await?);
        }
        // A node keeps a port of the routing mesh for the next service.
        if owners.is_empty()
            || owners
                .iter()
                .any(|service| has_host_port(service.spec(), numbers))
        {
            await_free(session, client, numbers, &list, owners.is_empty()).await?;
        }
        let add =
            |spec: &mut ServiceSpec| ports(spec).extend(numbers.iter().copied().map(proxy::port));
        let updated = update(client, find_proxy(client).await?, add).await?;
        QUIET.wait(session, client, &updated, false).await
    };
    let result = moved.await;
    // After Ctrl-C, the managers complete the update of the proxy.
    if matches!(result, Ok(()) | Err(Error::Interrupted)) {
        return result;
    }
    for (old, service) in owners.iter().zip(changed) {
        let name = &old.spec().annotations().name;
        session.print_warnings(&[
            match Box::pin(give_back(client, service, old.spec(), numbers)).await {
                Ok(()) => format!("{name} has port {list} again"),
                Err(error) => format!("cannot give port {list} back to {name}: {error}"),
            },
        ])?;
    }
    result
}

/// Restores the spec that a service had before its ports went to the proxy.
async fn give_back(
    client: &Client,
    service: Service,
    old: &ServiceSpec,
    numbers: &[u32],
) -> Result<(), Error> {
    // The proxy still has the ports if its update has paused or exceeded the timeout.
    let proxy = find_proxy(client).await?;
    if publishes(&proxy, numbers) {
        update(client, proxy, |spec| release(spec, numbers)).await?;
    }
    update(client, service, |spec| spec.clone_from(old)).await?;
    Ok(())
}

/// With `asks`, the user must free the ports. Otherwise the old task of a service is about to stop.
async fn await_free(
    session: &mut Session<'_>,
    client: &Client,
    numbers: &[u32],
    list: &str,
    mut asks: bool,
) -> Result<(), Error> {
    let deadline = Instant::now() + if asks { FREE_TIMEOUT } else { STOP_TIMEOUT };
    loop {
        let hosts = hosts_with(client, numbers).await?.join(", ");
        if hosts.is_empty() {
            return Ok(());
        } else if Instant::now() > deadline {
            return Err(Error::Https(format!(
                "a process on {hosts} still uses port {list}; stop it, and repeat the command"
            )));
        } else if std::mem::take(&mut asks) {
            let action = if numbers == [80] {
                "Let it listen only on 443"
            } else {
                "Stop it"
            };
            session.print_line(&format!(
                "A process on {hosts} uses port {list}. {action} now; the switch then continues."
            ))?;
            session.io.out.flush()?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn await_certificates(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    session.print_line("The cluster's proxy has port 80. Waiting for the certificates.")?;
    session.io.out.flush()?;
    // Orders have failed while the old proxy had the port.
    resources::change(client, SETTINGS, None, |settings: &mut HttpsSettings| {
        settings.round += 1
    })
    .await?;
    let (services, mut fewest, mut since) = (
        all_services(client, None).await?,
        usize::MAX,
        Instant::now(),
    );
    loop {
        let sites = sites(client, &services).await?;
        let lacking = Vec::from_iter(sites.iter().filter(lacks_certificate));
        let Some(first) = lacking.first() else {
            return Ok(());
        };
        if lacking.len() < fewest {
            (fewest, since) = (lacking.len(), Instant::now());
        } else if since.elapsed() > ORDER_TIMEOUT {
            let problem = warning(first)
                .unwrap_or_else(|| format!("{} has no certificate yet", first.domain));
            return Err(Error::Https(format!(
                "{problem}. Your old proxy keeps port 443; repeat the command, or add --force"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
