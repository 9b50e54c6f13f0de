//! The meaning of the flags in a volume's record. The flags are the stored format, which older managers also read.

use skep_proto::{Timestamp, skep::VolumeRecord};

/// The part that a recorded copy plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Tasks use it, and it may have data of its own.
    Primary,
    /// Tasks use it, but it has only the files of an upload. Another node can make the same copy.
    Uploaded,
    /// Another copy has taken its place.
    Stale(Cause),
}

/// The origin of the content that replaces a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It is the content of that copy.
    Move,
    /// It is an archive, another copy, or nothing. The replaced copy has data that it lacks.
    Replacement,
    /// It is a recovery point from this time, and no user has asked for it.
    Failover(Timestamp),
}

impl Role {
    /// Reads the role of a record.
    pub fn of(record: &VolumeRecord) -> Self {
        match (record.outdated, record.abandoned_after) {
            (false, _) if record.unwritten => Self::Uploaded,
            (false, _) => Self::Primary,
            (true, Some(time)) => Self::Stale(Cause::Failover(time)),
            (true, None) if record.lineage.is_empty() => Self::Stale(Cause::Replacement),
            (true, None) => Self::Stale(Cause::Move),
        }
    }
}

/// Marks a copy as stale, because `successor` has replaced it.
pub fn retire(record: &mut VolumeRecord, cause: Cause, successor: &VolumeRecord) {
    record.outdated = true;
    (record.lineage, record.abandoned_after) = match cause {
        Cause::Move => (successor.lineage.clone(), None),
        Cause::Replacement => (String::new(), None),
        Cause::Failover(time) => (String::new(), Some(time)),
    };
    record.hold.clear();
    record.services.clear();
    record.earlier_service_ids.clear();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_record_keeps_its_cause() {
        let moved = VolumeRecord {
            lineage: "a".into(),
            ..Default::default()
        };
        assert_eq!(Role::of(&moved), Role::Primary);
        for cause in [
            Cause::Move,
            Cause::Replacement,
            Cause::Failover(Timestamp::default()),
        ] {
            let mut record = moved.clone();
            retire(&mut record, cause, &moved);
            assert_eq!(Role::of(&record), Role::Stale(cause));
        }
    }
}
