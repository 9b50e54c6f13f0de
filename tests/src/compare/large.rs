//! A large cluster loses its leader. Each task has two networks, and its service has ten labels.

use std::{collections::BTreeSet, path::Path, time::Instant};

use anyhow::{Context as _, ensure};
use skep_proto::{
    id,
    v1::{
        CreateNetworkRequest, IpamConfig, IpamOptions, ListTasksRequest, NetworkAttachmentConfig,
        NetworkSpec, ServiceSpec, TaskState, control_client::ControlClient,
        list_tasks_request::Filters,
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

pub(super) async fn measure(options: &Options) -> anyhow::Result<Table> {
    let nodes = 1000 / options.smaller;
    let sizes = [nodes, nodes * SERVICES as u64].map(|it| number(it as f64));
    let mut table = Table::new(format!("{} nodes, {} tasks", sizes[0], sizes[1]));
    for _ in 0..options.rounds {
        for (name, swarmd) in options.builds()? {
            run(&swarmd, nodes, |row, value| table.add(row, name, value)).await?;
        }
    }
    Ok(table)
}

async fn run(swarmd: &Path, nodes: u64, mut add: impl FnMut(&str, f64)) -> anyhow::Result<()> {
    let mut skep = Skep::start(swarmd).await?;
    skep.add_workers(nodes).await?;
    let mut networks = Vec::new();
    for number in 0..NETWORKS {
        networks.push(network(&mut skep.client, number).await?);
    }
    let (start, mut services) = (Instant::now(), Vec::new());
    for number in 0..SERVICES {
        let pair = [number, number + 1].map(|it| &*networks[it % NETWORKS]);
        services.push(service_load::create(&mut skep.client, service(nodes, pair)).await?);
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
    until(async || has(&mut client, nodes + 2, is_ready).await).await?;
    add("until all nodes are ready", start.elapsed().as_secs_f64());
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
        subnet: format!("10.{}.0.0/16", 100 + number),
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
