//! Settings of services for which SwarmKit's specs have no field.
//!
//! They are labels of the service, so every client and stack file can set them.

use std::{
    collections::BTreeMap,
    ops::Bound::{Included, Unbounded},
    time::Duration,
};

use skep_proto::{
    placement::{AFFINITIES, CONSTRAINTS, STRATEGY},
    v1::{ServiceSpec, task_spec::Runtime},
};

/// Whether tasks move to nodes that have joined or returned: `true` or `false`.
pub const REBALANCE: &str = "skep.rebalance";

/// The time for which a node must be down before the tasks of the service are replaced, for example `5m`. It
/// begins when the node is declared down.
pub const LOST_NODE_GRACE: &str = "skep.lost-node.grace";

/// The time after which the tasks of an isolated node stop by themselves, for example `1m`. Agents enforce it. Managers
/// only validate the value.
pub use skep_proto::executor::STOP_WHEN_ISOLATED;

/// The start of the names of all settings.
const PREFIX: &str = "skep.";

/// All labels of services that have an effect.
const ALL: [&str; 6] = [
    REBALANCE,
    LOST_NODE_GRACE,
    STOP_WHEN_ISOLATED,
    STRATEGY,
    CONSTRAINTS,
    AFFINITIES,
];

/// The number of characters of a label that are compared with the known names.
const MAX_NAME: usize = 64;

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
    label: String,
    value: String,
    expected: &'static str,
}

impl Settings {
    /// Reads the settings from the labels of a service.
    pub fn parse(labels: &BTreeMap<String, String>) -> Result<Self, Error> {
        let mut settings = Self::default();
        own(labels).try_for_each(|(label, value)| settings.add(label, value))?;
        Ok(settings)
    }

    /// Returns the settings of a stored spec. A label with an invalid value counts as absent. The API refuses it, but a
    /// Docker manager may have stored it.
    pub fn of(spec: &ServiceSpec) -> Self {
        let mut settings = Self::default();
        for (label, value) in own(&spec.annotations().labels) {
            settings.add(label, value).ok();
        }
        settings
    }

    fn add(&mut self, label: &str, value: &str) -> Result<(), Error> {
        let error = |expected| Error {
            label: label.to_owned(),
            value: value.to_owned(),
            expected,
        };
        let duration =
            || humantime::parse_duration(value).map_err(|_| error("a duration such as 30s or 5m"));
        match label {
            REBALANCE => self.rebalance = value.parse().map_err(|_| error("true or false"))?,
            LOST_NODE_GRACE => self.lost_node_grace = duration()?,
            STOP_WHEN_ISOLATED => self.stop_when_isolated = Some(duration()?),
            _ => {}
        }
        Ok(())
    }
}

/// Returns the labels that are meant for Skep.
fn own(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    let labels = labels.range::<str, _>((Included(PREFIX), Unbounded));
    labels.take_while(|(label, _)| label.starts_with(PREFIX))
}

/// Returns why the value of a label of a service cannot be used.
pub fn problem(label: &str, value: &str) -> Option<String> {
    let setting = Settings::default().add(label, value).err();
    let setting = setting.map(|error| error.to_string());
    setting.or_else(|| crate::placement::problem(label, value))
}

/// Returns a warning for each label of a service that looks like a setting and has no effect.
pub fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let warn = |(label, value): (&String, &String)| {
        if let Some(problem) = problem(label, value) {
            return Some(format!("{problem}; it has no effect"));
        }
        let start: String = label
            .chars()
            .take(MAX_NAME)
            .collect::<String>()
            .to_lowercase();
        if !start.starts_with(PREFIX) && !start.starts_with("skep_")
            || ALL.contains(&label.as_str())
        {
            return None;
        }
        let nearest = ALL
            .iter()
            .min_by_key(|known| strsim::levenshtein(known, &start))?;
        Some(format!(
            "the label {label} is not known and has no effect; did you mean {nearest}?"
        ))
    };
    spec.annotations()
        .labels
        .iter()
        .filter_map(warn)
        .chain(misplaced(spec))
}

/// Returns a warning for each setting among the labels of the container. In a stack file, that is an easy mistake.
fn misplaced(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let labels = match &spec.task().runtime {
        Some(Runtime::Container(container)) => Some(&container.labels),
        _ => None,
    };
    let misplaced = ALL
        .iter()
        .filter(move |it| labels.is_some_and(|labels| labels.contains_key(**it)));
    misplaced.map(|label| {
        format!("the label {label} has no effect on a container; set it on the service (deploy.labels in a stack file)")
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

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        let labels = labels
            .iter()
            .map(|&(label, value)| (label.to_owned(), value.to_owned()));
        spec.annotations_mut().labels.extend(labels);
        spec
    }

    #[test]
    fn only_the_bad_label_of_a_stored_service_is_dropped() {
        let spec = spec(&[
            (LOST_NODE_GRACE, "soon"),
            (REBALANCE, "true"),
            (AFFINITIES, "?"),
            (STRATEGY, "binpack"),
        ]);
        assert!(Settings::of(&spec).rebalance);
        assert!(
            crate::placement::Rules::of(spec.annotations())
                .strategy
                .is_some()
        );
        let warnings = Vec::from_iter(warnings(&spec));
        assert!(
            matches!(&warnings[..], [a, b] if a.contains(LOST_NODE_GRACE) && b.contains(AFFINITIES))
        );
    }

    #[test]
    fn a_mistyped_label_is_answered_with_the_nearest_name() {
        for (label, nearest) in [
            ("skep.isolated-node.stop_after", STOP_WHEN_ISOLATED),
            ("Skep.Rebalance", REBALANCE),
            ("skep_lost_node_grace", LOST_NODE_GRACE),
        ] {
            let text = String::from_iter(warnings(&spec(&[(label, "1m")])));
            assert!(
                text.ends_with(&format!("did you mean {nearest}?")),
                "{text}"
            );
        }
        assert_eq!(
            warnings(&spec(&[(REBALANCE, "true"), ("skeptic", "x")])).count(),
            0
        );
    }

    #[test]
    fn a_setting_among_the_labels_of_the_container_is_named() {
        let mut spec = spec(&[]);
        spec.task_mut().runtime = Some(Runtime::Container(skep_proto::v1::ContainerSpec {
            labels: [(REBALANCE.to_owned(), "true".to_owned())].into(),
            ..Default::default()
        }));
        assert!(String::from_iter(warnings(&spec)).contains("deploy.labels"));
    }
}
