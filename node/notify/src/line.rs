//! Decides what one receiver gets next. This module does no I/O.

use std::time::Duration;

use skep_proto::skep::{DeliveryRecord, Receiver, receiver::Kind};
use tokio::time::Instant;

use crate::{
    message::News,
    sightings::{Mutes, Sightings, Told},
};

const HEARTBEAT: Duration = Duration::from_secs(60);
/// The pause after a failed delivery.
const RETRY: Duration = Duration::from_secs(30);
/// The bounds of a pause that a receiver asks for.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The findings and mutes from which this manager chooses a letter.
pub(crate) struct View<'a> {
    /// The findings of this manager as the leader. `None` while it does not lead.
    pub leading: Option<&'a Sightings>,
    /// The findings of this manager while the cluster has no leader.
    pub outage: &'a Sightings,
    pub mutes: &'a Mutes,
    pub now: Instant,
}

/// The state of a receiver once a letter has arrived.
#[derive(Clone, Debug)]
pub(crate) enum Receipt {
    /// It goes into the store.
    Stored(DeliveryRecord),
    /// The letter is about an outage, in which the store takes no write.
    Outage(Told),
}

/// The end of an errand.
pub(crate) enum Outcome {
    Delivered(Receipt),
    /// The receiver asks for a pause of this length.
    RateLimited(Duration),
    Failed,
}

/// A letter that is due. Without news, it is a test or a heartbeat.
pub(crate) struct Errand {
    pub news: News,
    pub receipt: Receipt,
}

/// The state of the deliveries to one receiver.
pub(crate) struct Line {
    /// Nothing but a test is sent before this time.
    quiet_until: Instant,
    /// The incidents that this manager has sent without a leader.
    outage: Told,
    /// The number of the last test that was started.
    tests: Option<u64>,
}

impl Line {
    pub fn new(now: Instant, outage: Told) -> Self {
        Self {
            quiet_until: now,
            outage,
            tests: None,
        }
    }

    pub fn finish(&mut self, outcome: Outcome, now: Instant) {
        match outcome {
            Outcome::Delivered(Receipt::Outage(told)) => self.outage = told,
            Outcome::Delivered(Receipt::Stored(_)) => {}
            Outcome::RateLimited(pause) => {
                self.quiet_until = now + pause.clamp(MIN_PAUSE, MAX_PAUSE)
            }
            Outcome::Failed => self.quiet_until = now + RETRY,
        }
    }

    /// Returns the next errand, after the last one has finished.
    pub fn next(
        &mut self,
        receiver: &Receiver,
        mut record: DeliveryRecord,
        view: &View<'_>,
    ) -> Option<Errand> {
        let is_due = view.now >= self.quiet_until;
        let is_test = view.leading.is_some()
            && record.tests != receiver.tests
            && (is_due || self.tests != Some(receiver.tests));
        let mut news = News::default();
        if is_test {
            (record.tests, self.tests) = (receiver.tests, Some(receiver.tests));
        } else if !is_due {
            return None;
        } else if receiver.kind() == Kind::Heartbeat {
            view.leading.filter(|sightings| sightings.is_current())?;
            self.quiet_until = view.now + HEARTBEAT;
        } else {
            let mut outage = self.outage.clone();
            news = view.outage.news(&mut outage, view.mutes);
            if !news.is_empty() {
                let receipt = Receipt::Outage(outage);
                return Some(Errand { news, receipt });
            }
            news = Some(view.leading?.news(&mut record.told, view.mutes))
                .filter(|news| !news.is_empty())?;
        }
        let receipt = Receipt::Stored(record);
        Some(Errand { news, receipt })
    }
}

#[cfg(test)]
mod tests {
    use skep_client::doctor::{self, Diagnosis, Severity};

    use super::*;

    /// A manager with one receiver.
    struct Manager {
        line: Line,
        receiver: Receiver,
        record: DeliveryRecord,
        leading: Option<Sightings>,
        outage: Sightings,
        start: Instant,
    }

    /// Returns sightings that have had these findings for an hour.
    fn found(kinds: &[doctor::Kind]) -> Sightings {
        let now = Instant::now();
        let mut sightings = Sightings::new(now, Duration::ZERO);
        for seconds in [0, 3600] {
            let findings = kinds
                .iter()
                .map(|kind| Diagnosis::new(kind.of(""), Severity::Critical, String::new()));
            sightings.observe(
                findings.collect(),
                Vec::new(),
                now + Duration::from_secs(seconds),
            );
        }
        sightings
    }

    impl Manager {
        fn new(kind: Kind) -> Self {
            let start = Instant::now();
            Self {
                line: Line::new(start, Told::new()),
                receiver: Receiver {
                    kind: kind.into(),
                    ..Default::default()
                },
                record: DeliveryRecord::default(),
                leading: Some(found(&[])),
                outage: found(&[]),
                start,
            }
        }

        /// Returns the letter that is sent at a second, with `+` and `-` before each ID.
        fn sends(&mut self, second: u64, arrives: bool) -> Option<String> {
            let view = View {
                leading: self.leading.as_ref(),
                outage: &self.outage,
                mutes: &Mutes::default(),
                now: self.start + Duration::from_secs(second),
            };
            let Errand { news, receipt } =
                self.line.next(&self.receiver, self.record.clone(), &view)?;
            if let (Receipt::Stored(record), true) = (&receipt, arrives) {
                self.record = record.clone();
            }
            let outcome = if arrives {
                Outcome::Delivered(receipt)
            } else {
                Outcome::Failed
            };
            self.line.finish(outcome, view.now);
            let opened = news
                .findings
                .iter()
                .map(|finding| format!("+{}", finding.topic.id));
            let ended = news.resolved.iter().map(|ended| format!("-{}", ended.id));
            Some(opened.chain(ended).collect())
        }
    }

    #[test]
    fn a_failed_delivery_waits_but_a_new_test_does_not() {
        let mut manager = Manager::new(Kind::Json);
        assert_eq!(manager.sends(0, true), None);
        manager.leading = Some(found(&[doctor::Kind::Disk]));
        assert_eq!(manager.sends(1, false).unwrap(), "+disk");
        assert_eq!(manager.sends(2, true), None);
        manager.receiver.tests = 1;
        assert_eq!(manager.sends(3, false).unwrap(), "");
        assert_eq!(manager.sends(4, true), None);
        assert_eq!(manager.sends(33, true).unwrap(), "");
        assert_eq!(manager.sends(34, true).unwrap(), "+disk");
        assert_eq!(manager.sends(99, true), None);
    }

    #[test]
    fn a_receiver_gets_the_pause_that_it_asks_for_within_bounds() {
        for (asked, pause) in [(0, 2), (90, 90), (u64::MAX, 3600)] {
            let mut manager = Manager::new(Kind::Json);
            manager.leading = Some(found(&[doctor::Kind::Disk]));
            let outcome = Outcome::RateLimited(Duration::from_secs(asked));
            manager.line.finish(outcome, manager.start);
            assert_eq!(manager.sends(pause - 1, true), None);
            assert_eq!(manager.sends(pause, true).unwrap(), "+disk");
        }
    }

    #[test]
    fn only_a_leader_that_sees_the_cluster_sends_heartbeats() {
        let mut manager = Manager::new(Kind::Heartbeat);
        manager.outage = found(&[doctor::Kind::Quorum]);
        let beats = [0, 59, 60].map(|second| manager.sends(second, true));
        assert_eq!(beats, [Some(String::new()), None, Some(String::new())]);
        manager.leading.as_mut().unwrap().miss();
        assert_eq!(manager.sends(200, true), None);
        manager.leading = None;
        assert_eq!(manager.sends(300, true), None);
    }

    #[test]
    fn the_manager_that_has_told_of_an_outage_resolves_it_after_its_restart() {
        let mut manager = Manager::new(Kind::Json);
        (manager.leading, manager.outage) = (None, found(&[doctor::Kind::Quorum]));
        assert_eq!(manager.sends(0, true).unwrap(), "+quorum");
        assert_eq!(manager.record, DeliveryRecord::default());
        manager.line = Line::new(manager.start, manager.line.outage.clone());
        manager.outage = Sightings::new(manager.start, Duration::ZERO);
        assert_eq!(manager.sends(1, true), None);
        manager.outage = found(&[]);
        assert_eq!(manager.sends(2, true).unwrap(), "-quorum");
        assert_eq!(manager.sends(3, true), None);
    }
}
