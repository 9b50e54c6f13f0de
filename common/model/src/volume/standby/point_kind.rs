//! The reasons for which a standby keeps a recovery point.
//!
//! The released format stores the reason only as the start of the note, so these texts must never change.

use skep_proto::skep::StandbyPoint;

/// The note of a point that the next one does not continue.
pub const LAST: &str = "before a volume was moved, replaced or emptied";
/// The start of the note of a point with the data that a revert has replaced.
pub const REVERT: &str = "before the return to ";
/// The start of the note of a point that the first deploy of a stack has taken.
pub const FIRST_DEPLOY: &str = "before the first deploy of ";
/// The start of the note of a point that a later deploy has taken.
pub const DEPLOY: &str = "at the end of revision ";

/// The reason for a recovery point. Later variants are kept longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PointKind {
    /// A regular sync has made it.
    Regular,
    /// A deploy has taken it.
    Deploy,
    /// It has data that the primary no longer has.
    Replaced,
    /// A user has taken it.
    Manual,
}

impl PointKind {
    /// Returns the kind of a stored point.
    pub fn of(point: &StandbyPoint) -> Self {
        Self::of_note(&point.note)
    }

    /// Returns the kind that a point with this note would have.
    pub fn of_note(note: &str) -> Self {
        match note {
            "" => Self::Regular,
            _ if note.starts_with(DEPLOY) || note.starts_with(FIRST_DEPLOY) => Self::Deploy,
            _ if note == LAST || note.starts_with(REVERT) => Self::Replaced,
            _ => Self::Manual,
        }
    }
}
