//! Requests to the kernel. All of them block, and concern the network namespace of the calling thread.

pub(crate) mod namespace;
pub(crate) mod netfilter;
pub(crate) mod netlink;
pub(crate) mod nft;
pub(crate) mod program;
pub(crate) mod routing;
mod socket;
pub(crate) mod socket_table;
pub(crate) mod tcp;
pub(crate) mod wireguard;

use std::{fs, io, net::IpAddr, path::Path};

/// Changes a setting below `/proc/sys/net`.
pub(crate) fn sysctl(name: &str, value: &str) -> io::Result<()> {
    fs::write(Path::new("/proc/sys/net").join(name), value)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot set net/{name}: {error}")))
}

/// Whether a setting below `/proc/sys/net` has this value.
pub(crate) fn sysctl_is(name: &str, value: &str) -> bool {
    fs::read_to_string(Path::new("/proc/sys/net").join(name)).is_ok_and(|it| it.trim() == value)
}

/// Returns the addresses of all interfaces, with the names of the interfaces.
pub(crate) fn own_addresses() -> Vec<(IpAddr, String)> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces
        .into_iter()
        .map(|it| (it.ip(), it.name))
        .collect()
}
