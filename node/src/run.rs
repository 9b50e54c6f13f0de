//! Runs a node until it is told to stop.

use std::{net::SocketAddr, path::Path, sync::Arc};

use anyhow::{Context as _, bail};
use skep_agent::{OnStop, executor::Executor};
use skep_proto::v1::node_spec;
use skep_raft::LogKind;
use skep_security::TcpDial;
use tokio::sync::{mpsc, watch};

use crate::{
    Config, Join, address,
    args::{self, Run},
    control_port::ControlPort,
    daemon::{Daemon, Status, Stop},
    docker_api::{self, DockerApi, LocalNode},
    executor, generic_resource,
    join_once::JoinOnce,
    late,
    local_engine::LocalEngine,
    monitoring::Endpoint,
    pairing::{self, Pairing},
    state_dir::{self, StateDir},
    web_page::WebPage,
};

/// The capacity of the queue for requests to change the membership.
const MAX_WAITING: usize = 8;

/// Runs a node with these options until SIGTERM or SIGINT, or until it has left its cluster for good.
pub async fn run(mut args: Run) -> anyhow::Result<()> {
    if args.exit_with_parent {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .context("cannot watch for the exit of the parent process")?;
    }
    let mut stop = Stop::new()?;
    let join_once = JoinOnce::new(&args);
    if let Some(join_once) = &join_once {
        tokio::select! {
            () = join_once.wait_for_state() => {}
            _ = stop.wanted() => return Ok(()),
        }
    }
    state_dir::check_format(&args.state_dir)?;
    let is_member = state_dir::is_member(&args.state_dir);
    match &join_once {
        // A member of an earlier version may leave before its start is complete.
        Some(join_once) if is_member => join_once.record(),
        Some(join_once) if join_once.stays_out() => {
            if !args.idle {
                return Ok(());
            }
            (args.join_addr, args.join_token) = (None, None);
        }
        _ => {}
    }
    // This check comes before the node contacts a cluster.
    if let Some(addr) = &args.advertise_addr {
        let checked = match is_member {
            true => address::check_form(addr),
            false => address::check(addr).await,
        };
        checked.map_err(anyhow::Error::msg)?;
    }
    if is_member {
        tokio::select! {
            waited = wait_for_ports(&args) => waited?,
            _ = stop.wanted() => return Ok(()),
        }
    }
    // A configuration file may contain the option with an empty value.
    let metrics = args.listen_metrics.clone().filter(|addr| !addr.is_empty());
    if let Some(addr) = metrics {
        let opened = Endpoint::open(&addr).await;
        stop.metrics = Some(opened.with_context(|| {
            format!("cannot serve metrics at {addr}; choose another address with --listen-metrics")
        })?);
    }
    let web_addr = args.listen_web.clone().filter(|addr| !addr.is_empty());
    let web_page = match web_addr {
        Some(addr) => {
            let opened = WebPage::open(&addr, &args.listen_control_api).await;
            Some(opened.with_context(|| {
                format!(
                    "cannot serve the dashboard at {addr}; choose another address with --listen-web"
                )
            })?)
        }
        None => None,
    };
    let _control_port = match args.control_port() {
        Some(addr) => {
            let opened = ControlPort::open(addr, &args.listen_control_api, &args.docker_api).await;
            Some(opened.with_context(|| {
                format!("cannot serve the control API at {addr} (--listen-control-tls)")
            })?)
        }
        None => None,
    };
    args.docker_host = executor::docker_host(&args, std::env::var("DOCKER_HOST").ok()).await?;
    let (sender, requests) = mpsc::channel(MAX_WAITING);
    let (status, observed) = watch::channel(Status::Starting);
    // Clients that come early wait for the node.
    let local_node = Arc::new(LocalNode::new(observed, sender));
    let mut docker_api = DockerApi::open(&args, &local_node).await?;
    let chosen = tokio::select! {
        chosen = executor::choose(&args) => chosen?,
        reason = stop.wanted() => return reason.map_or(Ok(()), |reason| bail!(reason)),
    };
    let engine = args.docker_host.trim_start_matches("unix://").to_owned();
    // Only root can mount a socket in the containers of an engine.
    let is_root = rustix::process::geteuid().is_root();
    let serves_engine = is_root
        && (args.join_engine
            || Path::new(&engine).exists()
            || !pairing::stored(&args.state_dir).is_empty());
    // Exactly the executors for containers have volumes.
    if (serves_engine || chosen.executor.volumes(&args.state_dir).is_some())
        && let Err(error) = docker_api.open_for_tasks(&args, &local_node, serves_engine)
    {
        tracing::warn!(%error, "tasks cannot mount /var/run/docker.sock");
    }
    let can_be_idle = args.idle;
    let pairing = Pairing {
        engine,
        state_dir: args.state_dir.clone(),
        sockets: docker_api.task_sockets(),
        has_invited: Arc::default(),
    };
    let local_engine = LocalEngine::new(&args, pairing.has_invited.clone());
    let for_users = docker_api::for_users(&args, &local_node);
    let mut config = config(args, chosen.executor)?;
    config.web_login = web_page.as_ref().map(WebPage::login);
    config.docker_api = Some(for_users);
    if let Some(join) = &mut config.join {
        join.addr = address::to_join(&join.addr).await;
    }
    if let Some(engine) = &local_engine {
        let addr = config.join.as_ref().map(|join| &*join.addr);
        engine.check(addr).await?;
    }
    let daemon = Daemon {
        config,
        automatic_executor: chosen.automatic,
        can_be_idle,
        join_once,
        local_engine,
        pairing,
        requests,
        status,
        stop,
    };
    let ended = daemon.run().await;
    // A client that has told the node to leave waits for the answer.
    docker_api.close().await;
    ended
}

/// Waits for the addresses of the servers that run beside a node of any role.
async fn wait_for_ports(args: &Run) -> anyhow::Result<()> {
    let docker_api = args.docker_api.listen_docker_api.iter();
    let docker_api = docker_api.filter_map(|addr| addr.trim().strip_prefix("tcp://"));
    let others = [
        ("--listen-metrics", args.listen_metrics.as_deref()),
        ("--listen-web", args.listen_web.as_deref()),
        ("--listen-control-tls", args.control_port()),
    ];
    let all = docker_api.map(|addr| ("--listen-docker-api", Some(addr)));
    // Without the lock, `swarmd leave` would not notice this daemon.
    let _locked = StateDir::open(&args.state_dir)?;
    for (option, addr) in all.chain(others) {
        // Only the server for metrics accepts names.
        let is_valid =
            |addr: &&str| option == "--listen-metrics" || addr.parse::<SocketAddr>().is_ok();
        if let Some(addr) = addr.filter(is_valid) {
            late::wait(|| late::listen_addr(option, addr)).await;
        }
    }
    Ok(())
}

fn config(args: Run, executor: Arc<dyn Executor>) -> anyhow::Result<Config> {
    let plugin_dirs = args.plugin_dirs();
    // A configuration file may contain both options with empty values.
    let token = args.join_token.filter(|token| !token.is_empty());
    let addr = args
        .join_addr
        .filter(|addr| token.is_some() || !addr.is_empty());
    let join = addr.map(|addr| Join { addr, token });
    if args.force_new_cluster && join.is_some() {
        bail!(
            "--force-new-cluster abandons the other managers, but --join-addr contacts them; use only \
             one of these options"
        );
    }
    let hostname = args.hostname.unwrap_or_else(|| {
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned()
    });
    Ok(Config {
        state_dir: args.state_dir,
        join,
        force_new_cluster: args.force_new_cluster,
        raft_log: match args.raft_log {
            args::RaftLog::Segments => LogKind::Segments,
            args::RaftLog::Sled => LogKind::Sled,
        },
        plugin_dirs,
        listen_remote_api: args.listen_remote_api,
        advertise_addr: args.advertise_addr,
        gossip_relay: args.gossip_relay == args::GossipRelay::Auto,
        listen_control_api: args.listen_control_api,
        web_login: None,
        docker_api: None,
        hostname,
        executor,
        vxlan_port: args.vxlan_port,
        address_pool: args.default_addr_pool,
        generic_resources: generic_resource::parse(&args.generic_resource)
            .map_err(anyhow::Error::msg)?,
        availability: match args.availability {
            args::Availability::Active => node_spec::Availability::Active,
            args::Availability::Pause => node_spec::Availability::Pause,
            args::Availability::Drain => node_spec::Availability::Drain,
        },
        on_stop: match args.on_stop {
            args::OnStop::Keep => OnStop::Keep,
            args::OnStop::Stop => OnStop::Stop,
        },
        dialer: Arc::new(TcpDial),
        unlock_key: args
            .unlock_key
            .filter(|key| !key.is_empty())
            .map(|key| key.parse())
            .transpose()?,
    })
}
