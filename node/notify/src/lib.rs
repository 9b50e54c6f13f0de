//! Sends the findings of the doctor to receivers.
//!
//! It runs beside each manager, as a client of its control API. The leader examines the cluster regularly. Without a
//! leader, each manager reports that. The store is read directly for the URLs, which the API does not return.
//!
//! - `sightings` decides what is news to a receiver, and `line` when it gets that. `message` puts it into words, and
//!   `letter` into the format of each receiver. These are pure.
//! - `courier` sends it, and `delivery` records that. `stored` reads the store, and `notifier` joins the parts.
//!
//! # Rules
//! - There is no queue. A message is the difference between the findings and the record of its receiver, which is
//!   written after the delivery. So a new leader may repeat a message, and loses none.
//! - Each receiver has its own delivery, so one that hangs delays nothing.
//! - No log line, error or record contains a URL.

mod courier;
mod delivery;
mod letter;
mod line;
mod message;
mod metrics;
mod notifier;
mod sightings;
mod stored;

pub use metrics::Findings;
pub use notifier::{Config, Local, run};
