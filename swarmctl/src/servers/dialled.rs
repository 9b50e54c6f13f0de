//! Finds the address at which this machine reaches a server. Behind NAT, the server does not know that address.

use std::{net::IpAddr, process::Stdio};

use tokio::{net::lookup_host, process::Command, time::timeout};

use crate::host::{QUICK, Ssh, ssh_program};

/// Returns the IPv4 address that ssh dials for a server, which may be an alias in the user's configuration.
pub(crate) async fn dialled(ssh: &Ssh) -> Option<IpAddr> {
    let mut command = Command::new(ssh_program());
    command
        .arg("-G")
        .args(ssh.arguments())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let found = async {
        let settings = String::from_utf8(command.output().await.ok()?.stdout).ok()?;
        let host = settings
            .lines()
            .find_map(|line| line.strip_prefix("hostname "));
        let mut addresses = lookup_host((host.unwrap_or(ssh.hostname()), 0))
            .await
            .ok()?;
        addresses
            .find(|address| address.is_ipv4())
            .map(|address| address.ip())
    };
    timeout(QUICK, found).await.ok()?
}
