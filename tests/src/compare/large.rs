//! A large cluster loses its leader. Each task has two networks, and its service has ten labels.

use std::{collections::BTreeSet, path::Path, time::Instant};

use anyhow::{Context as _, ensure};
use skep_proto::{
    id,
    v1::{
        CreateNetworkRequest, GetNodeRequest, IpamConfig, IpamOptions, ListNodesRequest,
        ListTasksRequest, NetworkAttachmentConfig, NetworkSpec, ServiceSpec, TaskState,
        control_client::ControlClient, list_tasks_request::Filters, task_spec::Runtime,
    },
};
use tonic::transport::Channel;

use super::{
    LIMIT, Options,
    skep::{Skep, has, is_ready},
    table::{Table, number},
    until,
};
use crate::{cluster::spec, control, service_load, usage::peak_memory};

const NETWORKS: usize = 10;
const SERVICES: usize = 100;

/// Where the tasks of the services run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// Each service is on all nodes. The tables of the networks would have the endpoints of all tasks for each node, so
    /// no node asks for one.
    Spread,
    /// Each service has its own nodes and networks, and the nodes receive their tables.
    Stacks,
}

pub(super) async fn measure(options: &Options, layout: Layout) -> anyhow::Result<Table> {
    let nodes = 1000 / options.smaller;
    let sizes = [nodes, nodes * SERVICES as u64].map(|it| number(it as f64));
    let tables = match layout {
        Layout::Spread => "",
        Layout::Stacks => ", with tables",
    };
    let mut table = Table::new(format!("{} nodes, {} tasks{tables}", sizes[0], sizes[1]));
    for _ in 0..options.rounds {
        for (name, swarmd) in options.builds()? {
            run(&swarmd, nodes, layout, |row, value| {
                table.add(row, name, value)
            })
            .await?;
        }
    }
    Ok(table)
}

async fn run(
    swarmd: &Path,
    nodes: u64,
    layout: Layout,
    mut add: impl FnMut(&str, f64),
) -> anyhow::Result<()> {
    let mut skep = Skep::start(swarmd).await?;
    let group_size = nodes.div_ceil(SERVICES as u64);
    let (flags, count) = match layout {
        Layout::Spread => (String::new(), NETWORKS),
        Layout::Stacks => (format!("--tables {group_size}"), 2 * SERVICES),
    };
    skep.add_workers(nodes, &flags).await?;
    let mut networks = Vec::new();
    for number in 0..count {
        networks.push(network(&mut skep.client, number).await?);
    }
    let (start, mut services) = (Instant::now(), Vec::new());
    for number in 0..SERVICES {
        let first = if layout == Layout::Stacks {
            2 * number
        } else {
            number
        };
        let mut spec = service(nodes, [first, first + 1].map(|at| &*networks[at % count]));
        if layout == Layout::Stacks {
            let group = number as u64 % (nodes / group_size);
            let placement = spec.task_mut().placement.get_or_insert_default();
            placement.constraints = vec![format!("engine.labels.group=={group}")];
        }
        services.push(service_load::create(&mut skep.client, spec).await?);
    }
    for id in &services {
        service_load::running(&mut skep.client, id, nodes, LIMIT).await?;
    }
    add("seconds until all tasks run", start.elapsed().as_secs_f64());
    let before = running(&mut skep.client, &services).await?;

    let managers = skep.group.processes();
    let first = peak_memory(managers[0])?;
    let mut client = control::connect(&skep.socket(1), false).await?;
    let start = Instant::now();
    skep.group.kill(0);
    let probe = || service(1, [&networks[0], &networks[1]]);
    let id = until(async || service_load::create(&mut client, probe()).await).await?;
    add(
        "seconds from the leader's death to a write",
        start.elapsed().as_secs_f64(),
    );
    until(async || is_placed(&mut client, &id).await).await?;
    add("until a new task has a node", start.elapsed().as_secs_f64());
    service_load::running(&mut client, &id, 1, LIMIT).await?;
    add("until it runs", start.elapsed().as_secs_f64());
    let ready = until(async || {
        all_ready(&mut client).await?;
        let ready = start.elapsed();
        // The new leader may not have marked all nodes as unknown before the list.
        has(&mut client, nodes + 2, is_ready).await.map(|()| ready)
    });
    add("until all nodes are ready", ready.await?.as_secs_f64());
    let after = running(&mut client, &services).await?;
    add("tasks replaced", before.difference(&after).count() as f64);
    let peak = first
        .max(peak_memory(managers[1])?)
        .max(peak_memory(managers[2])?);
    add("peak memory of a manager, MB", peak as f64 / 1e6);
    Ok(())
}

async fn network(client: &mut ControlClient<Channel>, number: usize) -> anyhow::Result<String> {
    let config = IpamConfig {
        subnet: format!("10.{}.0.0/16", 50 + number),
        ..Default::default()
    };
    let mut spec = NetworkSpec {
        ipam: Some(IpamOptions {
            configs: vec![config],
            ..Default::default()
        }),
        ..Default::default()
    };
    spec.annotations_mut().name = format!("net-{number}");
    let created = client.create_network(CreateNetworkRequest { spec: Some(spec) });
    let network = created.await?.into_inner().network;
    Ok(network.context("no network in the answer")?.id)
}

fn service(replicas: u64, networks: [&str; 2]) -> ServiceSpec {
    let mut spec = spec(&id::random(), replicas, &["true"]);
    // A process of the host could not join Skep's own networks.
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.image = "app".to_owned();
    }
    let labels = (0..10).map(|it| (format!("com.example.label-{it}"), format!("value-{it}")));
    spec.annotations_mut().labels.extend(labels);
    spec.task_mut()
        .networks
        .extend(networks.map(|id| NetworkAttachmentConfig {
            target: id.to_owned(),
            aliases: vec!["web".to_owned()],
            ..Default::default()
        }));
    spec
}

/// Fails unless a task of the service has a node.
async fn is_placed(client: &mut ControlClient<Channel>, service: &str) -> anyhow::Result<()> {
    let filters = Some(Filters {
        service_ids: vec![service.to_owned()],
        ..Default::default()
    });
    let found = client.list_tasks(ListTasksRequest { filters }).await?;
    let mut tasks = found.get_ref().tasks.iter();
    ensure!(tasks.any(|it| !it.node_id.is_empty()), "no task has a node");
    Ok(())
}

/// Waits until all workers are ready. Repeated lists of all nodes would keep the leader busy.
async fn all_ready(client: &mut ControlClient<Channel>) -> anyhow::Result<()> {
    let listed = client.list_nodes(ListNodesRequest::default()).await?;
    let nodes = listed.into_inner().nodes.into_iter();
    for late in nodes.filter(|node| node.manager_status.is_none() && !is_ready(node)) {
        until(async || {
            let node_id = late.id.clone();
            let found = client.get_node(GetNodeRequest { node_id }).await?;
            ensure!(
                found.get_ref().node.iter().any(is_ready),
                "{} is not ready",
                late.id
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Returns the IDs of the tasks that run and are meant to.
async fn running(
    client: &mut ControlClient<Channel>,
    services: &[String],
) -> anyhow::Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for service in services {
        let filters = Some(Filters {
            service_ids: vec![service.clone()],
            desired_states: vec![TaskState::Running.into()],
            ..Default::default()
        });
        let tasks = client.list_tasks(ListTasksRequest { filters }).await?;
        let tasks = tasks.into_inner().tasks.into_iter();
        for task in tasks.filter(|it| it.status().state() == TaskState::Running) {
            ensure!(task.networks.len() == 2, "task {} lacks a network", task.id);
            ids.insert(task.id);
        }
    }
    Ok(ids)
}
