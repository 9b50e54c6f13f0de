//! Applies the denials of `FORWARD` to the clients that a process relays.
//!
//! The packets of those clients are received, not forwarded. So our tables give them the [`MARK`], and the table `mangle`
//! checks them against a copy of the rules. In that table, `ACCEPT` does not overrule the rules for received packets.
//! A jump to the original chains would also keep their owners from deleting them.

use std::collections::HashMap;

use super::{
    MARK,
    forward::{OURS, foreign, path},
    guard,
    ruleset::{Condition, Rule, Ruleset, interfaces},
};

/// Whether a rule before ours may refuse a client.
pub(super) fn is_needed(filter: &Ruleset, bridge: &str) -> bool {
    !changes(filter, &Ruleset::default(), bridge).is_empty()
}

/// Returns the commands that bring the table `mangle` into order. There are none if it is.
pub(super) fn changes(filter: &Ruleset, mangle: &Ruleset, bridge: &str) -> String {
    let mut copy = Copy {
        filter,
        bridge,
        names: HashMap::new(),
        commands: format!("-N {bridge}\n-A {bridge} {}\n", guard::pass()),
        has_denial: false,
    };
    for place in path(filter, "FORWARD", bridge) {
        for rule in foreign(filter, place.chain, bridge)
            .iter()
            .take(place.index)
        {
            copy.rule(bridge, rule);
        }
    }
    let jump = format!("INPUT -m mark --mark {MARK:#x}/{MARK:#x} -j {bridge}\n");
    let wanted = |action| match copy.has_denial {
        true => format!("{}{action} {jump}", copy.commands),
        false => String::new(),
    };
    // An `ACCEPT` before the copy would skip it.
    let first = mangle.rules("INPUT").first();
    let is_in_place = !copy.has_denial || first.is_some_and(|rule| rule.target.starts_with(OURS));
    match is_in_place && mangle.own(bridge) == Ruleset::parse(&wanted("-A")) {
        true => String::new(),
        false => mangle.removal(bridge) + &wanted("-I"),
    }
}

struct Copy<'a> {
    filter: &'a Ruleset,
    bridge: &'a str,
    /// The name of the copy of each chain.
    names: HashMap<&'a str, String>,
    commands: String,
    has_denial: bool,
}

impl<'a> Copy<'a> {
    fn rule(&mut self, chain: &str, rule: &'a Rule) {
        let mut text = format!("-A {chain}");
        for condition in &rule.conditions {
            let Condition {
                is_negated,
                option,
                values,
            } = condition;
            match self.outcome(condition) {
                Some(true) => {}
                Some(false) => return,
                None => {
                    let not = if *is_negated { " !" } else { "" };
                    text += format!("{not} {option} {values}").trim_end();
                }
            }
        }
        let action = match &*rule.target {
            "" => String::new(),
            "ACCEPT" | "RETURN" => format!(" -j {}", rule.target),
            // This table cannot reject.
            _ if rule.denies() => " -j DROP".to_owned(),
            inner if self.filter.0.contains_key(inner) => {
                format!(
                    " -{} {}",
                    if rule.is_goto { 'g' } else { 'j' },
                    self.chain(inner)
                )
            }
            _ => return,
        };
        self.has_denial |= rule.denies();
        self.commands += &format!("{text}{action}\n");
    }

    /// Copies a chain once, and returns the name of the copy.
    fn chain(&mut self, original: &'a str) -> String {
        if let Some(name) = self.names.get(original) {
            return name.clone();
        }
        let name = format!("{}-{}", self.bridge, self.names.len());
        self.names.insert(original, name.clone());
        self.commands += &format!("-N {name}\n");
        for rule in foreign(self.filter, original, self.bridge) {
            self.rule(&name, rule);
        }
        name
    }

    /// Decides a condition about the way out as for a packet to a container. A received packet has no such way.
    fn outcome(&self, condition: &Condition) -> Option<bool> {
        let Condition {
            is_negated,
            option,
            values,
        } = condition;
        let is_named = |name: &String| match values.strip_suffix('+') {
            Some(start) => name.starts_with(start),
            None => name == values,
        };
        let holds = match (&**option, &**values) {
            ("-o", _) => interfaces(self.bridge).iter().any(is_named),
            // The kernel refuses this condition of IPsec for received packets.
            ("--dir", "out") => false,
            _ => return None,
        };
        Some(holds != *is_negated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUMP: &str = "INPUT -m mark --mark 0x10000000/0x10000000 -j skep-1\n";

    fn plan(filter: &str, mangle: &str) -> String {
        changes(&Ruleset::parse(filter), &Ruleset::parse(mangle), "skep-1")
    }

    #[test]
    fn the_rules_before_ours_are_copied_once() {
        let filter = "-A FORWARD -j DOCKER-USER\n-A FORWARD -o docker0 -j DROP\n\
                      -A FORWARD ! -s 2001:db8::1/128 -o sk+ -m comment --comment \"a b\" -j REJECT\n\
                      -A FORWARD -j skep-1\n-A FORWARD -j DROP\n-A DOCKER-USER -j LOG\n\
                      -A DOCKER-USER -i eth1 -j RETURN\n-A DOCKER-USER -p tcp -m tcp --dport 80 -j DROP\n";
        let copy = "-N skep-1\n-A skep-1 -j MARK --set-xmark 0x20000000/0x20000000\n\
                    -N skep-1-0\n-A skep-1-0 -i eth1 -j RETURN\n\
                    -A skep-1-0 -p tcp -m tcp --dport 80 -j DROP\n-A skep-1 -j skep-1-0\n\
                    -A skep-1 ! -s 2001:db8::1/128 -j DROP\n";
        assert_eq!(plan(filter, ""), format!("{copy}-I {JUMP}"));
        assert!(is_needed(&Ruleset::parse(filter), "skep-1"));
        let accept = "-A INPUT -j ACCEPT\n";
        assert_eq!(plan(filter, &format!("{copy}-A {JUMP}{accept}")), "");
        assert_ne!(plan(filter, &format!("{copy}{accept}-A {JUMP}")), "");
    }

    #[test]
    fn without_a_denial_there_is_no_copy() {
        let filter = "-A FORWARD -i eth1 -j ACCEPT\n-A FORWARD -j DROP\n";
        assert!(!is_needed(&Ruleset::parse(filter), "skep-1"));
        assert_eq!(
            plan(filter, &format!("-A {JUMP}-A skep-1 -j DROP\n")),
            format!("-D {JUMP}-F skep-1\n-X skep-1\n")
        );
    }
}
