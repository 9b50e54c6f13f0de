//! The state that all parts of a run share: time, random numbers, future events, and the oracle.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use skep_proto::Timestamp;
use skep_raft::drive::WireMessage;
use tokio::time::Instant;

use super::{
    Options,
    mutation::Mutation,
    network::Network,
    oracle::Oracle,
    plan::{MILLISECOND, Micros, SECOND, Scenario},
    queue::{Event, Flight, Queue, Report},
    services::Calendar,
    summary::Summary,
    trace::{Note, Trace},
};

/// The last report to a member about a peer.
#[derive(Clone, Copy, Debug, Default)]
struct Reported {
    is_reachable: bool,
    reported_at: Micros,
}

/// The end of a process, which the operating system reports to its peers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessEnd {
    pub(super) member: u64,
    /// For a false report, the only peer that receives it.
    pub(super) wrong_for: Option<u64>,
}

pub(super) struct Scene {
    pub(super) now: Micros,
    pub(super) rng: StdRng,
    pub(super) queue: Queue,
    pub(super) network: Network,
    pub(super) oracle: Oracle,
    pub(super) trace: Trace,
    pub(super) plan: Scenario,
    pub(super) mutation: Option<Mutation>,
    /// Whether members are notified when the process of another member exits.
    pub(super) reports_ends: bool,
    /// The start of virtual time. The core only uses differences of times.
    epoch: Instant,
    /// The current time, for the clocks of stores.
    clock: Arc<AtomicU64>,
    /// The number of events of each type.
    pub(super) counts: Summary,
    /// The ends of processes that are not reported yet.
    pub(super) ends: Vec<ProcessEnd>,
    /// The last reports about peers, keyed by (member, start count, peer).
    reachable: BTreeMap<(u64, u64, u64), Reported>,
    /// Whether all faults have ended.
    pub(super) healed: bool,
    /// Whether the cluster has nodes and services.
    pub(super) has_services: bool,
    /// Whether they are databases with volumes.
    pub(super) has_volumes: bool,
    /// The calendar, if they are jobs with schedules.
    pub(super) calendar: Option<Calendar>,
}

impl Scene {
    pub(super) fn new(seed: u64, plan: Scenario, options: Options) -> Self {
        Self {
            now: 0,
            rng: StdRng::seed_from_u64(seed),
            queue: Queue::default(),
            network: Network::default(),
            oracle: Oracle::default(),
            trace: Trace::new(options.trace),
            plan,
            mutation: options.mutation,
            // `VoteTwice` has an effect only if candidates compete. Exit reports prevent that, because members then
            // start their elections one after the other.
            reports_ends: !options.without_end_reports
                && options.mutation != Some(Mutation::VoteTwice),
            epoch: Instant::now(),
            clock: Arc::default(),
            counts: Summary::default(),
            ends: Vec::new(),
            reachable: BTreeMap::new(),
            healed: false,
            has_services: options.has_services(),
            has_volumes: options.volumes,
            calendar: options.schedules.then(|| Calendar::of(seed)),
        }
    }

    pub(super) fn advance(&mut self, to: Micros) {
        self.now = to;
        self.clock.store(to, Ordering::Relaxed);
    }

    /// Returns how much the clock of a member is ahead of virtual time.
    pub(super) fn skew(&self, member: u64) -> Micros {
        self.plan.skew * (member % 4) / 3
    }

    /// Returns a clock for the store of a member.
    pub(super) fn clock(&self, member: u64) -> impl Fn() -> Timestamp + Send + Sync + 'static {
        let clock = self.clock.clone();
        let skew = self.skew(member);
        move || {
            let micros = clock.load(Ordering::Relaxed) + skew;
            Timestamp {
                seconds: (micros / SECOND) as i64,
                nanos: (micros % SECOND) as i32 * 1000,
            }
        }
    }

    pub(super) fn between(&mut self, range: &Range<Micros>) -> Micros {
        self.rng.random_range(range.clone())
    }

    /// Returns the current virtual time for the core.
    pub(super) fn instant(&self) -> Instant {
        self.epoch + Duration::from_micros(self.now)
    }

    /// Schedules an event for a time that the core has requested.
    pub(super) fn at(&mut self, time: Instant, event: Event) {
        let at = (time - self.epoch).as_micros() as Micros;
        self.queue.push(at.max(self.now), event);
    }

    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    /// Schedules an event at a time `after` the current one.
    pub(super) fn after(&mut self, after: Micros, event: Event) {
        self.queue.push(self.now + after, event);
    }

    pub(super) fn note(&mut self, member: u64, note: Note) {
        self.trace.note(self.now, member, note);
    }

    pub(super) fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Sends a message, and reports the delivery result to the sender as the real transport would.
    pub(super) fn send(&mut self, from: u64, from_life: u64, message: WireMessage) {
        let link = (from, message.to);
        let arrivals = self
            .network
            .arrivals(&mut self.rng, &self.plan, self.now, link, &message);
        let WireMessage {
            to,
            has_snapshot,
            kind,
            bytes,
        } = message;
        let flight = Flight {
            from,
            from_life,
            to,
            kind,
            has_snapshot,
            bytes,
        };
        if arrivals.is_empty() {
            self.note(from, Note::Lost { to, kind });
            let timeout = self.between(&(MILLISECOND..2 * SECOND));
            self.report(&flight, false, timeout);
            let wrong_end = self.plan.wrong_end;
            if !self.healed && self.chance(wrong_end) {
                self.ends.push(ProcessEnd {
                    member: from,
                    wrong_for: Some(to),
                });
            }
        }
        for at in arrivals {
            self.queue.push(at, Event::Message(flight.clone()));
        }
    }

    /// Reports to the sender whether a message arrived, with the delay `after`. The result of a snapshot is always
    /// reported. A lost message is reported half of the time. A delivered message is reported only if the peer was not
    /// known to be reachable.
    pub(super) fn report(&mut self, flight: &Flight, has_arrived: bool, after: Micros) {
        if flight.has_snapshot {
            let report = Report::Snapshot {
                to: flight.to,
                delivered: has_arrived,
            };
            self.send_report(flight, report, self.now + after);
        }
        let link = (flight.from, flight.from_life, flight.to);
        let known = self.reachable.get(&link).copied().unwrap_or_default();
        let is_reported = match has_arrived {
            true => !known.is_reachable,
            false => self.chance(0.5),
        };
        if !is_reported {
            return;
        }
        // Reports about one peer keep their order.
        let at = (self.now + after).max(known.reported_at + 1);
        let known = Reported {
            is_reachable: has_arrived,
            reported_at: at,
        };
        self.reachable.insert(link, known);
        let report = match has_arrived {
            true => Report::Reachable(flight.to),
            false => Report::Unreachable(flight.to),
        };
        self.send_report(flight, report, at);
    }

    fn send_report(&mut self, flight: &Flight, report: Report, at: Micros) {
        let (member, life) = (flight.from, flight.from_life);
        self.queue.push(
            at,
            Event::Report {
                member,
                life,
                report,
            },
        );
    }
}
