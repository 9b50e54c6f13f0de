//! Waits for what a boot brings late: the state directory, addresses, routes, names, the time, and the Docker engine.
//!
//! Only a member of a cluster waits, because its settings have worked before. At a first start, the same symptoms usually
//! mean a wrong setting, which the user wants to know at once.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use skep_agent::executor::docker::Engine;
use skep_proto::Timestamp;
use tokio::{
    net::{UdpSocket, lookup_host},
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::{Config, address, member_marker, state_dir::ADVERTISED};

/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(500);
/// The time after which the log repeats what the node waits for.
const REMINDER: Duration = Duration::from_secs(60);
/// The time limit for an answer of the engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which a manager without a configured address waits for its former one. After that, it has moved.
const FORMER_TIMEOUT: Duration = Duration::from_secs(60);

/// Something that a node waits for.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Awaited {
    #[error(
        "the state of this cluster member in {}; mount its disk. If the state is lost, stop swarmd, and restore a \
         backup or delete {} to start as a new node", .0.display(), member_marker::PATH
    )]
    State(PathBuf),
    #[error("the address {addr} of {option}, which this machine does not have")]
    Address { option: &'static str, addr: String },
    #[error("the interface or host name in {option} {addr}, which has no address")]
    Name { option: &'static str, addr: String },
    #[error("a route to other nodes; --advertise-addr makes it unnecessary")]
    Route,
    #[error("a route from {0}, the former address of this manager, for up to {FORMER_TIMEOUT:?}")]
    FormerAddress(IpAddr),
    #[error("the clock, which is before {0}; set it (timedatectl set-ntp true)")]
    Clock(Timestamp),
    #[error("the docker engine: {0}; start it, or choose another executor with --executor")]
    Engine(String),
}

/// Repeats `check` until it finds nothing to wait for. Returns whether it had to wait.
pub(crate) async fn wait<F: Future<Output = Option<Awaited>>>(check: impl Fn() -> F) -> bool {
    let mut logged: Option<(Awaited, Instant)> = None;
    while let Some(awaited) = check().await {
        let is_news =
            |(last, at): &(Awaited, Instant)| *last != awaited || at.elapsed() >= REMINDER;
        if logged.as_ref().is_none_or(is_news) {
            warn!(%awaited, "waiting before the start");
            logged = Some((awaited, Instant::now()));
        }
        sleep(PAUSE).await;
    }
    if logged.is_some() {
        info!("the wait has ended");
    }
    logged.is_some()
}

/// Checks the `HOST:PORT` on which the node will listen. Text of another form is left to the code that refuses it.
pub(crate) async fn listen_addr(option: &'static str, given: &str) -> Option<Awaited> {
    let addr = given.to_owned();
    let found = match lookup_host(address::listening(given).ok()?).await {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => return None,
        Err(_) => return Some(Awaited::Name { option, addr }),
    };
    for mut candidate in found {
        candidate.set_port(0);
        // The list of interfaces would also show an IPv6 address that is still being checked for duplicates.
        match UdpSocket::bind(candidate).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            _ => return None,
        }
    }
    Some(Awaited::Address { option, addr })
}

/// Checks the addresses of a manager. The wait has begun at `since`.
pub(crate) async fn manager(config: &Config, since: Instant) -> Option<Awaited> {
    if let Some(awaited) = listen_addr("--listen-remote-api", &config.listen_remote_api).await {
        return Some(awaited);
    }
    if let Some(addr) = config.advertise_addr.clone() {
        let option = "--advertise-addr";
        let is_unknown = address::is_unknown(&addr).await;
        return is_unknown.then_some(Awaited::Name { option, addr });
    }
    let listening = config.listen_remote_api.parse::<SocketAddr>().ok();
    let listening = listening.filter(|addr| addr.ip().is_unspecified())?;
    let peer = config.join.as_ref().map(|join| join.addr.clone());
    // This can ask a name server.
    let chosen = tokio::task::spawn_blocking(move || address::default(listening, peer.as_deref()));
    let Ok(chosen) = chosen.await.ok()? else {
        return Some(Awaited::Route);
    };
    // While the right interface is missing, the choice falls on another one, which the other nodes may not reach.
    let former = fs::read_to_string(config.state_dir.join(ADVERTISED)).ok()?;
    let former = former.parse::<SocketAddr>().ok()?.ip();
    let is_other = chosen.parse::<SocketAddr>().ok()?.ip() != former;
    (is_other && since.elapsed() < FORMER_TIMEOUT).then_some(Awaited::FormerAddress(former))
}

/// Checks the Docker engine at `host`. An address of another form than a path is left to the code that refuses it.
pub(crate) async fn engine(host: &str) -> Option<Awaited> {
    if !host.trim_start_matches("unix://").starts_with('/') {
        return None;
    }
    match timeout(ENGINE_TIMEOUT, Engine::connect(host)).await {
        Ok(connected) => Some(Awaited::Engine(connected.err()?.to_string())),
        Err(_) => Some(Awaited::Engine(format!("{host} does not answer"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_address_is_awaited_and_nonsense_is_not() {
        let (option, addr) = ("--listen-web", "192.0.2.1:80".to_owned());
        let awaited = listen_addr(option, &addr).await;
        assert_eq!(awaited, Some(Awaited::Address { option, addr }));
        for addr in ["0.0.0.0:1", "lo:1", "80", "", "127.0.0.1:99999", "host"] {
            assert_eq!(listen_addr(option, addr).await, None, "{addr}");
        }
    }

    #[tokio::test]
    async fn a_missing_engine_is_awaited_and_nonsense_is_not() {
        assert!(engine("unix:///no/such/engine.sock").await.is_some());
        assert_eq!(engine("tcp://192.0.2.1:2375").await, None);
    }
}
