//! Validation of placement constraints.

use skep_proto::v1::Placement;

use super::Error;
use crate::constraint;

pub fn check(placement: Option<&Placement>) -> Result<(), Error> {
    let Some(placement) = placement else {
        return Ok(());
    };
    constraint::parse(&placement.constraints)
        .map(drop)
        .map_err(|err| Error::Plain(err.to_string()))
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
}
