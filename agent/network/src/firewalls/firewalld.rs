//! Puts the interfaces of containers into the zone `trusted` of firewalld, whose other zones forward nothing.
//!
//! This changes only the runtime configuration. A zone of our own would need a reload, which discards the runtime
//! configuration of others.

use std::{io, process::Command};

use super::ruleset::interfaces;
use crate::kernel::program;

/// Adds the interfaces that have no zone, if firewalld has loaded its table. Blocks.
pub(super) fn trust(bridge: &str) -> io::Result<()> {
    let Some(table) = table() else { return Ok(()) };
    let mut missing = interfaces(bridge).to_vec();
    missing.retain(|interface| !has_zone(&table, interface));
    change("--add-interface", &missing).map_err(|error| {
        io::Error::other(format!(
            "firewalld blocks containers until their interfaces are in the zone trusted: {error}"
        ))
    })
}

/// Reverses [`trust`]. Blocks.
pub(super) fn distrust(bridge: &str) -> io::Result<()> {
    let Some(table) = table() else { return Ok(()) };
    let mut present = interfaces(bridge).to_vec();
    present.retain(|interface| {
        table.contains(&format!("iifname \"{}\"", interface.replace('+', "*")))
    });
    change("--remove-interface", &present)
}

fn table() -> Option<String> {
    let list = ["--terse", "list", "table", "inet", "firewalld"];
    program::run(Command::new("nft").args(list), "").ok()
}

/// Whether the table sends an interface to a zone. The administrator may have chosen one, also for all of `sk+`.
fn has_zone(table: &str, interface: &str) -> bool {
    let bindings = table.lines().filter_map(|line| {
        let (name, action) = line.trim().strip_prefix("iifname \"")?.split_once('"')?;
        action.contains("filter_FWD").then_some(name)
    });
    bindings
        .into_iter()
        .any(|name| match name.strip_suffix('*') {
            Some(start) => interface.starts_with(start),
            None => interface == name,
        })
}

fn change(option: &str, interfaces: &[String]) -> io::Result<()> {
    if !interfaces.is_empty() {
        // The networks of the node wait for this call.
        let mut command = Command::new("timeout");
        command.args(["--verbose", "20", "firewall-cmd", "--zone=trusted"]);
        command.args(interfaces.iter().map(|name| format!("{option}={name}")));
        program::run(&mut command, "")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_of_the_administrator_stays() {
        let table = "\t\tiifname \"lo\" accept\n\t\tiifname \"sk*\" goto filter_FWD_work\n";
        assert!(has_zone(table, "skep-1") && has_zone(table, "sk1-+"));
        assert!(!has_zone(&table.replace("sk*", "skep-2"), "skep-1"));
        assert!(!has_zone(
            "iifname \"sk*\" goto filter_IN_policy_own",
            "skep-1"
        ));
    }
}
