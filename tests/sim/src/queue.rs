//! The queue of future events, in the order of virtual time.

use std::{cmp::Ordering, collections::BinaryHeap};

use bytes::Bytes;

use super::plan::Micros;

/// A simulation event. An event for a process carries the member's start count (`life`). It is ignored if the member
/// has crashed since the event was scheduled.
#[derive(Debug)]
pub(super) enum Event {
    Tick {
        member: u64,
        life: u64,
    },
    /// The core runs an iteration.
    Turn {
        member: u64,
        life: u64,
    },
    Message(Flight),
    Report {
        member: u64,
        life: u64,
        report: Report,
    },
    /// The disk has finished a write.
    Written {
        member: u64,
        life: u64,
    },
    /// A snapshot is written beside the log.
    Snapshot {
        member: u64,
        life: u64,
    },
    /// A watcher checks the changes that it has received.
    Watch {
        member: u64,
        life: u64,
        watcher: usize,
    },
    Start {
        member: u64,
    },
    /// A client begins its next operation.
    Client {
        client: usize,
    },
    /// A client stops waiting for the answer to this operation.
    Timeout {
        client: usize,
        operation: u64,
    },
    /// The next fault begins.
    Fault,
    /// A partition or a slow link ends.
    MendNetwork,
    MendDisk {
        member: u64,
    },
    /// The reconcilers of the leaders run.
    Decide,
    /// The agent of a node runs one step.
    Machine {
        machine: usize,
    },
    /// The operator begins its next operation.
    Operate,
}

/// A message on the network.
#[derive(Clone, Debug)]
pub(super) struct Flight {
    pub(super) from: u64,
    pub(super) from_life: u64,
    pub(super) to: u64,
    pub(super) kind: &'static str,
    pub(super) has_snapshot: bool,
    pub(super) bytes: Bytes,
}

/// The result of a member's messages to a peer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Report {
    Reachable(u64),
    Unreachable(u64),
    Snapshot {
        to: u64,
        delivered: bool,
    },
    /// The process of the peer has ended.
    Ended(u64),
    /// The peer says that the member was removed.
    Removed,
}

#[derive(Debug)]
struct Scheduled {
    at: Micros,
    /// Defines the order of events at the same time.
    number: u64,
    event: Event,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Scheduled>,
    number: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at: Micros, event: Event) {
        self.number += 1;
        self.heap.push(Scheduled {
            at,
            number: self.number,
            event,
        });
    }

    pub(super) fn pop(&mut self) -> Option<(Micros, Event)> {
        self.heap.pop().map(|next| (next.at, next.event))
    }
}

impl Ord for Scheduled {
    /// The earliest event is the greatest, because the heap returns the greatest one first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}
