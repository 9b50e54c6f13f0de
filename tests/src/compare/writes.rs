//! Replicated writes of 100 bytes. Each client has its own connection to the leader.

use std::{env, path::PathBuf, time::Duration};

use anyhow::ensure;

use super::{
    Options,
    peers::{self, Swarm, installed},
    skep::Skep,
    table::Table,
    until,
};
use crate::{
    control::{Call, Direct},
    engines::Engine,
    floor,
    generator::{self, Client},
    usage::{context_switches, processor_time},
};

const RATE: &str = "writes a second";
const ABOVE_SYNC: &str = "median above a bare sync, µs";

/// The number of syncs whose median is the bare sync.
const SYNCS: usize = 500;

struct Writes {
    table: Table,
    clients: usize,
    time: Duration,
}

pub(super) async fn measure(options: &Options, clients: usize) -> anyhow::Result<Table> {
    let title = match clients {
        1 => "one client".to_owned(),
        _ => format!("{clients} clients"),
    };
    let mut writes = Writes {
        table: Table::new(title),
        clients,
        time: Duration::from_secs(options.seconds),
    };
    let [etcd, nomad, docker] = ["etcd", "nomad", "dockerd"].map(installed);
    let create = Call::new("CreateConfig")?;
    let configs = async |socket: PathBuf, tls| {
        let client = Direct::connect(&socket, tls).await?;
        Ok(Client::Configs(client, create.clone()))
    };
    for _ in 0..options.rounds {
        for (name, swarmd) in options.builds()? {
            let skep = Skep::start(&swarmd).await?;
            let connect = async || configs(skep.socket(0), false).await;
            writes.run(name, &skep.group.processes(), connect).await?;
        }
        if let Some(program) = etcd.clone() {
            let (group, socket) = peers::etcd(program).await?;
            let put = Call::of("etcdserverpb.KV", "Put")?;
            let connect = async || {
                Ok(Client::Etcd(
                    Direct::connect(&socket, false).await?,
                    put.clone(),
                ))
            };
            writes.run("etcd", &group.processes(), connect).await?;
        }
        if let Some(program) = nomad.clone() {
            let (group, port) = peers::nomad(program).await?;
            let connect = async || Ok(Client::Nomad(peers::nomad_client(port).await?));
            writes.run("Nomad", &group.processes(), connect).await?;
        }
        if docker.is_some() {
            let swarm = Swarm::start()?;
            let processes: Vec<_> = swarm.engines.iter().filter_map(Engine::process).collect();
            let connect = async || configs(swarm.engines[0].control_socket(), true).await;
            writes.run("Docker", &processes, connect).await?;
        }
    }
    let compared = if clients == 1 { ABOVE_SYNC } else { RATE };
    writes.table.ratio(compared, "other Skep");
    writes.table.ratio(compared, "etcd");
    Ok(writes.table)
}

impl Writes {
    async fn run(
        &mut self,
        name: &str,
        servers: &[u32],
        connect: impl AsyncFn() -> anyhow::Result<Client>,
    ) -> anyhow::Result<()> {
        until(async || connect().await?.call(skep_proto::id::random()).await).await?;
        // This lets the servers finish their start.
        generator::run(vec![connect().await?], Duration::from_secs(1)).await?;
        let mut clients = Vec::new();
        for _ in 0..self.clients {
            clients.push(connect().await?);
        }
        let sync = floor::measure(&env::temp_dir(), SYNCS)?.durable;
        let sum = |of: fn(u32) -> anyhow::Result<f64>| {
            servers.iter().copied().map(of).sum::<anyhow::Result<f64>>()
        };
        let (time, switches) = (sum(processor_time)?, sum(context_switches)?);
        let done = generator::run(clients, self.time).await?;
        let (time, switches) = (
            sum(processor_time)? - time,
            sum(context_switches)? - switches,
        );
        ensure!(
            done.errors == 0,
            "{name} has refused {} writes",
            done.errors
        );
        let mut add = |row: &str, value: f64| self.table.add(row, name, value);
        add(RATE, done.writes_per_s);
        add("median, ms", done.p50_us as f64 / 1e3);
        if self.clients == 1 {
            let sync = sync.as_secs_f64() * 1e6;
            let mut above = done.p50_us as f64 - sync;
            if above <= 0.0 {
                eprintln!(
                    "left out: a bare sync took longer than a write of {name}; use an idle machine"
                );
                above = f64::NAN;
            }
            add("a bare sync, µs", sync);
            add(ABOVE_SYNC, above);
        }
        add("99th percentile, ms", done.p99_us as f64 / 1e3);
        add(
            "processor time of the servers for each, µs",
            time * 1e6 / done.count as f64,
        );
        add(
            "their context switches for each",
            switches / done.count as f64,
        );
        Ok(())
    }
}
