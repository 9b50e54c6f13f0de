//! Finds the IP addresses of the managers.

use std::net::{IpAddr, SocketAddr};

use skep_proto::v1::RaftMember;
use skep_raft::Status as RaftStatus;
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::watch,
};

use super::entries::{Managers, is_remote};

/// Returns the ports of the managers' remote APIs.
pub(crate) fn ports(members: &[RaftMember]) -> impl Iterator<Item = u32> {
    let members = members.iter();
    members.filter_map(|member| member.addr.rsplit(':').next()?.parse().ok())
}

/// Updates `managers` until Raft ends. `peer` is the address of any node on another host.
pub(super) async fn follow(
    mut status: watch::Receiver<RaftStatus>,
    mut peer: watch::Receiver<Option<IpAddr>>,
    managers: watch::Sender<Managers>,
) {
    loop {
        let members = status.borrow_and_update().members.clone();
        let other = *peer.borrow_and_update();
        let mut found = Managers {
            ports: ports(&members).collect(),
            ..Managers::default()
        };
        for RaftMember { node_id, addr, .. } in members {
            if let Ok(addr) = addr.parse::<SocketAddr>() {
                let ip = Some(addr.ip().to_canonical()).filter(is_remote);
                found.advertised.extend(ip.map(|ip| (node_id, ip)));
            } else {
                let ip = resolve(&addr, other).await;
                let ip = ip.or_else(|| managers.borrow().resolved.get(&node_id).copied());
                found.resolved.extend(ip.map(|ip| (node_id, ip)));
            }
        }
        if *managers.borrow() != found {
            managers.send_replace(found);
        }
        let changed = tokio::select! {
            changed = status.changed() => changed,
            changed = peer.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn resolve(addr: &str, peer: Option<IpAddr>) -> Option<IpAddr> {
    let ips = lookup_host(addr).await.ok()?.map(|addr| addr.ip());
    if let Some(ip) = ips.filter(is_remote).min() {
        return Some(ip);
    }
    // Debian resolves the name of the own host to 127.0.1.1. Connecting a UDP socket finds a route and sends nothing.
    let any = if peer?.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let socket = UdpSocket::bind(any).await.ok()?;
    socket.connect((peer?, 1)).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}
