//! The records of notifications.

use skep_proto::skep::{DeliveryRecord, NotifySettings};

use crate::resource::Kind;

/// The name of the only [`NotifySettings`].
pub const SETTINGS: &str = "settings";

/// The largest number of receivers.
pub const MAX_RECEIVERS: usize = 16;

impl Kind for NotifySettings {
    const NAME: &'static str = "skep.notify";
    const VERSION: u32 = 1;
}

impl Kind for DeliveryRecord {
    const NAME: &'static str = "skep.delivery";
    const VERSION: u32 = 1;
}
