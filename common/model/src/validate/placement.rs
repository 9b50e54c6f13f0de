//! Validation of placement constraints and preferences.

use skep_proto::v1::{Placement, ServiceSpec, placement_preference::Preference};

use super::Error;
use crate::constraint::{self, Subject};

pub(super) fn check(placement: Option<&Placement>) -> Result<(), Error> {
    let Some(placement) = placement else {
        return Ok(());
    };
    constraint::parse(&placement.constraints)
        .map(drop)
        .map_err(|err| Error::Plain(err.to_string()))
}

/// Returns why no node can satisfy a constraint, if its key is not known. Its tasks would wait for ever.
pub fn unknown_key(constraint: &str) -> Option<String> {
    let key = constraint.split(['=', '!']).next()?.trim();
    (!key.is_empty() && Subject::parse(key) == Subject::Unknown).then(|| {
        format!(
            "no node can satisfy {key:?}: for a label of nodes write node.labels.{key}; other keys are node.id, \
             node.hostname, node.ip, node.role, node.platform.os, node.platform.arch and engine.labels.NAME"
        )
    })
}

/// Whether a preference can spread tasks over the values of this key.
pub fn can_spread(key: &str) -> bool {
    matches!(
        Subject::parse(key),
        Subject::NodeLabel(_) | Subject::EngineLabel(_)
    )
}

/// Returns a warning for each constraint and preference that the managers accept, although it cannot work.
pub fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let placement = || spec.task().placement.iter();
    let constraints = placement().flat_map(|placement| &placement.constraints);
    let preferences = placement().flat_map(|placement| &placement.preferences);
    let keys = preferences.flat_map(|preference| &preference.preference);
    let keys = keys.map(|Preference::Spread(over)| &over.spread_descriptor);
    let useless = keys.filter(|key| !can_spread(key)).map(|key| {
        format!("the placement preference for {key:?} has no effect; spread over node.labels.NAME or engine.labels.NAME")
    });
    constraints
        .filter_map(|constraint| unknown_key(constraint))
        .chain(useless)
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        placement::STRATEGY,
        v1::{ClusterSpec, GlobalService, ServiceSpec, service_spec::Mode},
    };

    use super::*;
    use crate::{
        labels::Owner,
        validate::{all_labels, text},
    };

    #[test]
    fn constraints() {
        let check_one = |constraints: &[&str], expected: &str| {
            let placement = Placement {
                constraints: constraints.iter().map(|&c| c.to_owned()).collect(),
                ..Default::default()
            };
            assert_eq!(text(check(Some(&placement))), expected);
        };
        assert_eq!(text(check(None)), "");
        check_one(&[], "");
        check_one(&["node.role==manager", "node.labels.zone != a"], "");
        check_one(
            &["node.role"],
            "constraint expected one operator from ==, !=",
        );
        check_one(&["node role==manager"], "key 'node role' is invalid");
        check_one(&["node.role=={}"], "value '{}' is invalid");
    }

    #[test]
    fn labels_with_rules() {
        let mut spec = ServiceSpec::default();
        let mut check_one = |label: &str, value: &str, mode: Option<Mode>, expected: &str| {
            spec.mode = mode;
            let labels = [(label.to_owned(), value.to_owned())];
            spec.annotations_mut().labels = labels.clone().into();
            assert_eq!(text(crate::validate::labels(&spec, None)), expected);
            let mut cluster = ClusterSpec::default();
            cluster.annotations_mut().labels = labels.into();
            text(all_labels(Owner::Cluster, &cluster.annotations().labels))
        };
        let global = || Some(Mode::Global(GlobalService {}));
        assert_eq!(check_one("team", "a", global(), ""), "");
        assert_eq!(check_one(STRATEGY, "binpack", None, ""), "");
        let expected = "label skep.placement.strategy: 'x' is not one of spread, binpack, random";
        assert_eq!(check_one(STRATEGY, "x", None, expected), expected);
        let in_cluster = check_one("skep.placement.affinities", "service==db", None, "");
        assert_eq!(
            in_cluster,
            "label skep.placement.affinities: only services can have it; the cluster can have \
             skep.placement.strategy"
        );
        let refused = "label skep.placement.strategy: a global service runs on every node that meets its \
                       placement constraints; use these instead";
        check_one(STRATEGY, "spread", global(), refused);
    }

    #[test]
    fn keys_that_cannot_work_are_accepted_with_a_warning() {
        for (constraint, key, expected) in [
            ("Node.Role == manager", "node.labels.zone", &[][..]),
            (
                "zone == a",
                "engine.labels.disk",
                &["write node.labels.zone"],
            ),
            (
                "node.labels.zone != a",
                "zone",
                &["for \"zone\" has no effect"],
            ),
        ] {
            let over = skep_proto::v1::SpreadOver {
                spread_descriptor: key.to_owned(),
            };
            let mut spec = ServiceSpec::default();
            spec.task_mut().placement = Some(Placement {
                constraints: vec![constraint.to_owned()],
                preferences: vec![skep_proto::v1::PlacementPreference {
                    preference: Some(Preference::Spread(over)),
                }],
                ..Default::default()
            });
            assert_eq!(check(spec.task().placement.as_ref()), Ok(()));
            let found = Vec::from_iter(warnings(&spec));
            assert_eq!(found.len(), expected.len(), "{found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(text, part)| text.contains(part)),
                "{found:?}"
            );
        }
    }
}
