//! Turns on the forwarding of packets, without making the host a router between its other networks.
//!
//! If the administrator has turned it on, the policy is theirs. Otherwise a table drops what does not concern containers,
//! unless a rule of iptables has accepted it. That works like the policy `DROP`, but leaves the real policy to its owner.
//! All daemons of a host share that table, and a file that records why it exists.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::PathBuf};

use crate::{
    RUN_DIR, files,
    kernel::{
        namespace,
        netfilter::{Family, has_rules},
        nft, sysctl, sysctl_is,
    },
    names::MARK,
};

const TABLE: &str = "skep-forward";
/// The chain that lets the packets pass which iptables has accepted. It is empty while iptables marks no others.
const ACCEPTED: &str = "accepted";

/// Returns the content of the table. It comes after iptables, whose priority is 0.
fn rules() -> String {
    format!(
        r#"chain {ACCEPTED} {{}}
        # These programs may start later, and need not use iptables.
        chain guests {{
            iifname "docker*" accept; oifname "docker*" accept; iifname "br-*" accept; oifname "br-*" accept
            iifname "podman*" accept; iifname "cni-*" accept; iifname "virbr*" accept
            iifname "lxcbr*" accept; iifname "lxdbr*" accept; iifname "incusbr*" accept
        }}
        chain forward {{
            type filter hook forward priority 1; policy drop;
            jump {ACCEPTED}
            meta mark set meta mark & {others:#x}
            iifname "sk*" accept; oifname "sk*" accept
            ct state established,related accept; ct status dnat accept
            jump guests
            # The module br_netfilter also passes the frames within a bridge through this hook.
            meta iifkind "bridge" fib daddr . iif oif exists accept
        }}"#,
        others = !MARK
    )
}

/// The forwarding of one address family.
pub(crate) struct Forwarding {
    pub(crate) family: Family,
    pub(crate) name: &'static str,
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

    /// Whether a daemon has turned forwarding on.
    pub(crate) fn is_ours(&self) -> io::Result<bool> {
        Ok(self.mark()?.exists())
    }

    /// Lets the packets pass that iptables has accepted. It must already mark all others.
    pub(crate) fn yield_to_iptables(&self) -> io::Result<()> {
        self.ensure()?;
        if !has_rules(self.family, TABLE, ACCEPTED)? {
            let family = self.name;
            nft::apply(&format!(
                "add rule {family} {TABLE} {ACCEPTED} meta mark & {MARK:#x} == 0 accept\n"
            ))?;
        }
        Ok(())
    }

    /// Reverses [`Self::yield_to_iptables`].
    pub(super) fn forget_iptables(&self) -> io::Result<()> {
        if has_rules(self.family, TABLE, ACCEPTED)? {
            nft::apply(&format!("flush chain {} {TABLE} {ACCEPTED}\n", self.name))?;
        }
        Ok(())
    }

    /// Turns forwarding on, and restores the table if it was removed.
    pub(crate) fn ensure(&self) -> io::Result<()> {
        let is_off = sysctl_is(self.setting, "0");
        if is_off {
            fs::write(self.mark()?, "")?;
        }
        if self.is_ours()? && !has_rules(self.family, TABLE, "guests")? {
            nft::apply(&nft::table(&format!("{} {TABLE}", self.name), &rules()))?;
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
        if self.is_ours()? {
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
