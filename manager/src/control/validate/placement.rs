//! Validation of placement constraints, and of the placement rules in labels.

use skep_orchestrator::{constraint, placement};
use skep_proto::{
    placement::{PREFIX, STRATEGY},
    v1::{ClusterSpec, Placement, ServiceSpec, service_spec::Mode},
};

use crate::control::ApiError;

pub fn check(placement: Option<&Placement>) -> Result<(), ApiError> {
    let Some(placement) = placement else {
        return Ok(());
    };
    constraint::parse(&placement.constraints)
        .map(drop)
        .map_err(|err| ApiError::Plain(err.to_string()))
}

/// Checks the placement rules in the labels of a service.
pub fn check_labels(spec: &ServiceSpec) -> Result<(), ApiError> {
    let annotations = spec.annotations();
    placement::check(annotations).map_err(|error| ApiError::invalid(error.to_string()))?;
    let is_global = matches!(spec.mode, Some(Mode::Global(_) | Mode::GlobalJob(_)));
    match placement::first_label(annotations) {
        Some(label) if is_global => Err(ApiError::invalid(format!(
            "label {label}: a global service runs on every node that meets its placement constraints; \
             use these instead"
        ))),
        _ => Ok(()),
    }
}

/// Checks the placement rules in the labels of the cluster. It can only have a strategy.
pub fn check_cluster_labels(spec: &ClusterSpec) -> Result<(), ApiError> {
    let annotations = spec.annotations();
    placement::check(annotations).map_err(|error| ApiError::invalid(error.to_string()))?;
    let rules = annotations.labels.keys();
    let mut rules = rules.filter(|label| label.starts_with(PREFIX));
    match rules.find(|label| *label != STRATEGY) {
        Some(label) => Err(ApiError::invalid(format!(
            "label {label}: only services can have it; the cluster can have {}",
            STRATEGY
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::GlobalService;

    use super::*;
    use crate::control::testing::text;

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
            assert_eq!(text(check_labels(&spec)), expected);
            let mut cluster = ClusterSpec::default();
            cluster.annotations_mut().labels = labels.into();
            text(check_cluster_labels(&cluster))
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
}
