//! Placement rules in the labels of a service.
//!
//! SwarmKit's specs have no fields for strategies and affinities. Every client and stack file can set
//! labels, so the rules are there. `docs/placement.md` describes them for users.

use std::fmt;

pub use skep_proto::placement::PREFIX;
use skep_proto::v1::{Node, Service};

use crate::constraint::{Subject, go_architecture};

/// A constraint that no node meets. It stops a service that has no number of replicas.
pub const NOWHERE: &str = "node.id==stopped";

/// The maximum length in bytes of a rule label, and of a text that is matched against a pattern. The time for a match
/// can grow with the product of the two lengths.
const MAX_LENGTH: usize = 1024;

/// The order in which nodes receive the tasks of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// The node with the fewest tasks is the first.
    #[default]
    Spread,
    /// The fullest node that has room is the first.
    Binpack,
    /// Any node.
    Random,
}

/// A rule about a property of nodes or of other services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule<T> {
    /// The property.
    pub subject: T,
    /// Whether one of the patterns must match. Otherwise none of them may.
    pub is_equal: bool,
    /// Whether the rule is a preference rather than a requirement.
    pub is_soft: bool,
    /// In lower case.
    patterns: Vec<String>,
    /// The rule as the user wrote it.
    text: String,
}

impl<T> fmt::Display for Rule<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A property of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Its name.
    Name,
    /// The value of this label.
    Label(String),
}

/// Reads a list of rules such as `node.labels.zone==a|b, node.labels.disk==~ssd*`.
pub(crate) fn parse<T>(
    text: &str,
    subject: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<Rule<T>>, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!("longer than {MAX_LENGTH} bytes"));
    }
    let rules = text.split([',', '\n']).map(str::trim);
    let rules = rules.filter(|rule| !rule.is_empty()).map(|rule| {
        let at = rule.find("==").into_iter().chain(rule.find("!=")).min();
        let Some((key, rest)) = at.and_then(|at| rule.split_at_checked(at)) else {
            return Err(format!(
                "'{rule}' has no operator. There are ==, !=, ==~ and !=~"
            ));
        };
        let is_equal = rest.starts_with("==");
        let values = rest[2..].trim_start();
        let (is_soft, values) = match values.strip_prefix('~') {
            Some(values) => (true, values),
            None => (false, values),
        };
        let patterns = values.split('|').map(|value| value.trim().to_lowercase());
        let patterns: Vec<_> = patterns.collect();
        if patterns.iter().any(String::is_empty) {
            return Err(format!("'{rule}' has an empty value"));
        }
        Ok(Rule {
            subject: subject(key.trim())?,
            is_equal,
            is_soft,
            patterns,
            text: rule.to_owned(),
        })
    });
    rules.collect()
}

impl<T> Rule<T> {
    /// Whether one of the patterns matches the text.
    fn has(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        let mut patterns = self.patterns.iter();
        text.len() <= MAX_LENGTH && patterns.any(|pattern| matches(pattern, &text))
    }
}

impl Rule<Subject> {
    /// Whether the node satisfies the rule.
    pub fn holds(&self, node: &Node) -> bool {
        let value = self.subject.of(node).unwrap_or_default();
        // An architecture has two names.
        let has = self.has(value)
            || self.subject == Subject::Hostname && self.has(crate::node::hostname(node))
            || self.subject == Subject::Architecture && self.has(go_architecture(value));
        has == self.is_equal
    }
}

impl Rule<Target> {
    /// Whether the rule is about this service.
    pub fn concerns(&self, service: &Service) -> bool {
        let annotations = service.spec().annotations();
        match &self.subject {
            Target::Name => self.has(&annotations.name),
            Target::Label(name) => annotations
                .labels
                .get(name)
                .is_some_and(|value| self.has(value)),
        }
    }
}

/// Whether the text matches a pattern in which `*` stands for any text and `?` for any character.
fn matches(pattern: &str, text: &str) -> bool {
    let (pattern, text): (Vec<_>, Vec<_>) = (pattern.chars().collect(), text.chars().collect());
    let (mut p, mut t) = (0, 0);
    // The position after the last star, and the end of the text that it stands for.
    let mut star = None;
    while t < text.len() {
        match pattern.get(p) {
            Some('*') => {
                p += 1;
                star = Some((p, t));
            }
            Some(&c) if c == '?' || c == text[t] => {
                p += 1;
                t += 1;
            }
            _ => {
                // The last star must stand for one character more.
                let Some((after, end)) = star else {
                    return false;
                };
                star = Some((after, end + 1));
                (p, t) = (after, end + 1);
            }
        }
    }
    pattern[p..].iter().all(|&c| c == '*')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skep_proto::v1::Annotations;

    use super::*;
    use crate::labels::{AFFINITIES, CONSTRAINTS, Owner, Rules, STRATEGY, problem};

    fn read(label: &str, value: &str) -> Result<Rules, String> {
        let annotations = Annotations {
            labels: [(label.to_owned(), value.to_owned())].into(),
            ..Annotations::default()
        };
        problem(Owner::Service, label, value).map_or_else(|| Ok(Rules::of(&annotations)), Err)
    }

    #[test]
    fn a_bad_label_is_named_with_the_reason() {
        let error = |label: &str, value: &str| read(label, value).unwrap_err();
        assert_eq!(
            error(STRATEGY.name, "binpak"),
            "label skep.placement.strategy: 'binpak' is not one of spread, binpack, random"
        );
        assert_eq!(
            error("skep.placement.strat", "spread"),
            "label skep.placement.strat: unknown; the labels are skep.placement.strategy, \
             skep.placement.constraints and skep.placement.affinities"
        );
        assert_eq!(
            error(CONSTRAINTS.name, "node.labels.a==b, zone==a"),
            "label skep.placement.constraints: 'zone' is not a property of a node. A label of a node \
             is 'node.labels.NAME'"
        );
        for (bad, part) in [
            ("node.id=a", "no operator"),
            ("node.id==", "empty value"),
            ("node.id==a||b", "empty value"),
            (&"a".repeat(5000), "longer than"),
        ] {
            assert!(error(CONSTRAINTS.name, bad).contains(part), "{bad}");
        }
        assert!(error(AFFINITIES.name, "container==web").contains("neither 'service' nor"));
        assert!(error(AFFINITIES.name, "service.labels.==web").contains("neither"));
        assert_eq!(read("team", "spread"), Ok(Rules::default()));
    }

    #[test]
    fn rules_have_lists_patterns_and_a_soft_form() {
        let rules = read(CONSTRAINTS.name, "node.id == N1|n2*,\nnode.hostname!=~x?,").unwrap();
        let [first, second] = &rules.constraints[..] else {
            panic!("{rules:?}");
        };
        let node = |id: &str, hostname: &str| {
            let mut node = Node::default();
            node.description.get_or_insert_default().hostname = hostname.to_owned();
            id.clone_into(&mut node.id);
            node
        };
        assert!(first.is_equal && !first.is_soft && !second.is_equal && second.is_soft);
        for (id, holds) in [("n1", true), ("N2x", true), ("n11", false), ("", false)] {
            assert_eq!(first.holds(&node(id, "")), holds, "{id}");
        }
        assert!(second.holds(&node("", "x")) && !second.holds(&node("", "xy")));
    }

    proptest! {
        #[test]
        fn patterns_match_like_a_simple_recursion(
            pattern in "[ab*?]{0,8}",
            text in "[ab]{0,8}",
        ) {
            fn simple(pattern: &[u8], text: &[u8]) -> bool {
                match (pattern, text) {
                    ([], _) => text.is_empty(),
                    ([b'*', rest @ ..], _) => {
                        (0..=text.len()).any(|skip| simple(rest, &text[skip..]))
                    }
                    ([p, rest @ ..], [t, after @ ..]) => (p == t || *p == b'?') && simple(rest, after),
                    _ => false,
                }
            }
            prop_assert_eq!(
                matches(&pattern, &text),
                simple(pattern.as_bytes(), text.as_bytes())
            );
        }
    }
}
