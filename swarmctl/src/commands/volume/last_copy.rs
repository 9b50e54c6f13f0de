//! Finds the standbys that forbid the removal of their node.
//!
//! The leader checks its records too. This check also asks the primary's node, so it notices a lost disk, and a dead
//! server that does not count as down yet. It also works with an older leader.

use std::fmt;

use skep_client::{Client, standbys};
use skep_proto::skep::{LocalVolume, Standby};

use super::local::Copies;
use crate::Error;

/// A standby whose primary is unavailable. It is displayed as a refusal with its remedies.
#[derive(Debug)]
pub(crate) struct LastCopy {
    volume: String,
    node_id: String,
}

impl LastCopy {
    /// Returns all of them on a node.
    pub async fn read(client: &Client, node_id: &str) -> Result<Vec<Self>, Error> {
        let mut found = Vec::new();
        for standby in standbys::list(client, "").await? {
            if standby.node_id == node_id && standby.source_node_id != node_id {
                let copies = Copies::read(client, "", &standby.source_node_id).await?;
                found.extend(Self::of(&standby, &copies.all));
            }
        }
        Ok(found)
    }

    /// `copies` are those on the primary's node.
    fn of(standby: &Standby, copies: &[LocalVolume]) -> Option<Self> {
        let mut primaries = copies.iter().filter(|copy| {
            standby.volumes.contains(&copy.name)
                && copy.record.as_ref().is_some_and(|record| !record.outdated)
        });
        let is_lost = |primary: &&LocalVolume| match &primary.stored {
            None => !primary.answered || !standby.answered || standby.point.is_some(),
            // A sync fails if the primary is empty and the standby is not.
            Some(stored) => {
                stored.empty
                    && standby.answered
                    && standby.point.is_some()
                    && !standby.error.is_empty()
            }
        };
        let volume = match standby.source_is_down {
            true => standby.volumes.first()?,
            false => &primaries.find(is_lost)?.name,
        };
        Some(Self {
            volume: volume.clone(),
            node_id: standby.node_id.clone(),
        })
    }
}

impl fmt::Display for LastCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { volume, node_id } = self;
        write!(
            f,
            "its standby may be the last copy of the volume {volume}, whose primary is unavailable; bring the primary \
             back, run `swarmctl volume failover {volume}`, or give the standby up with \
             `swarmctl volume rm --standby {volume} --node {node_id}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::{StandbyPoint, StoredVolume, VolumeRecord};

    use super::*;

    fn is_last(edit: impl FnOnce(&mut Standby, &mut LocalVolume)) -> bool {
        let mut standby = Standby {
            volumes: vec!["data".into(), "wal".into()],
            point: Some(StandbyPoint::default()),
            answered: true,
            ..Default::default()
        };
        let mut primary = LocalVolume {
            name: "wal".into(),
            record: Some(VolumeRecord::default()),
            stored: Some(StoredVolume::default()),
            answered: true,
            ..Default::default()
        };
        edit(&mut standby, &mut primary);
        LastCopy::of(&standby, &[primary]).is_some()
    }

    #[test]
    fn a_standby_is_the_last_copy_if_its_primary_is_down_silent_missing_or_emptied() {
        let empty = || {
            Some(StoredVolume {
                empty: true,
                ..Default::default()
            })
        };
        assert!(is_last(|standby, _| standby.source_is_down = true));
        assert!(is_last(
            |_, primary| (primary.stored, primary.answered) = (None, false)
        ));
        assert!(is_last(|_, primary| primary.stored = None));
        assert!(is_last(|standby, primary| (
            primary.stored,
            standby.error
        ) = (empty(), "empty".into())));

        assert!(!is_last(|_, _| ()));
        assert!(!is_last(|standby, _| standby.answered = false));
        assert!(!is_last(|_, primary| primary.stored = empty()));
        assert!(!is_last(|standby, primary| (
            primary.stored,
            standby.point
        ) = (None, None)));
    }
}
