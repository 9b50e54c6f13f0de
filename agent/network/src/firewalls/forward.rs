//! Decides where the chain `FORWARD` of iptables accepts the packets of containers.
//!
//! Our rules stand after all rules of others, so that their denials count. But they stand before a final catch-all, which
//! stands for a default policy and says nothing about containers.

use super::{
    MARK,
    ruleset::exceptions,
    ruleset::{Condition, Rule, Ruleset},
};

/// The chain in which Docker expects the administrator's rules.
pub(super) const USER_CHAIN: &str = "DOCKER-USER";
/// In these chains, the administrator has also asked for a denial without conditions.
const EXPLICIT: [&str; 3] = [USER_CHAIN, "ufw-user-forward", "ufw6-user-forward"];
/// The start of the names of the chains of all daemons on this host.
pub(super) const OURS: &str = "skep-";

/// A position among the rules of others.
#[derive(Debug, PartialEq)]
pub(super) struct Place<'a> {
    pub(super) chain: &'a str,
    /// The number of rules that come before it.
    pub(super) index: usize,
}

/// Returns the commands that bring the table `filter` into order. There are none if it is.
///
/// With `marks_others`, the packets that no rule has accepted get the [`MARK`].
pub(super) fn changes(filter: &Ruleset, bridge: &str, marks_others: bool) -> String {
    let path = path(filter, "FORWARD", bridge);
    let (outer, Place { chain, index }) = (&path[0], &path[path.len() - 1]);
    // Some rule sets also use their inner chain for the packets to the host itself.
    let jump = match *chain {
        "FORWARD" => format!("-j {bridge}"),
        _ => format!("-m addrtype ! --dst-type LOCAL -j {bridge}"),
    };
    let mut rules = exceptions(bridge);
    rules.extend(marks_others.then(|| format!("-j MARK --set-xmark {MARK:#x}/{MARK:#x}")));
    let rules = rules.iter().map(|rule| format!("-A {bridge} {rule}\n"));
    let content = format!("-N {bridge}\n{}", String::from_iter(rules));

    let before = |end: &dyn Fn(&Rule) -> bool| {
        let earlier = filter.rules(chain).iter().take_while(|rule| !end(rule));
        earlier.filter(|rule| is_foreign(rule, bridge)).count()
    };
    let wanted = Ruleset::parse(&format!("{content}-A {chain} {jump}\n"));
    let mut commands = String::new();
    if filter.own(bridge) != wanted || before(&|rule| rule.target == bridge) != *index {
        // The jumps of other daemons stay where they are.
        let others = filter
            .rules(chain)
            .iter()
            .filter(|rule| !rule.belongs_to(bridge));
        let positions = others
            .enumerate()
            .filter(|(_, rule)| is_foreign(rule, bridge));
        let last = positions.take(*index).last();
        let number = last.map_or(1, |(position, _)| position + 2);
        commands += &format!(
            "{}{content}-I {chain} {number} {jump}\n",
            filter.removal(bridge)
        );
    }
    if !filter.0.contains_key(USER_CHAIN) {
        commands += &format!("-N {USER_CHAIN}\n");
    }
    let mut earlier = foreign(filter, "FORWARD", bridge)
        .into_iter()
        .take(outer.index);
    if !earlier.any(|rule| rule.target == USER_CHAIN && rule.conditions.is_empty()) {
        commands += &format!("-I FORWARD 1 -j {USER_CHAIN}\n");
    }
    commands
}

/// Returns the place of our rules, after the places of the jumps that lead there from `chain`.
pub(super) fn path<'a>(filter: &'a Ruleset, chain: &'a str, bridge: &str) -> Vec<Place<'a>> {
    let rules = foreign(filter, chain, bridge);
    let end = rules.iter().position(|rule| is_catch_all(filter, rule));
    if let Some(index) = end.filter(|end| !rules[*end].denies()) {
        // The chain with the catch-all can begin with denials.
        let inner = path(filter, &rules[index].target, bridge);
        let inner_rules = foreign(filter, inner[0].chain, bridge);
        let mut earlier = inner_rules.iter().take(inner[0].index);
        if inner.len() > 1 || earlier.any(|rule| !is_passive(filter, rule)) {
            return [Place { chain, index }].into_iter().chain(inner).collect();
        }
    }
    let mut index = end.unwrap_or(rules.len());
    // These rules only choose the answer of the catch-all for each protocol.
    while end.is_some() && index > 0 && is_answer(rules[index - 1]) {
        index -= 1;
    }
    // A log of refused packets must not list ours.
    let decisive = rules[..index]
        .iter()
        .rposition(|rule| !is_passive(filter, rule));
    let first_log =
        (decisive.map_or(0, |last| last + 1)..index).find(|at| logs(filter, rules[*at]));
    let index = first_log.unwrap_or(index);
    vec![Place { chain, index }]
}

/// Returns the rules of a chain that no daemon has added.
pub(super) fn foreign<'a>(filter: &'a Ruleset, chain: &str, bridge: &str) -> Vec<&'a Rule> {
    let rules = filter.rules(chain).iter();
    rules.filter(|rule| is_foreign(rule, bridge)).collect()
}

fn is_foreign(rule: &Rule, bridge: &str) -> bool {
    !rule.target.starts_with(OURS) && !rule.belongs_to(bridge)
}

/// Whether a rule refuses each new connection that it does not accept.
fn is_catch_all(filter: &Ruleset, rule: &Rule) -> bool {
    let inner = filter.rules(&rule.target);
    // A chain that lets some packets return is a list of allowed clients.
    let mut reached = inner.iter().take_while(|rule| rule.target != "RETURN");
    rule.conditions.iter().all(holds_for_new_connections)
        && !EXPLICIT.contains(&&*rule.target)
        && (rule.denies() || reached.any(|rule| is_catch_all(filter, rule)))
}

fn holds_for_new_connections(condition: &Condition) -> bool {
    let has = |state| condition.values.split(',').any(|listed| listed == state);
    match &*condition.option {
        "-m" => matches!(&*condition.values, "conntrack" | "state"),
        "--ctstate" | "--state" => has("NEW") != condition.is_negated && !has("DNAT"),
        _ => false,
    }
}

fn is_answer(rule: &Rule) -> bool {
    let is_protocol = |condition: &Condition| matches!(&*condition.option, "-p" | "-m");
    rule.target == "REJECT" && rule.conditions.iter().all(is_protocol)
}

/// Whether a rule decides about no packet, and is not meant to.
fn is_passive(filter: &Ruleset, rule: &Rule) -> bool {
    match filter.0.get(&rule.target) {
        _ if EXPLICIT.contains(&&*rule.target) => false,
        Some(inner) => {
            let is_inner_passive =
                |rule: &Rule| rule.target == "RETURN" || is_passive(filter, rule);
            !rule.is_goto && inner.iter().all(is_inner_passive)
        }
        None => rule.target.is_empty() || rule.target.starts_with(OURS) || logs(filter, rule),
    }
}

fn logs(filter: &Ruleset, rule: &Rule) -> bool {
    let mut inner = filter.rules(&rule.target).iter();
    matches!(&*rule.target, "LOG" | "NFLOG") || inner.any(|rule| logs(filter, rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIDGE: &str = "skep-1";
    const USER: &str = "-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n";
    const OWN: &str = "-N skep-1\n-A skep-1 -i skep-1 -j ACCEPT\n-A skep-1 -o skep-1 -j ACCEPT\n\
                       -A skep-1 -i sk1-+ -j ACCEPT\n-A skep-1 -o sk1-+ -j ACCEPT\n";

    fn plan(listing: &str) -> String {
        changes(&Ruleset::parse(listing), BRIDGE, false)
    }

    /// Checks that our jump is put at the line `*`, and that it then stays there.
    #[track_caller]
    fn assert_place(lines: &[&str]) {
        let at = lines.iter().position(|line| line.starts_with('*')).unwrap();
        let chain = lines[at].strip_prefix("* ").unwrap_or("FORWARD");
        let listing = |own: &str| {
            let all = lines
                .iter()
                .map(|line| if line.starts_with('*') { own } else { line });
            format!("{USER}{}\n", Vec::from_iter(all).join("\n"))
        };
        let earlier = USER.lines().chain(lines[..at].iter().copied());
        let number = earlier
            .filter(|line| line.starts_with(&format!("-A {chain} ")))
            .count()
            + 1;
        let commands = plan(&listing(""));
        let jump = commands.strip_prefix(&format!("{OWN}-I {chain} {number} "));
        let jump = jump.unwrap_or_else(|| panic!("{commands}"));
        assert_eq!(plan(&listing(&format!("{OWN}-A {chain} {jump}"))), "");
    }

    #[test]
    fn an_empty_table_gets_the_chain_of_the_administrator_first() {
        assert_eq!(
            plan("-P FORWARD DROP\n"),
            format!("{OWN}-I FORWARD 1 -j skep-1\n-N DOCKER-USER\n-I FORWARD 1 -j DOCKER-USER\n")
        );
    }

    #[test]
    fn denials_come_first() {
        for denial in [
            "-s 192.0.2.1/32 -j DROP",
            "-i eth0 -j REJECT --reject-with icmp-port-unreachable",
            "-p udp -j REJECT --reject-with icmp-port-unreachable",
            "-m conntrack --ctstate INVALID -j DROP",
            "-m conntrack --ctstate NEW,DNAT -j DROP",
            "-j NFQUEUE --queue-num 1",
        ] {
            assert_place(&[&format!("-A FORWARD {denial}"), "*"]);
        }
        assert_place(&["-A DOCKER-USER -j DROP", "*"]);
        assert_place(&[
            "-A only -s 192.0.2.1/32 -j RETURN",
            "-A only -j DROP",
            "-A FORWARD -j only",
            "*",
        ]);
    }

    #[test]
    fn a_catch_all_and_its_log_come_last() {
        for catch_all in [
            "-A FORWARD -j DROP",
            "-A FORWARD -m comment --comment \"the rest\" -j REJECT --reject-with icmp-host-prohibited",
            "-A FORWARD -m state --state NEW -j DROP",
            "-A FORWARD -m conntrack ! --ctstate RELATED,ESTABLISHED -j DROP",
            "-A FORWARD -m limit --limit 3/min -j LOG\n-A FORWARD -j DROP",
            "-A FORWARD -p tcp -j REJECT --reject-with tcp-reset\n-A FORWARD -j REJECT",
            "-A FORWARD -g refuse\n-A refuse -j LOG\n-A refuse -j DROP",
            "-A FORWARD -j DROP\n-A FORWARD -s 192.0.2.2/32 -j DROP",
        ] {
            assert_place(&["-A FORWARD -s 192.0.2.1/32 -j DROP", "*", catch_all]);
        }
    }

    #[test]
    fn a_chain_with_denials_and_a_catch_all_is_entered() {
        assert_place(&[
            "-A FORWARD -j site",
            "-A site -s 192.0.2.1/32 -j DROP",
            "* site",
            "-A site -j DROP",
        ]);
    }

    #[test]
    fn the_rules_of_ufw_come_first_and_its_default_last() {
        assert_place(&[
            "-N ufw-after-forward",
            "-A ufw-before-forward -j ufw-user-forward",
            "-A ufw-user-forward -j DROP",
            "-A ufw-after-logging-forward -m limit --limit 3/min -j LOG --log-prefix \"[UFW BLOCK] \"",
            "-A ufw-reject-forward -j REJECT --reject-with icmp-port-unreachable",
            "-A FORWARD -j ufw-before-forward",
            "-A FORWARD -j ufw-after-forward",
            "*",
            "-A FORWARD -j ufw-after-logging-forward",
            "-A FORWARD -j ufw-reject-forward",
        ]);
    }

    #[test]
    fn two_daemons_do_not_compete_for_a_place() {
        for [first, second] in [["skep-1", "skep-2"], ["skep-2", "skep-1"]] {
            let listing = format!("{USER}{OWN}-A FORWARD -j {first}\n-A FORWARD -j {second}\n");
            assert_eq!(plan(&listing), "");
        }
        assert_place(&["-A FORWARD -j skep-2", "-A FORWARD -i eth0 -j DROP", "*"]);
    }

    #[test]
    fn our_rules_move_behind_a_later_denial() {
        let denial = "-A FORWARD -i eth0 -j DROP\n";
        assert_eq!(
            plan(&format!("{USER}{OWN}-A FORWARD -j skep-1\n{denial}")),
            format!("-D FORWARD -j skep-1\n-F skep-1\n-X skep-1\n{OWN}-I FORWARD 3 -j skep-1\n")
        );
        assert_eq!(
            plan(&format!("-A FORWARD -o sk1-+ -j ACCEPT\n{USER}{denial}")),
            format!("-D FORWARD -o sk1-+ -j ACCEPT\n{OWN}-I FORWARD 3 -j skep-1\n")
        );
    }
}
