//! Keeps published ports closed while a reload has taken the administrator's denials out of their way.
//!
//! Some denials count only through our rules in iptables, and `iptables-restore` removes those. So these rules give each
//! packet the bit [`SEEN`], and a table of our own drops new connections without it.

use std::io;

use super::{
    MARK,
    forward::USER_CHAIN,
    ruleset::{Ruleset, interfaces},
};
use crate::{
    bridge::forwarding::Forwarding,
    kernel::{netfilter::has_rules, nft},
};

/// A bit of the packet mark. No packet keeps it.
const SEEN: u32 = 0x2000_0000;
/// The chain of the table `filter` that sets it. All daemons of a host share it.
pub(super) const CHAIN: &str = "skep-seen";

/// The way of a client to a published port.
#[derive(Clone, Copy)]
pub(super) enum Guard {
    Forwarded,
    Relayed,
}

/// Returns the action of iptables that lets a packet pass a guard.
pub(super) fn pass() -> String {
    format!("-j MARK --set-xmark {SEEN:#x}/{SEEN:#x}")
}

/// Whether the administrator's chain may refuse a packet.
pub(super) fn is_needed(filter: &Ruleset) -> bool {
    let mut rules = filter.rules(USER_CHAIN).iter();
    rules.any(|rule| !matches!(&*rule.target, "" | "RETURN" | "ACCEPT" | "LOG"))
}

/// Returns the commands that make the chain the first one in `FORWARD`, where no `ACCEPT` can skip it. They fail if
/// another reload has removed the jump to the administrator's chain.
pub(super) fn changes(filter: &Ruleset) -> String {
    let (jump, pass) = (format!("-o sk+ -j {CHAIN}"), pass());
    let content = format!("-N {CHAIN}\n-A {CHAIN} {pass}\n");
    let first = filter.rules("FORWARD").first();
    let is_first = first.is_some_and(|rule| rule.text == jump);
    match is_first && filter.rules(CHAIN) == Ruleset::parse(&content).rules(CHAIN) {
        true => String::new(),
        false => format!(
            "-C FORWARD -j {USER_CHAIN}\n{}{content}-I FORWARD 1 {jump}\n",
            filter.removal(CHAIN)
        ),
    }
}

impl Guard {
    /// Creates or removes the table. Blocks.
    pub(super) fn set(self, family: &Forwarding, bridge: &str, is_on: bool) -> io::Result<()> {
        let table = format!("{} {}", family.name, self.name(bridge));
        match (self.is_on(family, bridge)?, is_on) {
            (false, true) => nft::apply(&nft::table(&table, &self.rules(bridge))),
            (true, false) => nft::apply(&nft::deletion(&table)),
            _ => Ok(()),
        }
    }

    /// Whether the table exists. Blocks.
    pub(super) fn is_on(self, family: &Forwarding, bridge: &str) -> io::Result<bool> {
        has_rules(family.family, &self.name(bridge), "check")
    }

    fn name(self, bridge: &str) -> String {
        match self {
            Self::Forwarded => format!("{bridge}-forwarded"),
            Self::Relayed => format!("{bridge}-relayed"),
        }
    }

    fn rules(self, bridge: &str) -> String {
        // The check follows iptables. The bit goes later, because other daemons check it too.
        let (hook, priority, clients) = match self {
            Self::Forwarded => {
                let names = interfaces(bridge).map(|name| name.replace('+', "*"));
                let clients = names.map(|name| format!("oifname \"{name}\" ct status dnat"));
                ("forward", 1, clients.to_vec())
            }
            Self::Relayed => ("input", -149, vec![format!("meta mark & {MARK:#x} != 0")]),
        };
        let drop = |client| format!("{client} ct state new meta mark & {SEEN:#x} == 0 drop\n");
        let drops = String::from_iter(clients.into_iter().map(drop));
        format!(
            "chain check {{ type filter hook {hook} priority {priority};\n{drops}}}
            chain clear {{ type filter hook {hook} priority {}; meta mark set meta mark & {:#x}; }}",
            priority + 1,
            !SEEN
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "-N skep-seen\n-A skep-seen -j MARK --set-xmark 0x20000000/0x20000000\n";
    const JUMP: &str = "-o sk+ -j skep-seen\n";
    const CHECK: &str = "-C FORWARD -j DOCKER-USER\n";

    #[test]
    fn only_a_denial_needs_a_guard() {
        for (target, expected) in [("RETURN", false), ("DROP", true), ("own-list", true)] {
            let filter = Ruleset::parse(&format!("-A DOCKER-USER -i eth0 -j {target}\n"));
            assert_eq!(is_needed(&filter), expected, "{target}");
        }
    }

    #[test]
    fn the_chain_comes_first_and_then_stays() {
        let plan = |listing: String| changes(&Ruleset::parse(&listing));
        let accept = "-A FORWARD -j ACCEPT\n";
        assert_eq!(
            plan(accept.into()),
            format!("{CHECK}{OWN}-I FORWARD 1 {JUMP}")
        );
        assert_eq!(plan(format!("{OWN}-A FORWARD {JUMP}{accept}")), "");
        assert_eq!(
            plan(format!("{OWN}{accept}-A FORWARD {JUMP}")),
            format!("{CHECK}-D FORWARD {JUMP}-F skep-seen\n-X skep-seen\n{OWN}-I FORWARD 1 {JUMP}")
        );
    }
}
