//! Turns on the forwarding of packets, without making the host a router between its other networks.
//!
//! If the administrator has turned it on, the policy is theirs. Otherwise a table drops what does not concern containers.
//! All daemons of a host share that table, and a file that records why it exists.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::PathBuf};

use crate::{
    RUN_DIR, files,
    kernel::{
        namespace,
        netfilter::{Family, has_rules},
        nft, sysctl, sysctl_is,
    },
};

const TABLE: &str = "skep-forward";
/// The interfaces of a Docker engine are exempt, because it may start later. The `fib` rule spares frames within a
/// bridge, which the module `br_netfilter` also passes through this hook.
const RULES: &str = r#"chain forward {
    type filter hook forward priority 0; policy drop;
    iifname "sk*" accept; iifname "docker*" accept; iifname "br-*" accept
    oifname "sk*" accept; oifname "docker*" accept; oifname "br-*" accept
    meta iifkind "bridge" fib daddr . iif oif exists accept
}"#;

/// The forwarding of one address family.
pub(crate) struct Forwarding {
    family: Family,
    name: &'static str,
    setting: &'static str,
}

pub(crate) const IPV4: Forwarding = Forwarding {
    family: Family::Ip,
    name: "ip",
    setting: "ipv4/ip_forward",
};
pub(crate) const IPV6: Forwarding = Forwarding {
    family: Family::Ip6,
    name: "ip6",
    setting: "ipv6/conf/all/forwarding",
};

impl Forwarding {
    fn mark(&self) -> io::Result<PathBuf> {
        let namespace = fs::metadata(namespace::OWN)?.ino();
        Ok(format!("{RUN_DIR}/forwarding-{}-{namespace}", self.name).into())
    }

    /// Turns forwarding on, and restores the table if it was removed.
    pub(crate) fn ensure(&self) -> io::Result<()> {
        let is_off = sysctl_is(self.setting, "0");
        if is_off {
            fs::write(self.mark()?, "")?;
        }
        if self.mark()?.exists() && !has_rules(self.family, TABLE, "forward")? {
            nft::apply(&nft::table(&format!("{} {TABLE}", self.name), RULES))?;
        }
        if is_off {
            if let Family::Ip6 = self.family {
                keep_advertised_routes()?;
            }
            sysctl(self.setting, "1")?;
        }
        Ok(())
    }

    /// Turns forwarding off if a daemon has turned it on.
    pub(super) fn undo(&self) -> io::Result<()> {
        if self.mark()?.exists() {
            sysctl(self.setting, "0")?;
            nft::apply(&nft::deletion(&format!("{} {TABLE}", self.name)))?;
            fs::remove_file(self.mark()?)?;
        }
        Ok(())
    }
}

/// A host that forwards IPv6 ignores router advertisements unless `accept_ra` is 2. It would lose its default route.
fn keep_advertised_routes() -> io::Result<()> {
    for interface in fs::read_dir("/proc/sys/net/ipv6/conf")? {
        let name = interface?.file_name().to_string_lossy().into_owned();
        let setting = format!("ipv6/conf/{name}/accept_ra");
        // A container must not become the router of its host.
        let skipped = ["all", "default", "sk", "veth", "docker", "br-"];
        if !skipped.iter().any(|it| name.starts_with(it)) && sysctl_is(&setting, "1") {
            files::optional(sysctl(&setting, "2"))?;
        }
    }
    Ok(())
}
