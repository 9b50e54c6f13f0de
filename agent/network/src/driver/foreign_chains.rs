//! Notices chains of nftables that drop the packets of containers. No rule of the node can overrule them.

use std::process::Command;

use crate::kernel::{nft, program};

/// The chains of other owners.
#[derive(Debug, Default)]
pub(super) struct ForeignChains {
    /// The version of the kernel's rules at the last look.
    generation: Option<u32>,
    /// The first one that drops, such as `inet filter forward`.
    pub dropping: Option<String>,
}

impl ForeignChains {
    /// Looks at the host again, if its rules have changed. Blocks.
    pub(super) fn inspect(&mut self) {
        let generation = nft::generation().ok();
        if std::mem::replace(&mut self.generation, generation) != generation {
            let listed = program::run(
                Command::new("nft").args(["--terse", "--stateless", "list", "ruleset"]),
                "",
            );
            self.dropping = dropping(&listed.unwrap_or_default());
        }
    }
}

/// Finds a chain in a listing that surely drops forwarded packets of containers.
fn dropping(ruleset: &str) -> Option<String> {
    let ruleset = format!("\n{ruleset}");
    ruleset.split("\ntable ").skip(1).find_map(|table| {
        let (name, content) = table.split_once(" {")?;
        // The node has its own rules in those of iptables, and a zone in firewalld.
        let is_mended = name.contains(" skep") || name.ends_with(" firewalld");
        let chains = content
            .split("\n\tchain ")
            .skip(1)
            .filter_map(|chain| chain.split_once(" {"));
        let mut chains = chains.filter(|(chain, _)| !is_mended && *chain != "FORWARD");
        let (chain, _) =
            chains.find(|(_, rules)| drops(rules.split("\n\t}").next().unwrap_or_default()))?;
        Some(format!("{name} {chain}"))
    })
}

fn drops(chain: &str) -> bool {
    let mut lines = chain.lines().map(str::trim);
    let Some(hook) = lines.find(|line| line.starts_with("type filter hook forward ")) else {
        return false;
    };
    for rule in lines {
        let rule = rule.trim_start_matches("counter ");
        if rule.starts_with("drop") || rule.starts_with("reject") {
            return true;
        }
        let may_accept = ["accept", "jump", "goto", "vmap", "return"]
            .iter()
            .any(|word| rule.contains(word));
        let is_for_others = rule.starts_with("ct state") && !rule.contains("new")
            || ["iif \"", "iifname \""]
                .iter()
                .any(|start| rule.starts_with(start))
                && !rule.contains("name \"sk");
        if may_accept && !is_for_others {
            return false;
        }
    }
    hook.contains("policy drop")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_chain_that_cannot_accept_containers_is_named() {
        for (table, hook, policy, rules, is_named) in [
            ("inet filter", "forward", "drop", "", true),
            ("inet filter", "forward", "accept", "", false),
            ("inet filter", "input", "drop", "", false),
            (
                "inet filter",
                "forward",
                "accept",
                "counter reject with icmpx admin-prohibited",
                true,
            ),
            (
                "inet filter",
                "forward",
                "accept",
                "ip saddr 192.0.2.1 drop",
                false,
            ),
            (
                "inet filter",
                "forward",
                "drop",
                "ct state established,related accept\niifname \"wg0\" accept",
                true,
            ),
            (
                "inet filter",
                "forward",
                "drop",
                "iifname \"sk*\" accept\ndrop",
                false,
            ),
            (
                "inet filter",
                "forward",
                "drop",
                "ip saddr 172.16.0.0/12 accept",
                false,
            ),
            ("inet filter", "forward", "drop", "jump own", false),
            ("ip skep-forward", "forward", "drop", "", false),
        ] {
            let listing = format!(
                "table {table} {{\n\tchain pass {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n\
                 \t\t{rules}\n\t}}\n\n\tchain own {{\n\t\taccept\n\t}}\n}}\n"
            );
            assert_eq!(
                dropping(&listing),
                is_named.then(|| format!("{table} pass")),
                "{listing}"
            );
        }
    }
}
