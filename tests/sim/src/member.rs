//! A simulated member. It drives the production [`Core`], with a virtual clock, disk and network.

mod keys;
mod outputs;
mod proposals;
mod snapshots;
mod stopping;

use std::{collections::VecDeque, sync::Arc};

use rand::RngExt;
use skep_proto::v1::{RaftMember, RaftMemberStatus};
use skep_raft::{
    LocalMember, OwnSnapshot,
    drive::{self, Core, MembershipChange, Read, ReplicaConfig},
};
use skep_store::Store;
use tokio::{sync::oneshot, time::Instant};

use self::proposals::Proposals;
use super::{
    Violation, broken, digest,
    disk::Disk,
    mutation::Mutation,
    oracle::MemberChange,
    plan::{Micros, TICK},
    queue::{Event, Flight, Report},
    scene::{ProcessEnd, Scene},
    trace::Note,
    watcher::{Jump, Watcher},
};

/// A machine with a disk, on which a member may run.
pub(super) struct Member {
    pub(super) id: u64,
    /// The number of starts.
    pub(super) life: u64,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    /// Whether the member knows that it was removed. It never starts again then.
    pub(super) gone: bool,
    /// The length of its ticks.
    pub(super) tick: Micros,
    /// The end of a pause that the member does not notice.
    pub(super) paused_until: Micros,
    /// Whether it must be started again.
    pub(super) start_due: bool,
}

/// The state that is lost when a member crashes.
pub(super) struct Process {
    pub(super) core: Core,
    pub(super) store: Store,
    pub(super) proposals: Arc<parking_lot::Mutex<Proposals>>,
    /// Reads that the core has not accepted yet.
    reads: VecDeque<Read>,
    /// The snapshot that is being written.
    writing: Option<OwnSnapshot>,
    pub(super) watchers: Vec<Watcher>,
    /// The snapshots from leaders that the store has received.
    pub(super) jumps: Vec<Jump>,
    /// The term in which the store leads, as last noted in the trace.
    noted_leading: Option<u64>,
    /// Set when the member was asked to stop. The value says whether it transfers leadership first.
    stopping: Option<bool>,
    /// The time of the [`Event::Wake`] that the core has last requested.
    wake_at: Option<Instant>,
    turn_due: bool,
    /// Whether a client that waits for this member may have an answer.
    pub(super) has_news: bool,
}

fn wire(id: u64) -> RaftMember {
    RaftMember {
        raft_id: id,
        node_id: format!("member{id}"),
        addr: format!("host{id}:4242"),
        status: Some(RaftMemberStatus::default()),
    }
}

impl Member {
    /// Creates a machine for the founder of a cluster, or for a member that joins.
    pub(super) fn new(id: u64, founder: bool, scene: &Scene) -> Result<Self, Violation> {
        let RaftMember { node_id, addr, .. } = wire(id);
        let local = LocalMember {
            raft_id: id,
            node_id,
            addr,
            cluster_id: "simulated".to_owned(),
            ..LocalMember::default()
        };
        let lies = scene.is(Mutation::SkipSync);
        let keeps = scene.is(Mutation::KeepDropped);
        let disk = Disk::new(scene.plan.disk_queue, lies, keeps).and_then(|mut disk| {
            disk.found(&local, founder)?;
            Ok(disk)
        });
        let disk = match disk {
            Ok(disk) => disk,
            Err(error) => return broken("a new member can be created", error.to_string()),
        };
        Ok(Self {
            id,
            life: 0,
            disk,
            process: None,
            gone: false,
            tick: TICK,
            paused_until: 0,
            start_due: true,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts from the content of the disk.
    pub(super) fn start(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        self.start_due = false;
        if self.gone || self.process.is_some() {
            return Ok(());
        }
        self.life += 1;
        let rule = "a member starts again from its log";
        let mut loaded = match self.disk.open() {
            Ok(loaded) => loaded,
            Err(_) if self.disk.keys.power_lost() => {
                self.power_lost(scene);
                return Ok(());
            }
            Err(error) => return broken(rule, format!("member {}: {error}", self.id)),
        };
        if scene.is(Mutation::VoteTwice) {
            drive::forget_vote(&mut loaded);
        }
        let mut config = ReplicaConfig::new(self.id);
        // The Raft library picks a timeout from this range with its own random generator. A range with a single value
        // keeps the run deterministic.
        let timeout = scene.plan.election_ticks.clone();
        let timeout = scene.rng.random_range(timeout);
        config.election_ticks = timeout..timeout + 1;
        let store = Store::new(scene.clock(self.id));
        let proposals = Arc::<parking_lot::Mutex<Proposals>>::default();
        let proposer = proposals::proposer(proposals.clone(), scene.is(Mutation::ReuseVersion));
        let (rotation, seed) = (self.disk.rotation(), scene.rng.random());
        let core = match Core::new(&config, loaded, rotation, store.clone(), proposer, seed) {
            Ok(core) => core,
            Err(error) => return broken(rule, format!("member {}: {error}", self.id)),
        };
        let snapshot = store.snapshot();
        scene
            .oracle
            .check_store(self.id, snapshot.index(), digest::of_store(&snapshot))?;
        let (applied, last) = (core.replica().applied(), core.replica().last_index());
        scene.note(self.id, Note::Started { applied, last });
        let (member, life) = (self.id, self.life);
        let mut watchers = Vec::new();
        for watcher in 0..Watcher::COUNT {
            watchers.push(Watcher::new(member, watcher, &store, scene)?);
            let wait = scene.plan.watch.clone();
            let wait = scene.between(&wait);
            scene.after(
                wait,
                Event::Watch {
                    member,
                    life,
                    watcher,
                },
            );
        }
        self.process = Some(Process {
            core,
            store,
            proposals,
            reads: VecDeque::new(),
            writing: None,
            watchers,
            jumps: Vec::new(),
            noted_leading: None,
            stopping: None,
            wake_at: None,
            turn_due: false,
            has_news: false,
        });
        let phase = scene.between(&(0..self.tick));
        scene.after(phase, Event::Tick { member, life });
        self.turn(scene)
    }

    /// The machine loses its power, or the process is killed.
    pub(super) fn crash(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        if self.process.take().is_some() {
            scene.note(self.id, Note::Crashed);
            self.crash_disk(scene)?;
        }
        Ok(())
    }

    /// The process stops after an error. The callers of its store are notified.
    fn fail(&mut self, scene: &mut Scene, why: &'static str) -> Result<(), Violation> {
        if let Some(mut process) = self.process.take() {
            process.core.stop_leading();
            scene.note(self.id, Note::Stopped(why));
            self.crash_disk(scene)?;
        }
        Ok(())
    }

    fn crash_disk(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        self.process_ended(scene);
        match self.disk.crash(&mut scene.rng) {
            Ok(()) => Ok(()),
            Err(error) => broken("a member appends without gaps", error.to_string()),
        }
    }

    fn process_ended(&mut self, scene: &mut Scene) {
        self.paused_until = 0;
        scene.ends.push(ProcessEnd {
            member: self.id,
            wrong_for: None,
        });
    }

    pub(super) fn tick(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let (member, life) = (self.id, self.life);
        // A real member picks a new timeout for each election. A simulated member picks one only when it starts. With
        // ticks of equal length, two members with the same timeout could be candidates at the same time again and
        // again.
        let tick = match scene.healed {
            true => scene.between(&(self.tick..2 * self.tick)),
            false => self.tick,
        };
        scene.after(tick, Event::Tick { member, life });
        if let Some(process) = &mut self.process {
            let was_transferring = process.core.replica().is_transferring();
            process.core.tick();
            // A tick starts a transfer only if the disk stalls.
            if process.core.replica().is_transferring() && !was_transferring {
                scene.note(member, Note::TransfersStalled);
                scene.counts.stalled += 1;
            }
        }
        self.turn(scene)
    }

    pub(super) fn receive(&mut self, flight: &Flight, scene: &mut Scene) -> Result<(), Violation> {
        let wait = scene.plan.delay.clone();
        let wait = scene.between(&wait);
        let Some(process) = &mut self.process else {
            scene.report(flight, false, wait);
            return Ok(());
        };
        let (from, kind, bytes) = (flight.from, flight.kind, flight.bytes.len());
        scene.note(self.id, Note::Received { from, kind, bytes });
        if process.core.replica().removed().contains(&from) {
            let (member, life) = (from, flight.from_life);
            let report = Report::Removed;
            scene.after(
                wait,
                Event::Report {
                    member,
                    life,
                    report,
                },
            );
            return Ok(());
        }
        scene.report(flight, true, wait);
        let stepped =
            drive::incoming(&flight.bytes).and_then(|(_, incoming)| process.core.step(incoming));
        match stepped {
            Ok(()) => self.turn(scene),
            Err(error) => broken(
                "members keep what they acknowledged",
                format!("member {}: {error}", self.id),
            ),
        }
    }

    pub(super) fn told(&mut self, report: Report, scene: &mut Scene) -> Result<(), Violation> {
        let now = scene.instant();
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        match report {
            Report::Reachable(id) => process.core.peer_reachable(id, now),
            Report::Unreachable(id) => process.core.peer_unreachable(id, now),
            Report::Snapshot { to, delivered } => process.core.snapshot_sent(to, delivered),
            Report::Ended(id) => {
                scene.note(self.id, Note::PeerEnded { id });
                process.core.peer_ended(id, now);
            }
            Report::Removed => return self.removed(scene),
        }
        self.turn(scene)
    }

    fn removed(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        self.gone = true;
        self.fail(scene, "removed")?;
        if scene.oracle.removed.contains(&self.id) {
            return Ok(());
        }
        broken(
            "only removed members stop for ever",
            format!("member {} was told that it was removed", self.id),
        )
    }

    /// The disk has finished a write.
    pub(super) fn written(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        match self.disk.finish() {
            Ok(Some(number)) => {
                scene.note(self.id, Note::Written { number });
                process.core.persisted(number);
            }
            Ok(None) => {}
            Err(_) if self.disk.keys.power_lost() => {
                self.power_lost(scene);
                return self.crash(scene);
            }
            Err(_) if self.disk.fails => return self.fail(scene, "its disk fails"),
            Err(error) => return broken("a member appends without gaps", error.to_string()),
        }
        self.write(scene);
        self.turn(scene)
    }

    /// Starts the next write of the disk.
    fn write(&mut self, scene: &mut Scene) {
        if self.disk.begin() {
            let sync = scene.plan.sync.clone();
            let time = match scene.is(Mutation::SkipSync) {
                true => 1,
                false => scene.between(&sync) * self.disk.slow,
            };
            let (member, life) = (self.id, self.life);
            scene.after(time, Event::Written { member, life });
        }
    }

    /// Runs one iteration of the core. This follows every event.
    pub(super) fn turn(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        if let Some(process) = &mut self.process {
            process.turn_due = false;
            process.start_requests(scene);
        }
        self.execute_outputs(scene)?;
        if let Some(process) = &mut self.process {
            process.note_leadership(self.id, scene);
            process.answer_requests();
        }
        self.start_snapshot(scene);
        self.write(scene);
        self.end_if_stopped(scene)?;
        self.schedule_wake(scene);
        Ok(())
    }

    /// Schedules the next iteration that the core requests.
    fn schedule_wake(&mut self, scene: &mut Scene) {
        let Some(process) = &mut self.process else {
            return;
        };
        let wake_at = process.core.wake_at();
        if let Some(time) = wake_at.filter(|_| wake_at != process.wake_at) {
            let (member, life) = (self.id, self.life);
            scene.at(time, Event::Turn { member, life });
        }
        process.wake_at = wake_at;
    }

    /// Schedules an iteration, because there is a request. The iteration also takes the requests that
    /// arrive until then.
    pub(super) fn wake(&mut self, scene: &mut Scene) {
        if let Some(process) = &mut self.process
            && !std::mem::replace(&mut process.turn_due, true)
        {
            let turn = scene.plan.turn.clone();
            let soon = scene.between(&turn);
            let (member, life) = (self.id, self.life);
            scene.after(soon, Event::Turn { member, life });
        }
    }

    /// Lets a watcher check the changes that it has received.
    pub(super) fn watch(&mut self, watcher: usize, scene: &mut Scene) -> Result<(), Violation> {
        if let Some(process) = &mut self.process {
            process.watchers[watcher].look(&process.jumps, scene)?;
            let wait = scene.plan.watch.clone();
            let wait = scene.between(&wait);
            let (member, life) = (self.id, self.life);
            scene.after(
                wait,
                Event::Watch {
                    member,
                    life,
                    watcher,
                },
            );
        }
        Ok(())
    }

    /// Checks that the watchers have received all changes of the store.
    pub(super) fn check_watchers(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        let index = process.store.snapshot().index();
        for watcher in &mut process.watchers {
            watcher.check_end(index, &process.jumps, scene)?;
        }
        Ok(())
    }

    /// Requests a transfer of leadership.
    pub(super) fn request_transfer(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        if let Some(process) = &mut self.process {
            // Nobody needs the answer.
            process.core.request_transfer(oneshot::channel().0);
        }
        self.turn(scene)
    }

    /// Requests a membership change.
    pub(super) fn request_change(&mut self, change: MemberChange, scene: &mut Scene) {
        let Some(process) = &mut self.process else {
            return;
        };
        let change = match change {
            MemberChange::Add(id) => MembershipChange::AddLearner(wire(id)),
            MemberChange::Remove(id) => MembershipChange::Remove(id),
        };
        // The oracle sees the result.
        process.core.change_members(change, oneshot::channel().0);
        self.wake(scene);
    }
}

impl Process {
    /// Starts a linearizable read.
    pub(super) fn read(&mut self, read: Read) {
        self.reads.push_back(read);
    }

    fn start_requests(&mut self, scene: &Scene) {
        if scene.is(Mutation::StaleRead) {
            for read in self.reads.drain(..) {
                // The client may have gone away.
                let _ = read.send(Ok(0));
                self.has_news = true;
            }
        }
        let has_reads = !self.reads.is_empty();
        self.core.start_requests(
            scene.instant(),
            || self.proposals.lock().queue.pop_front(),
            || self.reads.pop_front(),
        );
        // Reads are refused at once if this member does not lead.
        self.has_news |= has_reads && self.core.accepts_read();
    }

    fn answer_requests(&mut self) {
        let is_reading = !self.core.accepts_read();
        self.core.answer_requests();
        self.has_news |= is_reading && self.core.accepts_read();
    }

    /// Adds a change of leadership to the trace.
    fn note_leadership(&mut self, member: u64, scene: &mut Scene) {
        let leading = self.core.leading();
        if leading == self.noted_leading {
            return;
        }
        self.noted_leading = leading;
        self.has_news = true;
        scene.note(
            member,
            match leading {
                Some(term) => Note::StoreLeads { term },
                None => Note::StoreFollows,
            },
        );
    }
}
