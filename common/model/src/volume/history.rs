//! Compares the histories that copies have on their disks.
//!
//! A primary counts its syncs to each standby, and the standby stores the counts with the data. A primary whose disk was
//! restored from a snapshot has a lower count than its standby. No sync raises that count, because no sync is allowed.

use std::fmt;

use skep_proto::skep::{PointSource, StandbyPoint};
use skep_proto_internal::inventory::{CopyHistory, StandbyReport, SyncCount};

/// The number of standbys that a history remembers. A standby that it has forgotten counts as newer.
const MAX_STANDBYS: usize = 32;

/// Returns the syncs to one standby.
pub fn find<'a>(history: &'a CopyHistory, standby_id: &str) -> Option<&'a SyncCount> {
    history
        .syncs
        .iter()
        .find(|sync| sync.standby_id == standby_id)
}

/// The state in which a sync has found a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synced {
    /// It has files.
    Files,
    /// It is empty, unlike another volume of its group. It may be a queue, so the standby follows it.
    EmptyVolume,
    /// Its whole group is empty, so the standby keeps the files that it has.
    EmptyGroup,
}

/// Adds a sync to a history.
pub fn count_sync(history: &mut CopyHistory, standby_id: &str, point_id: &str, synced: Synced) {
    let mut counted = find(history, standby_id)
        .cloned()
        .unwrap_or_else(|| SyncCount {
            standby_id: standby_id.to_owned(),
            first_point_id: point_id.to_owned(),
            ..SyncCount::default()
        });
    counted.count = counted.count.saturating_add(1);
    if synced != Synced::EmptyGroup {
        counted.has_files = synced == Synced::Files;
    }
    history.syncs.retain(|sync| sync.standby_id != standby_id);
    history.syncs.push(counted);
    history
        .syncs
        .drain(..history.syncs.len().saturating_sub(MAX_STANDBYS));
}

/// A copy on another node that has got files of a volume, according to that volume's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherCopy {
    /// The standby with this ID.
    Standby(String),
    /// The stale copy that the move with this ID has left. A command may have deleted it since.
    BeforeMove(String),
}

impl OtherCopy {
    /// Returns the copy with the most recent files.
    pub fn with_files(history: &CopyHistory) -> Option<Self> {
        match history.syncs.last().filter(|sync| sync.has_files) {
            Some(sync) => Some(Self::Standby(sync.standby_id.clone())),
            None if history.move_id.is_empty() => None,
            None => Some(Self::BeforeMove(history.move_id.clone())),
        }
    }

    /// Whether the same sync or move has included the volume with this history.
    pub fn includes(&self, history: &CopyHistory) -> bool {
        match self {
            Self::Standby(id) => history
                .syncs
                .last()
                .is_some_and(|sync| sync.standby_id == *id),
            Self::BeforeMove(id) => history.move_id == *id,
        }
    }
}

/// The relation of a copy to the newest recovery point of a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The copy has developed from the recovery point, or the standby has no history to compare.
    Continues,
    /// The copy may lack data of the recovery point: a command has replaced it, or it has lost its files or its description.
    Unrelated,
    /// The copy lacks data of the recovery point, although the records say that it continues it.
    Behind,
}

/// Compares the copy that the records call `source`, and that has this history, with a standby.
pub fn compare(
    source: &PointSource,
    history: Option<&CopyHistory>,
    point: &StandbyPoint,
    standby: &StandbyReport,
) -> Relation {
    let theirs = standby
        .histories
        .iter()
        .find(|theirs| theirs.volume == source.name);
    let Some((theirs, needed)) =
        theirs.and_then(|theirs| Some((theirs, find(theirs, &standby.standby_id)?)))
    else {
        return Relation::Continues;
    };
    // A later history has lost the standby's counts. It may have its own, from syncs that have failed.
    let begun_at = |history: &CopyHistory| history.begun_at.map(|time| (time.seconds, time.nanos));
    let history = history.filter(|own| begun_at(own) <= begun_at(theirs));
    match history.map(|history| find(history, &standby.standby_id)) {
        Some(Some(own))
            if own.first_point_id == needed.first_point_id && own.count >= needed.count =>
        {
            Relation::Continues
        }
        Some(_) if point.sources.contains(source) => Relation::Behind,
        _ => Relation::Unrelated,
    }
}

/// A primary that is [behind](Relation::Behind) its standby. Both stay until the user chooses one.
#[derive(Clone, Copy, Debug)]
pub struct Conflict<'a> {
    /// The name of the volume.
    pub volume: &'a str,
    /// The name of the primary's node.
    pub node: &'a str,
}

impl Conflict<'_> {
    /// Returns the two commands between which the user must choose.
    pub fn remedy(self) -> String {
        let Self { volume, node } = self;
        format!(
            "continue on the standby with `swarmctl volume failover {volume}`, or keep the primary with `swarmctl volume use {volume} --node {node}`"
        )
    }
}

impl fmt::Display for Conflict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { volume, node } = self;
        write!(
            f,
            "the volume {volume} on {node} lacks writes that its standby has, as after a restore of its disk"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a sync to that standby. At a dash, the copy is reset.
    fn after(syncs: &str) -> CopyHistory {
        let mut history = CopyHistory::default();
        for (point, id) in syncs.char_indices() {
            match id {
                '-' => {
                    history = CopyHistory {
                        reset_id: point.to_string(),
                        begun_at: Some(skep_proto::Timestamp {
                            seconds: point as i64,
                            nanos: 0,
                        }),
                        ..Default::default()
                    }
                }
                _ => count_sync(
                    &mut history,
                    &id.to_string(),
                    &point.to_string(),
                    Synced::Files,
                ),
            }
        }
        history
    }

    #[test]
    fn only_a_copy_with_all_syncs_of_a_standby_continues_it() {
        let point = StandbyPoint {
            sources: vec![PointSource::default()],
            ..Default::default()
        };
        let report = StandbyReport {
            standby_id: "a".into(),
            histories: vec![after("aa")],
            ..Default::default()
        };
        for (generation, syncs, expected) in [
            (0, Some("aa"), Relation::Continues),
            (1, Some("aaab"), Relation::Continues),
            (0, Some("a"), Relation::Behind),
            (0, Some("abbbb"), Relation::Behind),
            (0, Some("ccc"), Relation::Behind),
            (0, Some(""), Relation::Behind),
            (0, Some("aa-"), Relation::Unrelated),
            (0, Some("aa-a"), Relation::Unrelated),
            (0, Some("a-aaa"), Relation::Unrelated),
            (1, Some("a"), Relation::Unrelated),
            (0, None, Relation::Unrelated),
        ] {
            let (source, history) = (
                PointSource {
                    generation,
                    ..Default::default()
                },
                syncs.map(after),
            );
            assert_eq!(
                compare(&source, history.as_ref(), &point, &report),
                expected,
                "{syncs:?}"
            );
            assert_eq!(
                compare(&source, history.as_ref(), &point, &StandbyReport::default()),
                Relation::Continues
            );
        }
    }

    #[test]
    fn a_disk_from_before_a_reset_is_behind() {
        let source = PointSource::default();
        let point = StandbyPoint {
            sources: vec![source.clone()],
            ..Default::default()
        };
        let report = StandbyReport {
            standby_id: "a".into(),
            histories: vec![after("a-aaa-a")],
            ..Default::default()
        };
        for (syncs, expected) in [
            ("a", Relation::Behind),
            ("a-aaa", Relation::Behind),
            ("a-aaa-", Relation::Behind),
            ("a-aaa-aa", Relation::Continues),
        ] {
            let found = compare(&source, Some(&after(syncs)), &point, &report);
            assert_eq!(found, expected, "{syncs}");
        }
    }

    #[test]
    fn a_history_forgets_the_oldest_standbys() {
        let history = after(&String::from_iter('A'..='z'));
        assert_eq!(
            (
                history.syncs.len(),
                find(&history, "A").is_some(),
                find(&history, "z").is_some()
            ),
            (MAX_STANDBYS, false, true)
        );
    }

    #[test]
    fn a_standby_has_files_until_it_follows_an_empty_volume() {
        for (standby_id, synced, expected) in [
            ("a", Synced::EmptyGroup, true),
            ("a", Synced::EmptyVolume, false),
            ("b", Synced::EmptyGroup, false),
        ] {
            let mut history = after("a");
            count_sync(&mut history, standby_id, "p", synced);
            assert_eq!(
                history.syncs.last().unwrap().has_files,
                expected,
                "{standby_id} {synced:?}"
            );
        }
    }
}
