//! Validation of network specs.

use skep_proto::v1::{Driver, NetworkSpec};

use super::{Error, name};
use crate::{
    labels::PREDEFINED,
    overlay::{NODE_LOCAL, OVERLAY},
};

/// The default driver for IP addresses.
const IPAM: &str = "default";

/// Checks the spec of a network.
pub fn check(spec: &NetworkSpec) -> Result<(), Error> {
    let annotations = spec.annotations();
    name::dns(&annotations.name)?;
    if annotations.labels.contains_key(PREDEFINED) {
        return Err(Error::PermissionDenied(format!(
            "label {PREDEFINED} is for internally created predefined networks and cannot be applied by users"
        )));
    }
    if spec.ingress && spec.attachable {
        return Err(Error::invalid("ingress network cannot be attachable"));
    }
    if let Some(driver) = &spec.driver_config {
        check_driver(driver, |name| name == OVERLAY || NODE_LOCAL.contains(&name))?;
        if spec.ingress && driver.name != OVERLAY {
            return Err(Error::unimplemented(
                "only overlay driver is currently supported for ingress network",
            ));
        }
    }
    let ipam = spec.ipam.as_ref().and_then(|ipam| ipam.driver.as_ref());
    ipam.map_or(Ok(()), |driver| check_driver(driver, |name| name == IPAM))
}

fn check_driver(driver: &Driver, is_known: impl Fn(&str) -> bool) -> Result<(), Error> {
    if driver.name.is_empty() {
        return Err(Error::invalid(
            "driver name: if driver is specified name is required",
        ));
    }
    if is_known(&driver.name) {
        return Ok(());
    }
    // Managers would have to ask a plugin for addresses. They run no plugins of this type.
    Err(Error::invalid(format!(
        "plugin {} not supported; leave out the driver to use the default one",
        driver.name
    )))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Annotations, IpamOptions};

    use super::*;
    use crate::validate::text;

    fn named(name: &str) -> Option<Annotations> {
        labelled(name, "team", "a")
    }

    fn labelled(name: &str, key: &str, value: &str) -> Option<Annotations> {
        Some(Annotations {
            name: name.to_owned(),
            labels: [(key.to_owned(), value.to_owned())].into(),
            ..Default::default()
        })
    }

    fn refusal(change: impl FnOnce(&mut NetworkSpec)) -> String {
        let mut spec = NetworkSpec {
            annotations: named("front"),
            ..Default::default()
        };
        change(&mut spec);
        text(check(&spec))
    }

    fn driver(name: &str) -> Option<Driver> {
        Some(Driver {
            name: name.to_owned(),
            ..Default::default()
        })
    }

    #[test]
    fn names_labels_and_drivers() {
        assert_eq!(refusal(|_| ()), "");
        assert_eq!(
            refusal(|spec| spec.annotations = None),
            "meta: name must be provided"
        );
        let predefined = labelled("a", "com.docker.swarm.predefined", "true");
        let denied = refusal(|spec| spec.annotations = predefined);
        assert!(denied.ends_with("cannot be applied by users"), "{denied}");
        assert_eq!(
            refusal(|spec| (spec.ingress, spec.attachable) = (true, true)),
            "ingress network cannot be attachable"
        );
        for known in ["overlay", "bridge", "host", "ipvlan", "macvlan"] {
            assert_eq!(refusal(|spec| spec.driver_config = driver(known)), "");
        }
        let unnamed = "driver name: if driver is specified name is required";
        assert_eq!(refusal(|spec| spec.driver_config = driver("")), unnamed);
        let unknown = |name| {
            format!("plugin {name} not supported; leave out the driver to use the default one")
        };
        assert_eq!(
            refusal(|spec| spec.driver_config = driver("weave")),
            unknown("weave")
        );
        assert_eq!(
            refusal(|spec| (spec.ingress, spec.driver_config) = (true, driver("bridge"))),
            "only overlay driver is currently supported for ingress network"
        );
        let ipam = |name| {
            Some(IpamOptions {
                driver: driver(name),
                ..Default::default()
            })
        };
        assert_eq!(refusal(|spec| spec.ipam = ipam("default")), "");
        assert_eq!(refusal(|spec| spec.ipam = ipam("dhcp")), unknown("dhcp"));
    }
}
