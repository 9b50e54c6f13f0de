//! The labels of a service that contain placement rules. Clients write them, and the scheduler reads them.

/// The start of the names of all these labels.
pub const PREFIX: &str = "skep.placement.";

/// The label with the strategy. The cluster can have it too, as the default for all services.
pub const STRATEGY: &str = "skep.placement.strategy";

/// The label with rules about nodes, separated by commas.
pub const CONSTRAINTS: &str = "skep.placement.constraints";

/// The label with rules about the other services on a node, separated by commas.
pub const AFFINITIES: &str = "skep.placement.affinities";
