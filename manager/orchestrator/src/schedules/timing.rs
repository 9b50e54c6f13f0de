//! Decides which scheduled times get a run.

use skep_model::schedule::{Concurrency, Missed, Schedule};
use skep_proto::{
    Timestamp,
    skep::{ScheduleRecord, SkippedRun, skipped_run::Reason},
};

use crate::time::Time;

/// A scheduled time counts as missed after this number of seconds. An election takes much less.
const MAX_LATENESS: i64 = 60;

/// The largest difference between the clocks of two leaders, in seconds. A later decision in a record comes from a
/// clock that was wrong.
const MAX_SKEW: i64 = 3600;

fn seconds(time: Time) -> i64 {
    Timestamp::from(time).seconds
}

fn stamp(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanos: 0 }
}

/// Computes the next time anew if the record is for another schedule.
pub(super) fn follow(record: &mut ScheduleRecord, schedule: &Schedule, now: Time) {
    let (text, zone) = (schedule.times.text(), schedule.zone.name());
    if (&*record.schedule, &*record.time_zone) == (text, zone) {
        return;
    }
    (record.schedule, record.time_zone) = (text.to_owned(), zone.to_owned());
    let now = seconds(now);
    // A time of the old schedule that has come already keeps its run.
    if record.next.is_none_or(|next| next.seconds > now) {
        let decided = record.decided_at.map(|it| it.seconds);
        let since = decided.filter(|it| (now..now + MAX_SKEW).contains(it));
        record.next = schedule.after(since.unwrap_or(now), now).map(stamp);
    }
}

/// Corrects the next time after a clock was wrong by more than the usual difference between two leaders.
pub(super) fn follow_clock(record: &mut ScheduleRecord, schedule: &Schedule, now: Time) {
    let Some(next) = record.next.map(|next| next.seconds) else {
        return;
    };
    let (now, after) = (seconds(now), |time| schedule.after(time, next));
    // A clock that is a little behind waits for the stored time, and so repeats no run. A longer wait would leave out
    // one of these times.
    let awaited = [
        after(now + MAX_SKEW),
        after(now + MAX_LATENESS).and_then(after),
    ];
    if awaited.into_iter().flatten().any(|time| time < next) {
        record.next = after(now).map(stamp);
    }
    // This leader's own clock may have been the wrong one. When it is right again, the earlier runs count again.
    let earlier = record
        .runs
        .iter()
        .filter(|run| run.started_at.is_some_and(|start| start.seconds < now));
    let served = earlier
        .filter_map(|run| Some(run.scheduled_at?.seconds))
        .max();
    if let Some(served) = served.filter(|served| next <= *served) {
        record.next = after(served).map(stamp);
    }
}

/// Moves the next time past the present. Returns the first of the times that have come, if there are any.
fn advance(record: &mut ScheduleRecord, schedule: &Schedule, now: i64) -> Option<i64> {
    let first = record.next.map(|it| it.seconds).filter(|it| *it <= now)?;
    record.next = schedule.after(now, first).map(stamp);
    record.decided_at = Some(stamp(now));
    Some(first)
}

fn skip(record: &mut ScheduleRecord, time: i64, reason: Reason) {
    record.skipped = Some(SkippedRun {
        scheduled_at: Some(stamp(time)),
        reason: reason.into(),
    });
}

/// Decides about all times that have come. Returns the time whose run starts now.
pub(super) fn decide(
    record: &mut ScheduleRecord,
    schedule: &Schedule,
    is_running: bool,
    now: Time,
) -> Option<Timestamp> {
    let now = seconds(now);
    if let Some(first) = advance(record, schedule, now) {
        let is_missed = first < now - MAX_LATENESS;
        let recent = match is_missed {
            true => schedule.after(now - MAX_LATENESS - 1, first),
            false => Some(first),
        };
        let recent = recent.filter(|it| *it <= now);
        let due = match (is_missed, schedule.missed) {
            // This run waits even if overlaps are forbidden. After an outage, the previous run has usually ended, and
            // its node has just not reported that yet.
            (true, Missed::One) => recent.or(Some(first)),
            _ => {
                if is_missed {
                    skip(record, first, Reason::Missed);
                }
                let is_forbidden = is_running && schedule.concurrency == Concurrency::Forbid;
                if let Some(time) = recent.filter(|_| is_forbidden) {
                    skip(record, time, Reason::Overlap);
                }
                recent.filter(|_| !is_forbidden)
            }
        };
        record.queued = record.queued.or(due.map(stamp));
    }
    let may_start = !is_running || schedule.concurrency == Concurrency::Replace;
    record.queued.take_if(|_| may_start)
}

/// Gives no run to the times that have come, because the record is from a backup.
pub(super) fn skip_restored(record: &mut ScheduleRecord, schedule: &Schedule, now: Time) {
    let queued = record.queued.take().map(|it| it.seconds);
    if let Some(time) = advance(record, schedule, seconds(now)).or(queued) {
        skip(record, time, Reason::Restored);
    }
}
