//! The time at which the leader removes a stack.

use std::time::{Duration, SystemTime};

use skep_proto::v1::Resource;
use skep_proto_internal::expiry::StackExpiry;

use crate::resource::{self, Kind};

impl Kind for StackExpiry {
    const NAME: &'static str = "skep.stack-expiry";
    const VERSION: u32 = 1;
}

/// Returns the time at which a stack expires. `None` if this version does not understand the whole record.
pub fn deadline(record: &Resource) -> Option<SystemTime> {
    let expiry: StackExpiry = resource::read(record).ok()?;
    // An unknown field could protect something.
    (record.payload.as_ref()? == &resource::payload(&expiry)).then_some(())?;
    let written = SystemTime::try_from(record.meta().updated_at?).ok()?;
    written.checked_add(Duration::try_from(expiry.lifetime?).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_has_a_deadline() {
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
        let record = |lifetime: Option<Duration>| {
            let expiry = StackExpiry {
                lifetime: lifetime.map(|time| time.try_into().unwrap()),
                ..Default::default()
            };
            let mut record = resource::new(String::new(), &expiry, None);
            record.meta.get_or_insert_default().updated_at = Some(now.into());
            record
        };
        assert_eq!(deadline(&record(Some(hour))), Some(now + hour));
        assert_eq!(deadline(&record(None)), None);
        let mut newer = record(Some(hour));
        newer.payload.as_mut().unwrap().value.extend([0x78, 1]);
        assert_eq!(deadline(&newer), None);
    }
}
