//! Lists of services through the Docker API of the leader.

use std::path::PathBuf;

use super::{
    Options,
    peers::{Swarm, installed},
    skep::Skep,
    table::{Table, number},
};
use crate::docker_load::{self, Load};

const RATE: &str = "lists a second";

pub(super) async fn measure(options: &Options) -> anyhow::Result<Table> {
    let services = 5000 / options.smaller;
    let mut table = Table::new(format!("{} services", number(services as f64)));
    let mut run = async |name: &str, socket: PathBuf| {
        let load = Load::of_lists(socket, services as usize, options.seconds);
        let (measured, _) = docker_load::create_and_list(&load).await?;
        table.add("created a second", name, measured.creates_per_s);
        table.add(RATE, name, measured.lists_per_s);
        table.add("processor time for a list, ms", name, measured.list_cpu_ms);
        anyhow::Ok(())
    };
    let docker = installed("dockerd");
    for _ in 0..options.rounds {
        for (name, swarmd) in options.builds()? {
            let skep = Skep::start(&swarmd).await?;
            run(name, skep.group.path("0.docker")).await?;
        }
        if docker.is_some() {
            let swarm = Swarm::start()?;
            run("Docker", swarm.engines[0].socket()).await?;
        }
    }
    table.ratio(RATE, "Docker");
    Ok(table)
}
