//! Decides which points a standby keeps. Lists of points have the newest first.

use std::time::Duration;

use skep_proto::{
    Timestamp,
    skep::{StandbyAnswer, StandbyPoint},
};

use super::{
    age,
    point_kind::{LAST, PointKind},
};

/// The time between two regular points.
const REGULAR: Duration = Duration::from_secs(8 * 3600);
/// The number of regular points that stay, and of each other kind that expires.
const FEW: usize = 3;
/// More points with a note stay for this time, so that repeating a failed deploy does not push out the good one.
const RECENT: Duration = Duration::from_secs(24 * 3600);
const MANY: usize = 10;
/// The time for which deploys do not push out a point with replaced data.
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
/// The number of manual snapshots of one standby. They never expire, and their list must fit into a message.
pub const MAX_MANUAL: usize = 1000;

/// Whether a new point should be kept as a regular one.
pub fn is_due(kept: &[StandbyPoint], now: Timestamp) -> bool {
    !kept
        .iter()
        .any(|point| point.note.is_empty() && age(point, now) < REGULAR)
}

/// Returns the points that go. Manual snapshots never do.
pub fn surplus(kept: &[StandbyPoint], now: Timestamp) -> Vec<&StandbyPoint> {
    let expires = |(index, point): &(usize, &StandbyPoint)| {
        let newer = |kind| {
            kept[..*index]
                .iter()
                .filter(|other| PointKind::of(other) == kind)
                .count()
        };
        let (kind, age) = (PointKind::of(point), age(point, now));
        match kind {
            PointKind::Manual => false,
            PointKind::Regular => newer(kind) >= FEW,
            PointKind::Replaced if age > MONTH => newer(kind) + newer(PointKind::Deploy) >= FEW,
            PointKind::Replaced | PointKind::Deploy => {
                newer(kind) >= if age > RECENT { FEW } else { MANY }
            }
        }
    };
    kept.iter()
        .enumerate()
        .filter(expires)
        .map(|(_, point)| point)
        .collect()
}

/// Whether an earlier standby has a point with a note that would stay if its successor had it. Its newest point counts as
/// one if that has files of an `emptied` volume.
pub fn is_needed(
    earlier: &StandbyAnswer,
    emptied: &[String],
    successor: &[StandbyPoint],
    now: Timestamp,
) -> bool {
    let is_last = emptied.iter().any(|name| !earlier.empty.contains(name));
    // After a failover, it has only kept points.
    let last = earlier
        .point
        .as_ref()
        .or(earlier.kept.first())
        .filter(|_| is_last)
        .cloned();
    let last = last.map(|point| StandbyPoint {
        note: LAST.to_owned(),
        ..point
    });
    let earlier = [last.as_slice(), &earlier.kept].concat();
    let mut all = [successor, &earlier].concat();
    all.sort_by_key(|point| age(point, now));
    let gone = surplus(&all, now);
    let mut noted = earlier.iter().filter(|point| !point.note.is_empty());
    noted.any(|point| !gone.contains(&point))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::standby::point_kind::DEPLOY;

    const NOW: Timestamp = Timestamp {
        seconds: 1_000_000,
        nanos: 0,
    };

    fn points(note: &str, hours: impl IntoIterator<Item = i64>) -> Vec<StandbyPoint> {
        Vec::from_iter(hours.into_iter().map(|hours| StandbyPoint {
            id: format!("{note}{hours}"),
            time: Some(Timestamp {
                seconds: NOW.seconds - hours * 3600,
                nanos: 0,
            }),
            note: if note == "n" { DEPLOY } else { note }.to_owned(),
            ..Default::default()
        }))
    }

    #[test]
    fn a_few_points_of_each_kind_stay_and_more_recent_ones_with_a_note() {
        let gone = |kept: &[StandbyPoint]| {
            Vec::from_iter(surplus(kept, NOW).into_iter().map(|point| point.id.clone()))
        };
        assert_eq!(
            gone(&[points("", [0, 8, 16, 24]), points("n", [30, 40, 50, 60])].concat()),
            ["24", "n60"]
        );
        assert_eq!(gone(&points("n", 0..12)), ["n10", "n11"]);
    }

    #[test]
    fn an_earlier_standby_stays_until_newer_points_have_pushed_out_those_with_a_note() {
        for (earlier, successor, expected) in [
            (points("", [1]), vec![], false),
            (points("n", [500]), points("", [0, 8, 16]), true),
            (points("n", [500]), points("n", [1, 2]), true),
            (points("n", [500]), points("n", [1, 2, 3]), false),
            (points("n", [20]), points("n", [1, 2, 3]), true),
        ] {
            let earlier = StandbyAnswer {
                kept: earlier,
                ..Default::default()
            };
            assert_eq!(
                is_needed(&earlier, &[], &successor, NOW),
                expected,
                "{earlier:?} {successor:?}"
            );
        }
    }

    #[test]
    fn an_earlier_standby_with_the_last_data_of_an_emptied_volume_stays() {
        let earlier = StandbyAnswer {
            point: points("", [800]).pop(),
            empty: vec!["unused".into()],
            ..Default::default()
        };
        let stays = |emptied: &str, successor: &[StandbyPoint]| {
            is_needed(&earlier, &[emptied.to_owned()], successor, NOW)
        };
        assert!(stays("data", &points("", [0, 8, 16])));
        assert!(!stays("unused", &[]));
        assert!(!stays("data", &points("n", [1, 2, 3])));
    }

    #[test]
    fn a_point_with_a_note_does_not_delay_a_regular_one() {
        assert!(is_due(&[points("n", [0]), points("", [8])].concat(), NOW));
        assert!(!is_due(&points("", [7]), NOW));
    }

    #[test]
    fn deploys_push_out_neither_a_manual_snapshot_nor_recently_replaced_data() {
        let kept = [
            points("n", 0..10),
            points(LAST, [100, 800]),
            points("by hand", 900..920),
        ]
        .concat();
        assert_eq!(surplus(&kept, NOW), [&kept[11]]);
    }
}
