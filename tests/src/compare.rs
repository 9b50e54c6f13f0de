//! The comparison of Skep with its peers. Each measurement gets a new cluster of three servers with its state on disk,
//! and the programs take turns in each round.

mod group;
mod large;
mod lists;
mod peers;
mod skep;
mod table;
mod tasks;
mod writes;

use std::{
    env, fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use clap::{Parser, ValueEnum};

use self::large::Layout;

/// The time limit for everything that the comparison waits for.
const LIMIT: Duration = Duration::from_secs(300);

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "compare",
    about = "Measure Skep and the programs etcd, nomad and dockerd of the PATH in turns. Needs root, unshare, mount and ip"
)]
pub struct Options {
    /// What to measure [default: everything]
    parts: Vec<Part>,
    /// Another build of swarmd to compare with
    #[arg(long, value_name = "FILE", value_parser = existing)]
    other: Option<PathBuf>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration in seconds of each measurement of a rate
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Divide the numbers of nodes, services and tasks by this, for a quick check
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    smaller: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Replicated writes of 256 clients
    Writes,
    /// Replicated writes of one client
    Latency,
    /// Lists of 5,000 services through the Docker API (Skep and Docker)
    Lists,
    /// Starting 4,500 and 45,000 tasks (only Skep)
    Tasks,
    /// 1,000 nodes with 100,000 tasks lose their leader (only Skep)
    Large,
    /// The same with stacks on ten nodes each, which receive the tables of their networks (only Skep)
    Stacks,
}

fn existing(path: &str) -> io::Result<PathBuf> {
    fs::canonicalize(path)
}

impl Options {
    /// Returns the name and the path of each build of `swarmd`.
    fn builds(&self) -> anyhow::Result<Vec<(&'static str, PathBuf)>> {
        let own = ("Skep", beside("swarmd")?);
        let other = self.other.clone().map(|path| ("other Skep", path));
        Ok([own].into_iter().chain(other).collect())
    }
}

/// Prints a table for each part.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let parts = match options.parts.is_empty() {
        true => Part::value_variants(),
        false => &options.parts,
    };
    for part in parts {
        let table = match part {
            Part::Writes => Box::pin(writes::measure(options, 256)).await,
            Part::Latency => Box::pin(writes::measure(options, 1)).await,
            Part::Lists => Box::pin(lists::measure(options)).await,
            Part::Tasks => Box::pin(tasks::measure(options)).await,
            Part::Large => Box::pin(large::measure(options, Layout::Spread)).await,
            Part::Stacks => Box::pin(large::measure(options, Layout::Stacks)).await,
        };
        println!("{}", table?);
    }
    Ok(())
}

/// Returns the path of a program that was built together with this one.
fn beside(program: &str) -> anyhow::Result<PathBuf> {
    Ok(env::current_exe()?.with_file_name(program))
}

/// Repeats `attempt` until it succeeds.
async fn until<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < LIMIT => {
                tokio::time::sleep(Duration::from_millis(20)).await
            }
            done => return done.context("waiting for the cluster"),
        }
    }
}
