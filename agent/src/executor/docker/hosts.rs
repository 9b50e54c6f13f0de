//! Reads the hosts file that an engine writes for a container. Its order changes from one start to the next.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use crate::disk;

const MAX_FILE: u64 = 1 << 20;

/// Returns the address that a container gets for its own host name.
pub(super) fn own_address(file: &Path, hostname: &str) -> Option<Ipv4Addr> {
    find(
        &String::from_utf8(disk::read(file, MAX_FILE).ok()??).ok()?,
        hostname,
    )
}

fn find(hosts: &str, hostname: &str) -> Option<Ipv4Addr> {
    let found = hosts.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        // Docker 28 writes the addresses of our networks as `::ffff:10.0.1.3`.
        let IpAddr::V4(address) = words.next()?.parse::<IpAddr>().ok()?.to_canonical() else {
            return None;
        };
        words.any(|name| name == hostname).then_some(address)
    });
    found.filter(|address| !address.is_loopback() && !address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_with_the_name_counts_and_loopback_stays_private() {
        let hosts = "127.0.0.1\tlocalhost\n::1\tweb\n10.0.0.9\tweb2\n::ffff:10.0.0.2\tweb.shop web\n10.0.1.2\tweb\n";
        assert_eq!(find(hosts, "web"), Some(Ipv4Addr::new(10, 0, 0, 2)));
        assert_eq!(find(hosts, "localhost"), None);
    }
}
