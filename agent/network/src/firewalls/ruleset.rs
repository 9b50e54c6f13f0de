//! The rules of one table of iptables, as `iptables -S` prints them.

use std::collections::BTreeMap;

use crate::names::tag;

/// The rules of each chain.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Ruleset(pub(super) BTreeMap<String, Vec<Rule>>);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rule {
    /// The rule without its chain.
    pub(super) text: String,
    /// The conditions, without comments.
    pub(super) conditions: Vec<Condition>,
    /// A chain or an action. It is empty if the rule only counts.
    pub(super) target: String,
    /// Whether the packet does not come back from the target chain.
    pub(super) is_goto: bool,
}

/// An option with its values, such as `! -s 192.0.2.1/32` or `-m tcp`. Values keep their quotes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Condition {
    pub(super) is_negated: bool,
    pub(super) option: String,
    pub(super) values: String,
}

impl Ruleset {
    pub(super) fn parse(listing: &str) -> Self {
        let mut chains = BTreeMap::<String, Vec<Rule>>::new();
        for line in listing.lines() {
            let mut parts = line.splitn(3, ' ');
            if let (Some(action @ ("-A" | "-N")), Some(chain)) = (parts.next(), parts.next()) {
                let rule = (action == "-A").then(|| Rule::parse(parts.next().unwrap_or_default()));
                chains.entry(chain.to_owned()).or_default().extend(rule);
            }
        }
        Self(chains)
    }

    /// Returns the rules of a chain, which need not exist.
    pub(super) fn rules(&self, chain: &str) -> &[Rule] {
        self.0.get(chain).map_or(&[], Vec::as_slice)
    }

    /// Returns the part that belongs to a bridge: its chains, and its rules in other chains.
    pub(super) fn own(&self, bridge: &str) -> Self {
        let mut own = self.0.clone();
        own.retain(|chain, rules| {
            rules.retain(|rule| chain.starts_with(bridge) || rule.belongs_to(bridge));
            chain.starts_with(bridge) || !rules.is_empty()
        });
        Self(own)
    }

    /// Returns the commands that remove everything that belongs to a bridge.
    pub(super) fn removal(&self, bridge: &str) -> String {
        let (mut rules_first, mut chains_last) = (String::new(), String::new());
        for (chain, rules) in self.own(bridge).0 {
            if chain.starts_with(bridge) {
                rules_first += &format!("-F {chain}\n");
                chains_last += &format!("-X {chain}\n");
            } else {
                rules_first.extend(
                    rules
                        .iter()
                        .map(|rule| format!("-D {chain} {}\n", rule.text)),
                );
            }
        }
        rules_first + &chains_last
    }
}

impl Rule {
    fn parse(text: &str) -> Self {
        let mut conditions = Vec::<Condition>::new();
        let (mut words, mut is_negated) = (words(text), false);
        let (mut target, mut is_goto) = ("", false);
        while let Some(word) = words.next() {
            match (word, conditions.last_mut()) {
                // The text of a comment can look like an option.
                ("--comment", _) => drop((conditions.pop(), words.next())),
                ("-j" | "-g", _) => {
                    (target, is_goto) = (words.next().unwrap_or_default(), word == "-g");
                    break;
                }
                ("!", _) => is_negated = true,
                (_, Some(last)) if !word.starts_with('-') => {
                    last.values = format!("{} {word}", last.values).trim_start().to_owned();
                }
                _ => conditions.push(Condition {
                    is_negated: std::mem::take(&mut is_negated),
                    option: word.to_owned(),
                    values: String::new(),
                }),
            }
        }
        Self {
            text: text.to_owned(),
            conditions,
            target: target.to_owned(),
            is_goto,
        }
    }

    pub(super) fn denies(&self) -> bool {
        matches!(&*self.target, "DROP" | "REJECT")
    }

    /// Whether the rule leads to a chain of this bridge, or is one that earlier versions have put first in `FORWARD`.
    pub(super) fn belongs_to(&self, bridge: &str) -> bool {
        let is_exception = || exceptions(bridge).contains(&self.text);
        self.target.starts_with(bridge) || (self.target == "ACCEPT" && is_exception())
    }
}

/// Returns the names of a bridge and of the routed interfaces of its containers. A plus stands for any end.
pub(super) fn interfaces(bridge: &str) -> [String; 2] {
    [bridge.to_owned(), format!("{}-+", tag(bridge))]
}

/// Splits at the spaces outside of quotes.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let words = text.split(move |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    });
    words.filter(|word| !word.is_empty())
}

/// Returns the rules that accept the packets from and to the containers of a bridge.
pub(super) fn exceptions(bridge: &str) -> Vec<String> {
    let both = |name| ["-i", "-o"].map(|direction| format!("{direction} {name} -j ACCEPT"));
    interfaces(bridge).iter().flat_map(both).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_no_condition_and_no_target() {
        for comment in [r#""a \" -j ACCEPT \\""#, "-j", "plain"] {
            let rule = Rule::parse(&format!(
                "! -s 192.0.2.1/32 -m comment --comment {comment} -j REJECT --reject-with tcp-reset"
            ));
            let source = Condition {
                is_negated: true,
                option: "-s".to_owned(),
                values: "192.0.2.1/32".to_owned(),
            };
            assert_eq!((rule.conditions, &*rule.target), (vec![source], "REJECT"));
        }
    }

    #[test]
    fn a_removal_leaves_the_rules_of_others() {
        let listing = "-P FORWARD DROP\n-N skep-1\n-N skep-2\n-A FORWARD -o sk1-+ -j ACCEPT\n\
                       -A FORWARD -i skep-1 -j DROP\n-A FORWARD -i sk+ -j ACCEPT\n-A FORWARD -j skep-2\n\
                       -A FORWARD -j skep-1\n-A skep-1 -i skep-1 -j ACCEPT\n";
        assert_eq!(
            Ruleset::parse(listing).removal("skep-1"),
            "-D FORWARD -o sk1-+ -j ACCEPT\n-D FORWARD -j skep-1\n-F skep-1\n-X skep-1\n"
        );
    }
}
