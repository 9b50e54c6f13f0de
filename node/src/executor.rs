//! Chooses the executor for the tasks of this node.

mod memory;

use std::{
    fs::DirBuilder, os::unix::fs::DirBuilderExt as _, path::PathBuf, sync::Arc, time::Duration,
};

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use skep_agent::executor::{
    Executor,
    docker::{DEFAULT_HOST, DockerExecutor, Engine, Plugin},
    null::NullExecutor,
    oci::{self, OciExecutor},
    process::{Launcher, ProcessExecutor},
};
use skep_images::Store;
use tokio::time::timeout;
use tracing::info;

pub(crate) use self::memory::{Automatic, save};
use crate::args;

/// The time limit for an engine to answer if the user has not chosen one. The engine may still be
/// starting.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An executor, and the choice that the node must remember.
pub(crate) struct Chosen {
    pub(crate) executor: Arc<dyn Executor>,
    /// `None` if the user has chosen the executor explicitly.
    pub(crate) automatic: Option<Automatic>,
}

/// Returns the executor that the command line selects. `auto` prefers a Docker engine that answers and is not a swarm
/// member, because a member runs the tasks of its own managers. The second choice is `oci`, if this process may create
/// containers. The last choice is `process`. Later starts keep the choice. With `--join-engine`, the engine will be a
/// member, so this node runs processes.
pub(crate) async fn choose(args: &args::Run) -> anyhow::Result<Chosen> {
    // A configuration file may contain the option with an empty value.
    let docker_host = match args.docker_host.as_str() {
        "" => DEFAULT_HOST,
        host => host,
    };
    let executor: Arc<dyn Executor> = match args.executor {
        args::Executor::Process => Arc::new(processes()),
        args::Executor::Null => Arc::new(NullExecutor),
        args::Executor::Docker if args.join_engine => bail!(
            "with --join-engine, the Docker engine receives its own tasks from the managers; leave out --executor \
             docker"
        ),
        args::Executor::Auto if args.join_engine => {
            info!(
                "tasks run as processes of this host, or on its docker engine, which joins the cluster itself"
            );
            Arc::new(processes())
        }
        args::Executor::Docker => {
            let plugin = plugin(args)?;
            let engine = Engine::connect(docker_host).await?;
            Arc::new(DockerExecutor::new(engine).await?.with_overlays(plugin))
        }
        args::Executor::Oci => containers(args).await?,
        args::Executor::Auto => return automatic(args, docker_host).await,
    };
    Ok(Chosen {
        executor,
        automatic: None,
    })
}

async fn automatic(args: &args::Run, docker_host: &str) -> anyhow::Result<Chosen> {
    let earlier = memory::load(&args.state_dir)?;
    let early = (earlier == Some(Automatic::Docker))
        .then(|| plugin(args))
        .transpose()?;
    let engine = match earlier {
        None | Some(Automatic::Docker | Automatic::Unknown) => {
            let engine = timeout(TIMEOUT, free_engine(docker_host)).await;
            engine.unwrap_or_else(|_| Err("the docker engine does not answer in time".to_owned()))
        }
        Some(Automatic::Oci | Automatic::Process) => {
            Err("this node has run without an engine before".to_owned())
        }
    };
    let (choice, reason) = match (earlier, engine) {
        (_, Ok(engine)) => {
            info!(docker_host, "tasks run as containers of the docker engine");
            return Ok(Chosen {
                executor: Arc::new(
                    DockerExecutor::new(engine)
                        .await?
                        .with_overlays(early.map_or_else(|| plugin(args), Ok)?),
                ),
                automatic: Some(Automatic::Docker),
            });
        }
        (Some(Automatic::Docker), Err(reason)) => bail!(
            "this node runs its tasks with the docker engine at {docker_host}, which cannot be used: {reason}; start it, \
             or choose another executor with --executor"
        ),
        (Some(Automatic::Oci), Err(reason)) => (Automatic::Oci, reason),
        // This node ran processes under an earlier version, which could not create containers itself.
        (Some(Automatic::Process | Automatic::Unknown), Err(reason)) => {
            (Automatic::Process, reason)
        }
        (None, Err(reason)) => match oci::check() {
            Ok(()) => (Automatic::Oci, reason),
            Err(why) => (Automatic::Process, format!("{reason}; {why}")),
        },
    };
    let executor: Arc<dyn Executor> = match choice {
        Automatic::Oci => {
            info!(
                reason,
                "tasks run as containers without an engine, or as processes of this host"
            );
            containers(args).await?
        }
        _ => {
            info!(reason, "tasks run as processes of this host");
            Arc::new(processes())
        }
    };
    Ok(Chosen {
        executor,
        automatic: Some(choice),
    })
}

async fn containers(args: &args::Run) -> anyhow::Result<Arc<dyn Executor>> {
    oci::check().map_err(anyhow::Error::msg)?;
    // This step may create the state directory, which must be private.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&args.state_dir)
        .with_context(|| format!("cannot create {}", args.state_dir.display()))?;
    let settings = skep_images::Settings {
        insecure_registries: args
            .insecure_registry
            .iter()
            .filter(|registry| !registry.is_empty())
            .cloned()
            .collect(),
        ..Default::default()
    };
    let images = Store::open(&args.state_dir.join("images"), settings)
        .await
        .context("cannot open the images of this node")?;
    let settings = oci::Settings {
        state_dir: args.state_dir.clone(),
        subnet: subnet(args)?,
        launcher: launcher("monitor"),
        runtime: args
            .runtime
            .clone()
            .filter(|program: &PathBuf| !program.as_os_str().is_empty()),
        criu: None,
    };
    let executor = OciExecutor::new(settings, images, processes())?;
    Ok(Arc::new(
        executor.with_overlays(&args.state_dir, launcher("resolver")),
    ))
}

/// Starts the engine's network driver. The inner error is the reason why the node runs without overlay networks.
fn plugin(args: &args::Run) -> anyhow::Result<Result<Arc<Plugin>, String>> {
    Ok(Plugin::start(
        &args.state_dir,
        subnet(args)?,
        launcher("resolver"),
    ))
}

fn subnet(args: &args::Run) -> anyhow::Result<Option<Ipv4Net>> {
    let subnet = args
        .container_subnet
        .as_ref()
        .filter(|subnet| !subnet.is_empty());
    let subnet = subnet.map(|subnet| {
        let parsed = subnet.parse::<Ipv4Net>();
        parsed.with_context(|| {
            format!("{subnet:?} is not a subnet for containers, such as 10.20.0.0/22")
        })
    });
    subnet.transpose()
}

fn processes() -> ProcessExecutor {
    ProcessExecutor::with_launcher(launcher("launch"))
}

/// Returns the command line that runs a subcommand of this program.
fn launcher(command: &str) -> Launcher {
    Launcher {
        // This is the running program, even if its file was replaced by a newer version.
        program: "/proc/self/exe".into(),
        args: vec![command.to_owned()],
    }
}

/// Returns a usable engine, or the reason why there is none.
async fn free_engine(docker_host: &str) -> Result<Engine, String> {
    let engine = Engine::connect(docker_host).await;
    let engine = engine.map_err(|error| error.to_string())?;
    match engine.membership().await {
        Ok(None) => Ok(engine),
        Ok(Some(_)) => Err(format!(
            "the docker engine at {docker_host} is a member of a swarm itself"
        )),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// Returns the options of a node without an engine.
    fn args(state_dir: &std::path::Path, more: &[&str]) -> args::Run {
        let state_dir = state_dir.to_str().unwrap();
        let own = [
            "swarmd",
            "--docker-host=unix:///no/such/engine.sock",
            "--state-dir",
            state_dir,
        ];
        args::Cli::try_parse_from(own.iter().chain(more))
            .unwrap()
            .run
    }

    async fn refused(args: &args::Run) -> String {
        match choose(args).await {
            Ok(_) => panic!("it was not refused"),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn an_engine_is_only_needed_if_one_is_demanded() {
        let dir = tempfile::tempdir().unwrap();
        assert!(choose(&args(dir.path(), &[])).await.is_ok());
        let why = refused(&args(dir.path(), &["--executor=docker"])).await;
        assert!(
            why.contains("/no/such/engine.sock") && why.contains("no such socket"),
            "{why}"
        );
        let mut elsewhere = args(dir.path(), &["--executor=docker"]);
        "tcp://10.0.0.1:2375".clone_into(&mut elsewhere.docker_host);
        assert!(refused(&elsewhere).await.contains("only unix sockets"));
        let both = refused(&args(dir.path(), &["--executor=docker", "--join-engine"])).await;
        assert!(both.contains("--join-engine"));
    }

    #[tokio::test]
    async fn a_node_keeps_its_first_choice() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path(), &[]);
        let chosen = async || choose(&args).await.unwrap().automatic.unwrap();
        assert_eq!(chosen().await == Automatic::Oci, oci::check().is_ok());

        save(dir.path(), Automatic::Process).unwrap();
        assert_eq!(chosen().await, Automatic::Process);

        save(dir.path(), Automatic::Docker).unwrap();
        let why = refused(&args).await;
        assert!(
            why.contains("docker engine") && why.contains("--executor"),
            "{why}"
        );
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_version_still_runs_processes() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("certificates")).unwrap();
        let chosen = choose(&args(dir.path(), &[])).await.unwrap();
        assert_eq!(chosen.automatic, Some(Automatic::Process));
    }
}
