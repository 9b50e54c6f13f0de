//! The names with which a Skep node reports its version and its features. Both are engine labels.
//!
//! Version 0.1.0 reports neither.

/// The label with the version of `swarmd`. The engine version of a node can be that of its Docker engine.
pub const VERSION: &str = "skep.version";

/// The label with the features of `swarmd`, separated by commas.
pub const FEATURES: &str = "skep.features";

/// As a leader, the node runs global services and jobs.
pub const MODES: &str = "modes";

/// The node obeys [`STOP_WHEN_ISOLATED`](crate::executor::STOP_WHEN_ISOLATED).
pub const ISOLATION: &str = "isolation";

/// As a manager, the node obeys the cluster labels [`MIX`](crate::overlay::MIX) and [`ENCRYPT`](crate::overlay::ENCRYPT).
pub const NETWORKS: &str = "networks";

/// The node knows that the tmpfs options `null`, which engines store, mean none.
pub const NULL_OPTIONS: &str = "null-options";

/// The features of this version.
pub const ALL: &[&str] = &[MODES, ISOLATION, NETWORKS, NULL_OPTIONS];
