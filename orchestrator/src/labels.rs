//! Settings of services for which SwarmKit's specs have no field.
//!
//! They are labels of the service, so every client and stack file can set them.

use std::{collections::BTreeMap, time::Duration};

use skep_proto::v1::Service;

/// Whether tasks move to nodes that have joined or returned: `true` or `false`.
pub const REBALANCE: &str = "skep.rebalance";

/// The time for which a node must be down before the tasks of the service are replaced, for example `5m`. It
/// begins when the node is declared down.
pub const LOST_NODE_GRACE: &str = "skep.lost-node.grace";

/// The time after which the tasks of an isolated node stop by themselves, for example `1m`. Agents enforce it. Managers
/// only validate the value.
pub use skep_proto::executor::STOP_WHEN_ISOLATED;

/// The settings of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The value of [`REBALANCE`].
    pub rebalance: bool,
    /// The value of [`LOST_NODE_GRACE`].
    pub lost_node_grace: Duration,
    /// The value of [`STOP_WHEN_ISOLATED`].
    pub stop_when_isolated: Option<Duration>,
}

/// A label with a value that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("label {label}: '{value}' is not {expected}")]
pub struct Error {
    label: &'static str,
    value: String,
    expected: &'static str,
}

impl Settings {
    /// Reads the settings from the labels of a service.
    pub fn parse(labels: &BTreeMap<String, String>) -> Result<Self, Error> {
        Ok(Self {
            rebalance: read(labels, REBALANCE, "true or false", |value| {
                value.parse().ok()
            })?,
            lost_node_grace: duration(labels, LOST_NODE_GRACE)?.unwrap_or_default(),
            stop_when_isolated: duration(labels, STOP_WHEN_ISOLATED)?,
        })
    }

    /// Returns the settings of a stored service. Invalid values count as absent. The API refuses them, but a Docker
    /// manager in a mixed cluster may have stored them.
    pub fn of(service: &Service) -> Self {
        Self::parse(&service.spec().annotations().labels).unwrap_or_default()
    }
}

fn duration(
    labels: &BTreeMap<String, String>,
    label: &'static str,
) -> Result<Option<Duration>, Error> {
    read(labels, label, "a duration such as 30s or 5m", |value| {
        humantime::parse_duration(value).ok().map(Some)
    })
}

fn read<T: Default>(
    labels: &BTreeMap<String, String>,
    label: &'static str,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, Error> {
    let Some(value) = labels.get(label) else {
        return Ok(T::default());
    };
    parse(value).ok_or_else(|| Error {
        label,
        value: value.clone(),
        expected,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(label: &str, value: &str) -> Result<Settings, String> {
        let labels = [(label.to_owned(), value.to_owned())].into();
        Settings::parse(&labels).map_err(|error| error.to_string())
    }

    #[test]
    fn a_bad_value_is_refused_with_the_name_of_its_label() {
        assert_eq!(parse("other", "x"), Ok(Settings::default()));
        assert!(parse(REBALANCE, "true").unwrap().rebalance);
        let grace = parse(LOST_NODE_GRACE, "1m 30s").unwrap().lost_node_grace;
        assert_eq!(grace, Duration::from_secs(90));
        assert_eq!(
            parse(REBALANCE, "yes").unwrap_err(),
            "label skep.rebalance: 'yes' is not true or false"
        );
        assert_eq!(
            parse(LOST_NODE_GRACE, "90").unwrap_err(),
            "label skep.lost-node.grace: '90' is not a duration such as 30s or 5m"
        );
    }
}
