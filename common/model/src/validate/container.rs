//! Validation of container specs.

use skep_proto::v1::{Annotations, ContainerSpec};

use super::{Error, health, mounts, settings};
use crate::image::Reference;

/// Checks a container spec after expanding its templates. `service` contains the name and labels of the service.
pub fn check(spec: &ContainerSpec, service: &Annotations) -> Result<(), Error> {
    let spec = crate::template::rehearse(spec, service)
        .map_err(|error| Error::invalid(error.to_string()))?;
    if spec.image.is_empty() {
        return Err(Error::invalid(
            "ContainerSpec: image reference must be provided",
        ));
    }
    if Reference::parse(&spec.image).is_none() {
        return Err(Error::invalid(format!(
            "ContainerSpec: {:?} is not a valid repository/tag",
            spec.image
        )));
    }
    settings::check(&spec)?;
    mounts::check(&spec.mounts)?;
    crate::docker_socket::check(&spec)
        .map_err(|why| Error::invalid(format!("ContainerSpec: {why}")))?;
    health::check(spec.healthcheck.as_ref())
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Mount, mount::Type};

    use super::*;
    use crate::validate::text;

    #[test]
    fn images_and_mounts() {
        let check_one = |image: &str, targets: &[&str], expected: &str| {
            let spec = ContainerSpec {
                image: image.into(),
                mounts: targets
                    .iter()
                    .map(|&target| Mount {
                        r#type: Type::Tmpfs.into(),
                        target: target.into(),
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            };
            assert_eq!(text(check(&spec, &Annotations::default())), expected);
        };
        check_one("nginx:1.27", &[], "");
        check_one("", &[], "ContainerSpec: image reference must be provided");
        check_one(
            "Nginx",
            &[],
            "ContainerSpec: \"Nginx\" is not a valid repository/tag",
        );
        check_one("nginx", &["/a", "/b"], "");
        check_one(
            "nginx",
            &["/a", "/b", "/a"],
            "ContainerSpec: duplicate mount point: /a",
        );
        check_one("nginx", &["/{{.Task.Slot}}", "/{{.Node.ID}}"], "");
        check_one(
            "nginx",
            &["/{{.Task.Slot}}", "/1"],
            "ContainerSpec: duplicate mount point: /1",
        );
    }
}
