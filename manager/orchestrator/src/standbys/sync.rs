//! Decides, from what the nodes report, whether a copy may overwrite or retire a standby.

use skep_model::volume::{
    history::{self, Relation},
    standby::retention,
};
use skep_proto::{
    Timestamp,
    skep::{PointSource, StandbyAnswer},
};
use skep_proto_internal::inventory::{CopyHistory, DamagedFile, StandbyReport, VolumeReport};

/// The reply of either end of a sync. An older node leaves the reports empty.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Its recovery points.
    pub answer: StandbyAnswer,
    /// The report of a standby's node.
    pub standby: Option<StandbyReport>,
    /// The reports of a primary's node.
    pub volumes: Vec<VolumeReport>,
}

/// The reason for a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The standby follows the primary.
    Replicate,
    /// The standby saves the data that a revert is about to replace.
    Revert,
}

/// The way in which a sync proceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncPlan {
    /// Whether both nodes read all files. Otherwise the primary trusts the hashes that it remembers.
    pub compares_all: bool,
    /// The volumes whose last recovery point must be kept, because the primary may not continue it.
    pub unrelated: Vec<String>,
    /// The volumes of which the standby has newer data. Its record must name them before the sync, so that the
    /// standby keeps that data even if this sync fails.
    pub newer: Vec<String>,
}

/// The name of a volume whose primary lacks writes that the standby has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Behind(pub String);

impl Seen {
    fn history(&self, name: &str) -> Option<&CopyHistory> {
        let of_primary = self
            .volumes
            .iter()
            .filter(|report| report.name == name)
            .flat_map(|report| &report.history);
        let of_standby = self
            .standby
            .iter()
            .flat_map(|report| &report.histories)
            .filter(|history| history.volume == name);
        of_primary.chain(of_standby).next()
    }

    /// Returns a damaged file of one of its recovery points.
    pub fn damage(&self, point_id: &str) -> Option<&DamagedFile> {
        let is_newest = self
            .answer
            .point
            .as_ref()
            .is_some_and(|point| point.id == point_id);
        let wanted = if is_newest { "" } else { point_id };
        self.standby
            .as_ref()?
            .damaged
            .iter()
            .find(|file| file.point_id == wanted)
    }

    /// Returns the volumes of this standby that a newer copy of `sources` does not continue.
    fn unrelated_to(&self, newer: &Self, sources: &[PointSource]) -> Result<Vec<String>, Behind> {
        let (Some(point), Some(report)) = (&self.answer.point, &self.standby) else {
            return Ok(Vec::new());
        };
        let unrelated = sources.iter().filter_map(|source| {
            match history::compare(source, newer.history(&source.name), point, report) {
                Relation::Continues => None,
                Relation::Unrelated => Some(Ok(source.name.clone())),
                Relation::Behind => Some(Err(Behind(source.name.clone()))),
            }
        });
        unrelated.collect()
    }

    /// Plans a sync from a primary to this standby.
    ///
    /// # Errors
    /// Fails if the primary is behind the standby, unless a revert replaces that primary.
    pub fn plan_sync(
        &self,
        primary: &Self,
        sources: &[PointSource],
        purpose: Purpose,
    ) -> Result<SyncPlan, Behind> {
        let unrelated = match self.unrelated_to(primary, sources) {
            Err(_) if purpose == Purpose::Revert => {
                return Ok(SyncPlan {
                    compares_all: true,
                    unrelated: Vec::new(),
                    newer: sources.iter().map(|source| source.name.clone()).collect(),
                });
            }
            unrelated => unrelated?,
        };
        let known = self.answer.point.as_ref().filter(|last| {
            primary
                .answer
                .point
                .as_ref()
                .is_some_and(|known| known.id == last.id)
        });
        let lacks_checksums = self
            .standby
            .as_ref()
            .is_some_and(|report| report.lacks_checksums);
        Ok(SyncPlan {
            compares_all: lacks_checksums
                || known.is_none_or(|last| self.damage(&last.id).is_some()),
            unrelated,
            newer: Vec::new(),
        })
    }

    /// Whether this replaced standby has nothing that its successor lacks. `emptied` is from its record.
    pub fn is_surpassed(
        &self,
        successor: &Self,
        sources: &[PointSource],
        emptied: &[String],
        now: Timestamp,
    ) -> bool {
        let is_intact =
            successor.answer.point.as_ref().is_some_and(|point| {
                point.sources == sources && successor.damage(&point.id).is_none()
            });
        let lost = match self.answer.point {
            Some(_) => self
                .unrelated_to(successor, sources)
                .map(|unrelated| [emptied, &unrelated].concat()),
            None => Ok(self.lost_since_failover(successor, emptied)),
        };
        is_intact
            && lost.is_ok_and(|lost| {
                !retention::is_needed(&self.answer, &lost, &successor.answer.kept, now)
            })
    }

    /// Returns the volumes that no longer have the data that a failover has taken from this standby.
    fn lost_since_failover(&self, successor: &Self, emptied: &[String]) -> Vec<String> {
        let (Some(point), Some(report)) = (self.answer.kept.first(), &self.standby) else {
            return Vec::new();
        };
        let is_lost = |name: &String| {
            successor.history(name).is_some_and(|history| {
                history::find(history, &report.standby_id)
                    .is_none_or(|sync| sync.has_files && emptied.contains(name))
            })
        };
        point
            .sources
            .iter()
            .map(|source| source.name.clone())
            .filter(is_lost)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::StandbyPoint;
    use skep_proto_internal::inventory::SyncCount;

    use super::*;

    /// Returns a copy of one volume that has seen this many syncs.
    fn seen(count: Option<u64>) -> Seen {
        let history = count.map(|count| CopyHistory {
            syncs: vec![SyncCount {
                count,
                ..Default::default()
            }],
            ..Default::default()
        });
        let mut seen = Seen::default();
        seen.answer.point = Some(StandbyPoint {
            sources: vec![PointSource::default()],
            ..Default::default()
        });
        seen.standby
            .get_or_insert_default()
            .histories
            .extend(history);
        seen
    }

    #[test]
    fn older_data_neither_overwrites_nor_retires_a_standby() {
        let (standby, sources) = (seen(Some(5)), [PointSource::default()]);
        for (count, unrelated, is_surpassed) in [
            (Some(5), Some(0), true),
            (Some(4), None, false),
            (None, Some(1), false),
        ] {
            let plan = standby.plan_sync(&seen(count), &sources, Purpose::Replicate);
            assert_eq!(plan.ok().map(|plan| plan.unrelated.len()), unrelated);
            assert_eq!(
                standby.is_surpassed(&seen(count), &sources, &[], Timestamp::default()),
                is_surpassed
            );
        }
    }

    #[test]
    fn a_revert_saves_an_older_primary_beside_the_newer_data() {
        let (standby, sources) = (seen(Some(5)), [PointSource::default()]);
        for (count, is_behind) in [(5, false), (4, true)] {
            let plan = standby.plan_sync(&seen(Some(count)), &sources, Purpose::Revert);
            let plan = plan.unwrap();
            assert_eq!(plan.compares_all, is_behind);
            assert_eq!(plan.newer.len(), usize::from(is_behind));
        }
    }

    #[test]
    fn a_damaged_standby_is_compared_in_full_and_retires_no_other() {
        let (intact, mut damaged, sources) =
            (seen(Some(5)), seen(Some(5)), [PointSource::default()]);
        damaged
            .standby
            .get_or_insert_default()
            .damaged
            .push(DamagedFile::default());
        let plan = |standby: &Seen| standby.plan_sync(&intact, &sources, Purpose::Replicate);
        assert!(!plan(&intact).unwrap().compares_all);
        assert!(plan(&damaged).unwrap().compares_all);
        assert!(!intact.is_surpassed(&damaged, &sources, &[], Timestamp::default()));
    }

    #[test]
    fn older_points_stay_if_the_data_of_a_failover_is_lost_before_the_next_sync() {
        let (mut promoted, sources) = (seen(None), [PointSource::default()]);
        promoted.answer.kept.extend(promoted.answer.point.take());
        for (synced_to, has_files, is_emptied, is_surpassed) in [
            ("", true, false, true),
            ("", false, true, true),
            ("", true, true, false),
            ("other", true, false, false),
        ] {
            let mut successor = seen(Some(5));
            let sync = &mut successor.standby.as_mut().unwrap().histories[0].syncs[0];
            (sync.standby_id, sync.has_files) = (synced_to.to_owned(), has_files);
            let emptied = Vec::from_iter(is_emptied.then(String::new));
            assert_eq!(
                promoted.is_surpassed(&successor, &sources, &emptied, Timestamp::default()),
                is_surpassed
            );
        }
    }
}
