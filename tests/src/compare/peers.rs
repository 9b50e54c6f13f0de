//! Clusters of the programs that Skep is compared with. They keep their default settings, except for limits that would
//! refuse the load.

use std::{env, fs, path::PathBuf};

use anyhow::{Context as _, ensure};
use http::Method;
use prost::Message;
use serde_json::json;
use tokio::net::TcpStream;

use super::group::Group;
use crate::{
    control::{Call, Direct},
    engines::{Engine, EngineVersion, Lab},
    http1::Http1,
};

/// The HTTP port of the first server of Nomad. Its other ports follow, and the next server adds [`NOMAD_STEP`].
const NOMAD_PORT: u16 = 4646;
const NOMAD_STEP: u16 = 10;

/// Looks for a program in the `PATH`. Says which one it has found.
pub(super) fn installed(program: &str) -> Option<PathBuf> {
    let dirs = env::var_os("PATH").unwrap_or_default();
    let mut paths = env::split_paths(&dirs).map(|dir| dir.join(program));
    let found = paths.find(|path| path.exists());
    match &found {
        Some(path) => eprintln!("comparing with {}", path.display()),
        None => eprintln!("left out: the PATH has no {program}"),
    }
    found
}

/// The answer of etcd's `Maintenance.Status`.
#[derive(Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

/// Starts three members of etcd. Returns the socket of the leader.
pub(super) async fn etcd(program: PathBuf) -> anyhow::Result<(Group, PathBuf)> {
    let mut group = Group::new()?;
    let url = |number: u16| format!("http://127.0.0.1:{}", 2380 + number);
    let members = [0, 1, 2].map(|it| format!("m{it}={}", url(it))).join(",");
    let mut sockets = Vec::new();
    for number in 0..3 {
        // etcd takes the host and the port of this URL as the name of a file.
        let (url, socket) = (url(number), format!("localhost:{}", 2370 + number));
        let arguments = format!(
            "--name m{number} --initial-cluster {members} --listen-peer-urls {url} --initial-advertise-peer-urls {url} \
             --listen-client-urls unix://{socket} --advertise-client-urls unix://{socket}"
        );
        group.start(program.clone(), &arguments)?;
        sockets.push(group.path(&socket));
    }
    let call = Call::of("etcdserverpb.Maintenance", "Status")?;
    let mut sockets = sockets.into_iter().cycle();
    let leader = group.until(async || {
        let socket = sockets.next().context("no member")?;
        let mut client = Direct::connect(&socket, false).await?;
        let status = Status::decode(client.call(&call, &()).await?)?;
        let leads = status
            .header
            .is_some_and(|it| it.member_id == status.leader);
        ensure!(leads, "etcd has no leader");
        Ok(socket)
    });
    let leader = leader.await?;
    Ok((group, leader))
}

/// Starts three servers of Nomad, and no client. Returns the HTTP port of the leader.
pub(super) async fn nomad(program: PathBuf) -> anyhow::Result<(Group, u16)> {
    let mut group = Group::new()?;
    for number in 0..3 {
        let port = NOMAD_PORT + NOMAD_STEP * number;
        let local = "127.0.0.1";
        let config = json!({
            "name": format!("s{number}"),
            "data_dir": group.path(&number.to_string()),
            "bind_addr": local,
            "advertise": {"http": local, "rpc": local, "serf": local},
            "ports": {"http": port, "rpc": port + 1, "serf": port + 2},
            "server": {
                "enabled": true,
                "bootstrap_expect": 3,
                "server_join": {"retry_join": [format!("{local}:{}", NOMAD_PORT + 2)], "retry_interval": "1s"},
            },
            "limits": {"http_max_conns_per_client": 0},
            "consul": {"auto_advertise": false, "server_auto_join": false},
            "disable_update_check": true,
        });
        fs::write(group.path(&format!("{number}.json")), config.to_string())?;
        group.start(program.clone(), &format!("agent -config {number}.json"))?;
    }
    let leader = group.until(async || {
        let mut client = nomad_client(NOMAD_PORT).await?;
        let leader = client.send(Method::GET, "/v1/status/leader", String::new());
        let leader: std::net::SocketAddr = serde_json::from_slice(&leader.await?)?;
        Ok(leader.port() - 1)
    });
    let leader = leader.await?;
    Ok((group, leader))
}

pub(super) async fn nomad_client(port: u16) -> anyhow::Result<Http1> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    Http1::over(stream).await
}

/// Three managers of Docker. The first one leads.
pub(super) struct Swarm {
    pub(super) engines: Vec<Engine>,
    _lab: Lab,
}

impl Swarm {
    pub(super) fn start() -> anyhow::Result<Self> {
        let lab = Lab::open().context("the engines cannot run here")?;
        let version = EngineVersion {
            name: "Docker".to_owned(),
            programs: None,
        };
        let engines: Vec<_> = (0..3).map(|_| lab.engine(&version)).collect();
        engines[0].docker(&["swarm", "init", "--advertise-addr", engines[0].address()]);
        let token = engines[0].docker(&["swarm", "join-token", "--quiet", "manager"]);
        for engine in &engines[1..] {
            engine.join(&token, engines[0].address());
        }
        Ok(Self { engines, _lab: lab })
    }
}
