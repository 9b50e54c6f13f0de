//! Allocation of tasks: an address in each network.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use skep_proto::{
    Shared,
    v1::{Endpoint, Network, NetworkAttachmentConfig, PortConfig, Service},
};
use skep_store::{Attachment, Task};

use super::{
    context::Context,
    ledger::{Ledger, User},
    obstacle::{Obstacle, Wait},
    ports,
    queue::Queue,
    services,
    shares::{Need, stack_of},
};
use crate::{
    dirty::has_version,
    networks::{is_node_local, requested},
};

/// Returns the task with its endpoint and its addresses. The ingress network comes first, then those of the spec.
///
/// `networks` and `services` contain the objects that could not be allocated. A task that depends on one of them
/// inherits its obstacle.
pub(super) fn allocate(
    task: &Task,
    ledger: &mut Ledger,
    context: &Context<'_>,
    networks: &Queue,
    services: &Queue,
) -> Result<Task, Wait> {
    let mut allocated = task.clone();
    let mut service = None;
    if !task.service_id.is_empty() {
        // The tasks of a removed service are removed soon.
        let stored = context.snapshot.get::<Service>(&task.service_id);
        let stored = stored.ok_or(Wait::Soon)?;
        if !services::is_allocated(stored, context) {
            let obstacle = services.obstacle(&stored.id).cloned();
            return Err(obstacle.map_or(Wait::Soon, Wait::Blocked));
        }
        if let Some(endpoint) = &stored.endpoint {
            allocated.endpoint = Some(Shared::pooled(&*endpoint_of(task, stored, endpoint)));
        }
        service = Some(&**stored);
    }
    let mut published = allocated.endpoint.iter().flat_map(|it| &it.ports);
    if published.any(ports::is_ingress) {
        let ingress = context.ingress().ok_or(Obstacle::NoIngress)?;
        let ingress = context.network(&ingress.id, networks)?;
        let config = NetworkAttachmentConfig::default();
        let attachment = attach(task, ingress, &config, ledger, context)?;
        allocated.networks.push(attachment);
    }
    for config in requested(task.spec(), service) {
        let network = context.network(&config.target, networks)?;
        let attachment = attach(task, network, config, ledger, context)?;
        allocated.networks.push(attachment);
    }
    Ok(allocated)
}

/// Returns the endpoint of a task. A task with an older spec keeps the host ports of that spec, like the tasks beside
/// it. The routing mesh sends it only those ports of the service that it listens on.
fn endpoint_of<'a>(task: &Task, service: &Service, current: &'a Endpoint) -> Cow<'a, Endpoint> {
    let own = task.endpoint.as_ref();
    let Some(own) = own.filter(|own| own.spec != current.spec && !has_version(service, task))
    else {
        return Cow::Borrowed(current);
    };
    let requested = own.spec.iter().flat_map(|spec| &spec.ports);
    let (mesh, host): (Vec<_>, Vec<_>) = requested.partition(|port| ports::is_ingress(port));
    let target = |port: &PortConfig| (port.protocol, port.target_port);
    let targets: BTreeSet<_> = mesh.into_iter().map(target).collect();
    let published = current.ports.iter();
    let published =
        published.filter(|port| ports::is_ingress(port) && targets.contains(&target(port)));
    Cow::Owned(Endpoint {
        spec: own.spec.clone(),
        ports: published.chain(host).cloned().collect(),
        virtual_ips: current.virtual_ips.clone(),
    })
}

fn attach(
    task: &Task,
    network: &Arc<Network>,
    config: &NetworkAttachmentConfig,
    ledger: &mut Ledger,
    context: &Context<'_>,
) -> Result<Attachment, Obstacle> {
    if is_node_local(network) {
        return Ok(Attachment::new(network, Vec::new(), config));
    }
    let (id, user) = (
        &task.id,
        User::NewTask(stack_of(task.service_annotations())),
    );
    ledger.check_share(network, &user, || {
        Need::of(context.snapshot, task, &network.id)
    })?;
    let addresses = if config.addresses.iter().all(String::is_empty) {
        let address = ledger.take(id, network, user, context.now)?;
        vec![address.to_string()]
    } else {
        let requested = config.addresses.iter().filter(|text| !text.is_empty());
        let taken = requested.map(|text| {
            let address = ledger.take_requested(id, network, user.clone(), text)?;
            Ok(address.to_string())
        });
        taken.collect::<Result<_, Obstacle>>()?
    };
    Ok(Attachment::new(network, addresses, config))
}
