//! The thread that runs a member. It connects the [`Core`] with the network, the disk and the clock.
//!
//! The thread does nothing else, so that a busy manager does not delay heartbeats. Each iteration
//! processes everything that has arrived, and then executes the output of the core. Many proposals that
//! arrive together cause one append. So batches grow with the load.

mod addresses;
mod proposals;
mod settings;
mod snapshots;
mod start;
mod status;

use std::{collections::BTreeMap, sync::Arc};

use skep_proto::v1::RaftMember;
use skep_store::Store;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, Interval, sleep_until},
};

use self::{
    addresses::Moved,
    settings::Settings,
    snapshots::{SnapshotTask, Written},
};
use crate::{
    Error, LocalMember, Status,
    codec::Incoming,
    command::Command,
    core::{Core, LogJob, QueuedProposal, Read},
    disk::{Disk, WriteProgress},
    peer::PeerEvent,
    peers::Peers,
};

/// The number of messages that can wait. If there are more, the peers must wait.
pub(crate) const MAX_INCOMING: usize = 4096;
/// The number of events that can wait. If there are more, the tasks of the peers must wait.
const MAX_EVENTS: usize = 1024;
/// The number of messages in one iteration. The limit bounds the delay until the answers are sent.
const MESSAGES_PER_ITERATION: usize = 256;

/// The receiving ends of the queues, and the status that this thread publishes.
pub(crate) struct Inputs {
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) incoming: mpsc::Receiver<Incoming>,
    pub(crate) reads: mpsc::Receiver<Read>,
    pub(crate) status: watch::Sender<Status>,
}

pub(crate) struct Node {
    core: Core,
    local: LocalMember,
    peers: Peers,
    disk: Disk,
    ticks: Interval,
    inputs: Inputs,
    events: mpsc::Receiver<PeerEvent>,
    /// The proposals of the store while this member leads.
    proposals: mpsc::Receiver<QueuedProposal>,
    moved: Moved,
    /// Members that are not in the log yet, but were confirmed by another member. By Raft ID.
    confirmed: BTreeMap<u64, RaftMember>,
    snapshots: SnapshotTask,
    settings: Settings,
    /// Whether the status must be computed again for a reason that the core does not know.
    status_changed: bool,
    /// Since when this member knows no leader.
    leaderless_since: Option<Instant>,
}

/// The reason for an iteration.
#[allow(
    clippy::large_enum_variant,
    reason = "only one exists at a time, and the large variant is the usual one"
)]
enum Event {
    Command(Option<Command>),
    Disk(WriteProgress),
    Tick,
    Message(Incoming),
    Peer(PeerEvent),
    Wake,
    Proposal(QueuedProposal),
    Read(Read),
    Snapshot(Result<Written, Error>),
}

impl Node {
    /// Runs until this member stops. Returns an error if nobody has requested that.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        let end = loop {
            match self.iterate().await {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        self.core.stop_leading();
        self.publish_status();
        self.snapshots.close().await;
        self.disk.close().await;
        end
    }

    /// Waits for an event and processes it. Returns `false` if this member must stop.
    async fn iterate(&mut self) -> Result<bool, Error> {
        let wake_at = self.core.wake_at();
        let event = tokio::select! {
            biased;
            command = self.inputs.commands.recv() => Event::Command(command),
            progress = self.disk.progress() => Event::Disk(progress),
            _ = self.ticks.tick() => Event::Tick,
            Some(incoming) = self.inputs.incoming.recv() => Event::Message(incoming),
            Some(event) = self.events.recv() => Event::Peer(event),
            () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => Event::Wake,
            Some(proposal) = self.proposals.recv(), if self.core.accepts_proposal() => {
                Event::Proposal(proposal)
            }
            Some(read) = self.inputs.reads.recv(), if self.core.accepts_read() => Event::Read(read),
            written = self.snapshots.written() => Event::Snapshot(written),
        };
        let now = Instant::now();
        match event {
            Event::Command(None) => return Ok(false),
            Event::Command(Some(command)) => self.execute(command, now),
            Event::Disk(WriteProgress {
                failed: None,
                number,
            }) => self.core.persisted(number),
            Event::Disk(WriteProgress {
                failed: Some(error),
                ..
            }) => return Err(Error::Disk(error)),
            Event::Tick => self.tick()?,
            Event::Message(incoming) => self.core.step(incoming)?,
            Event::Peer(event) => self.peer_event(event, now)?,
            Event::Wake => {}
            Event::Proposal(proposal) => self.core.queue_proposal(proposal),
            Event::Read(read) => self.core.queue_read(read),
            Event::Snapshot(written) => self.save_snapshot(written?),
        }
        for _ in 0..MESSAGES_PER_ITERATION {
            let Ok(incoming) = self.inputs.incoming.try_recv() else {
                break;
            };
            self.core.step(incoming)?;
        }
        self.core.start_requests(
            now,
            || self.proposals.try_recv().ok(),
            || self.inputs.reads.try_recv().ok(),
        );
        self.execute_outputs()?;
        self.publish_status();
        self.core.answer_requests();
        self.check_settings();
        self.start_snapshot();
        Ok(!self.core.has_stopped(now))
    }

    fn execute(&mut self, command: Command, now: Instant) {
        match command {
            Command::Change(change, answer) => self.core.change_members(change, answer),
            Command::Transfer(answer) => self.core.request_transfer(answer),
            Command::AskToLead => self.core.ask_to_lead(),
            Command::Entries(after, through, answer) => {
                // The caller may have gone away.
                let _ = answer.send(self.core.replica().entries_after(after, through));
            }
            Command::Moved {
                raft_id,
                addr,
                from_other,
            } => self.member_moved(raft_id, addr, from_other),
            Command::Confirmed(member, answer) => {
                self.confirmed.insert(member.raft_id, member);
                self.connect();
                self.status_changed = true;
                // The caller needs the new status.
                self.publish_status();
                let _ = answer.send(Ok(()));
            }
            Command::StreamClosed(id) => {
                if self.core.replica().role().leader == id {
                    self.peers.probe(id);
                }
            }
            Command::Stop => self.core.stop(now),
        }
    }

    fn tick(&mut self) -> Result<(), Error> {
        self.peers.check()?;
        self.core.tick();
        self.publish_positions();
        Ok(())
    }

    fn peer_event(&mut self, event: PeerEvent, now: Instant) -> Result<(), Error> {
        match event {
            PeerEvent::Reachable(id) => self.core.peer_reachable(id, now),
            PeerEvent::Unreachable(id) => self.core.peer_unreachable(id, now),
            PeerEvent::Clock { id, offset } => self.core.peer_clock(id, offset),
            PeerEvent::Engine(id) => self.core.peer_is_engine(id),
            PeerEvent::Snapshot { to, delivered } => self.core.snapshot_sent(to, delivered),
            PeerEvent::Probed { id, is_refused } => {
                self.peers.probed(id);
                if is_refused {
                    self.core.peer_ended(id, now);
                }
            }
            PeerEvent::Removed => return Err(Error::Removed),
            PeerEvent::Resolved { id, addr } => self.peers.resolved(id, addr.as_deref()),
        }
        Ok(())
    }

    /// Executes the outputs of the core while the disk accepts appends.
    fn execute_outputs(&mut self) -> Result<(), Error> {
        while self.disk.has_room()
            && let Some(mut output) = self.core.take_output()?
        {
            for message in output.messages.drain(..) {
                let (to, has_snapshot) = (message.to(), message.has_snapshot());
                if !self.peers.send(message) {
                    self.core.message_dropped(to, has_snapshot);
                }
            }
            if let Some(append) = output.append.take()
                && !self.disk.submit(LogJob::Append(append))
            {
                return Err(Error::Thread("the raft log is closed".into()));
            }
            let members_changed = output.members_changed;
            self.core.apply(output)?;
            if members_changed {
                self.moved.follow(self.core.replica().members());
                self.connect();
            }
        }
        Ok(())
    }
}

/// Makes the store follow when the thread ends, even after a panic. Otherwise its callers would wait for
/// ever.
pub(crate) struct FollowOnDrop(pub(crate) Store);

impl Drop for FollowOnDrop {
    fn drop(&mut self) {
        self.0.follow();
    }
}

/// The reason why a member has stopped. `None` while it runs.
pub(crate) type ExitReason = Option<Result<(), Arc<Error>>>;
