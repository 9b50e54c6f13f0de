//! Validation of secrets and configs.

use skep_proto::v1::{ConfigSpec, Driver, SecretSpec};

use super::{Error, name};
use crate::{
    reason::Conflict,
    template::{GOLANG, check_payload},
};

/// The size limit of secrets in bytes, as in SwarmKit. The data must be shorter.
const SECRET_LIMIT: usize = 512_000;

/// The size limit of configs in bytes, as in SwarmKit. The data must be shorter.
const CONFIG_LIMIT: usize = 1_024_000;

/// Checks the ID of a secret in a request.
pub fn secret_id(id: &str) -> Result<(), Error> {
    if id.is_empty() {
        return Err(Error::invalid("secret ID must be provided"));
    }
    Ok(())
}

/// Checks the ID of a config in a request.
pub fn config_id(id: &str) -> Result<(), Error> {
    if id.is_empty() {
        return Err(Error::invalid("config ID must be provided"));
    }
    Ok(())
}

/// Checks the spec of a secret.
pub fn secret(spec: &SecretSpec) -> Result<(), Error> {
    name::of_payload(&spec.annotations().name)?;
    templating("secret", spec.templating.as_ref(), &spec.data)?;
    match &spec.driver {
        Some(driver) if driver.name.is_empty() => {
            Err(Error::invalid("secret driver must have a name"))
        }
        // The driver provides the data.
        Some(_) => Ok(()),
        None => secret_size(&spec.data),
    }
}

/// Checks the size of a secret. Data from secret drivers has the same limit.
pub fn secret_size(data: &[u8]) -> Result<(), Error> {
    size("secret", data.len(), SECRET_LIMIT)
}

/// Checks the spec of a config.
pub fn config(spec: &ConfigSpec) -> Result<(), Error> {
    name::of_payload(&spec.annotations().name)?;
    size("config", spec.data.len(), CONFIG_LIMIT)?;
    templating("config", spec.templating.as_ref(), &spec.data)
}

/// Checks the template in a secret or config. Without this, each task that uses an invalid one would fail on its node.
fn templating(what: &str, driver: Option<&Driver>, data: &[u8]) -> Result<(), Error> {
    let why = match driver.map_or("", |driver| &driver.name) {
        "" => return Ok(()),
        GOLANG => match check_payload(data) {
            Ok(()) => return Ok(()),
            Err(error) => format!("{what} data: {error}"),
        },
        other => format!("{what} templating {other:?} is not known; use {GOLANG:?}, or none"),
    };
    Err(Error::invalid(why))
}

/// Returns the error for an update that changes more than labels.
pub fn labels_only() -> Error {
    Error::invalid(Conflict::Content.text())
}

/// Compares two secrets in constant time, so the duration does not reveal where they differ.
pub fn same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}

fn size(what: &str, bytes: usize, limit: usize) -> Result<(), Error> {
    if (1..limit).contains(&bytes) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{what} data must be larger than 0 and less than {limit} bytes"
    )))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::Annotations;

    use super::*;
    use crate::validate::text;

    #[test]
    fn secrets() {
        let check = |name: &str, size: usize, driver: Option<&str>, expected: &str| {
            let spec = SecretSpec {
                annotations: Some(Annotations {
                    name: name.into(),
                    ..Default::default()
                }),
                data: vec![1; size].into(),
                driver: driver.map(|name| Driver {
                    name: name.into(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            assert_eq!(text(secret(&spec)), expected, "{name:?} {size} {driver:?}");
        };
        let size = "secret data must be larger than 0 and less than 512000 bytes";
        check("s", 1, None, "");
        check("s", 511_999, None, "");
        check("s", 512_000, None, size);
        check("s", 0, None, size);
        check("s", 0, Some("vault"), "");
        check("s", 0, Some(""), "secret driver must have a name");
        check("", 1, None, "name must be provided");
    }

    #[test]
    fn configs() {
        let check = |name: &str, size: usize, expected: &str| {
            let spec = ConfigSpec {
                annotations: Some(Annotations {
                    name: name.into(),
                    ..Default::default()
                }),
                data: vec![1; size].into(),
                ..Default::default()
            };
            assert_eq!(text(config(&spec)), expected, "{name:?} {size}");
        };
        let size = "config data must be larger than 0 and less than 1024000 bytes";
        check("c", 1, "");
        check("c", 1_023_999, "");
        check("c", 1_024_000, size);
        check("c", 0, size);
        check("", 1, "name must be provided");
    }

    #[test]
    fn sameness() {
        assert!(same(b"abc", b"abc"));
        assert!(!same(b"abc", b"abd"));
        assert!(!same(b"abc", b"ab"));
        assert!(same(b"", b""));
    }

    #[test]
    fn templates_are_go_templates() {
        let of = |name: &str, data: &'static str| {
            let driver = Driver {
                name: name.into(),
                ..Default::default()
            };
            text(templating("config", Some(&driver), data.as_bytes()))
        };
        assert_eq!(of("", "{{"), "");
        assert_eq!(of("golang", "{{if .Task.Slot}}{{env \"A\"}}{{end}}"), "");
        assert!(of("golang", "{{if}}").starts_with("config data: template: "));
        assert_eq!(
            of("jinja", "x"),
            "config templating \"jinja\" is not known; use \"golang\", or none"
        );
    }
}
