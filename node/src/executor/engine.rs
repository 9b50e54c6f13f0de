//! Finds the address of the Docker engine of this host.

use std::{path::Path, time::Duration};

use skep_agent::{
    executor::docker::{DEFAULT_HOST, Engine},
    survivors,
};
use tokio::time::timeout;

use super::memory;
use crate::{args, docker_api};

/// The time limit for a socket to say whether it belongs to Skep.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `--docker-host`, or else `DOCKER_HOST` if it names an engine, or else the default.
pub(crate) async fn docker_host(
    args: &args::Run,
    variable: Option<String>,
) -> anyhow::Result<String> {
    if !args.docker_host.is_empty() {
        return Ok(args.docker_host.clone());
    }
    let Some(host) = variable.filter(|host| may_be_engine(args, host)) else {
        return Ok(DEFAULT_HOST.to_owned());
    };
    let is_skep = async { Some(Engine::connect(&host).await.ok()?.is_skep().await) };
    if timeout(TIMEOUT, is_skep).await == Ok(Some(true)) {
        return Ok(DEFAULT_HOST.to_owned());
    }
    memory::save_engine(&args.state_dir, Some(&host))?;
    Ok(host)
}

/// Whether a value of `DOCKER_HOST` can be meant for the daemon. Usually it is for clients, and leads to the daemon.
fn may_be_engine(args: &args::Run, host: &str) -> bool {
    let path = host.trim_start_matches("unix://");
    let api = &args.docker_api;
    let mut own = api.listen_docker_api.iter().chain(&api.docker_socket);
    // A node that has run with the default engine must keep it, because its volumes are there.
    let is_free =
        !survivors::has_database(&args.state_dir) || memory::load_engine(&args.state_dir).is_some();
    is_free
        && path.starts_with('/')
        && !Path::new(path).ends_with(docker_api::SOCKET)
        && !own.any(|it| it.contains(path) || it.starts_with("fd://"))
}

/// Returns the addresses of the engines that may have tasks of this node, `current` first.
pub(super) fn candidates(state_dir: &Path, current: Option<String>) -> Vec<String> {
    let last = memory::load_engine(state_dir).unwrap_or_else(|| DEFAULT_HOST.to_owned());
    let mut hosts = Vec::from_iter(current.into_iter().chain([last]));
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[tokio::test]
    async fn the_variable_of_clients_counts_unless_it_leads_to_skep() {
        let dir = tempfile::tempdir().unwrap();
        let host = async |node: &str, option: &str, variable: &str| {
            let state = format!("--state-dir={}/{node}", dir.path().display());
            let args = args::Cli::parse_from(["swarmd", &state, option]).run;
            docker_host(&args, Some(variable.to_owned())).await.unwrap()
        };
        let (other, none) = ("unix:///no/engine.sock", "--docker-host=");
        assert_eq!(host("a", "--docker-host=/given", other).await, "/given");
        assert_eq!(host("a", "-H=/no/engine.sock", other).await, DEFAULT_HOST);
        assert_eq!(
            host("a", none, "unix:///run/swarmd-docker.sock").await,
            DEFAULT_HOST
        );
        assert_eq!(host("a", none, "tcp://192.0.2.1:2375").await, DEFAULT_HOST);
        assert_eq!(host("a", none, other).await, other);
        for node in ["a", "b"] {
            std::fs::create_dir_all(dir.path().join(node).join("worker/tasks.db")).unwrap();
        }
        assert_eq!(host("a", none, other).await, other);
        assert_eq!(host("b", none, other).await, DEFAULT_HOST);
    }
}
