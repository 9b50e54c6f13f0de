//! Simulated clients. Each sends one operation at a time to a member that claims to be the leader.
//!
//! The checks prove that the history is linearizable. Every operation has a position in the log: for a
//! write, the index of its entry; for a read, the index that the store has applied. The result of an
//! operation is compared with the history at its position. So the operations take effect in the order of
//! their positions. This order must also agree with real time: an operation that begins after another one
//! was answered must have a later position. So the highest answered position is recorded, and compared
//! with every operation that begins later.

use std::{
    future::Future,
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use rand::RngExt;
use skep_store::{Error, Snapshot, Store};
use tokio::sync::oneshot;

use super::{
    Violation, broken,
    member::Member,
    mutation::Mutation,
    operation::{self, Operation, Seen},
    plan::{MILLISECOND, Micros, SECOND},
    queue::Event,
    scene::Scene,
    trace::Note,
};

/// The time for which a client waits for an answer.
const TIMEOUT: Range<Micros> = 300 * MILLISECOND..6 * SECOND;
const LINEARIZABLE: &str = "acknowledged operations are linearizable";

type Written = Pin<Box<dyn Future<Output = Result<(), Error>>>>;

/// The pending answer to an operation.
enum Answer {
    Write(Written),
    /// Contains the index that the store has applied. The client may read the store then.
    Read(oneshot::Receiver<Result<u64, skep_raft::Error>>),
}

pub(super) struct Client {
    number: usize,
    pub(super) busy: Option<InFlight>,
    /// The versions of objects that the client knows, for conditional updates.
    known: std::collections::BTreeMap<String, u64>,
    pub(super) counts: Counts,
    /// Whether a write has succeeded after the end of all faults.
    pub(super) is_done: bool,
}

/// The number of operations by result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) acknowledged: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
}

pub(super) struct InFlight {
    number: u64,
    pub(super) member: u64,
    pub(super) life: u64,
    answer: Answer,
    seen: Arc<Mutex<Seen>>,
    /// The highest answered position when the operation began.
    known: u64,
    /// Whether the operation began after the end of all faults.
    last: bool,
    place: Place,
}

/// The position of an operation in the log.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// The position of the transaction with this request ID.
    Proposed(u64),
    /// The operation changes nothing, and has seen the result of this transaction.
    Behind(u64),
    /// The operation changes nothing, and has seen the store at this index.
    At(u64),
}

impl Client {
    pub(super) fn new(number: usize) -> Self {
        Self {
            number,
            busy: None,
            known: std::collections::BTreeMap::new(),
            counts: Counts::default(),
            is_done: false,
        }
    }

    /// Begins an operation on a member that believes it is the leader.
    pub(super) fn begin(
        &mut self,
        operation: Operation,
        number: u64,
        member: &mut Member,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let (id, life) = (member.id, member.life);
        let Some(process) = &mut member.process else {
            return Ok(());
        };
        let what = operation.what();
        scene.note(
            id,
            Note::Asked {
                client: self.number,
                operation: number,
                what,
            },
        );
        let seen = Arc::<Mutex<Seen>>::default();
        let data = scene.plan.data.clone();
        let data = scene.rng.random_range(data);
        let store = process.store.clone();
        let mut answer = transact(store, operation, number, data, seen.clone());
        process.proposals.lock().latest = None;
        let before = process.store.snapshot().index();
        let polled = poll(&mut answer);
        let proposals = process.proposals.lock();
        let place = match (proposals.latest, proposals.tail) {
            (Some((request, true)), _) => Place::Proposed(request),
            // If the last transaction is not committed yet, this one waits for it.
            (_, Some(tail)) if scene.oracle.index_of(tail).is_none_or(|at| at > before) => {
                Place::Behind(tail)
            }
            _ => Place::At(before),
        };
        drop(proposals);
        self.busy = Some(InFlight {
            number,
            member: id,
            life,
            answer: Answer::Write(answer),
            seen,
            known: scene.oracle.known,
            last: scene.healed,
            place,
        });
        let timeout = scene.between(&TIMEOUT);
        let client = self.number;
        scene.after(
            timeout,
            Event::Timeout {
                client,
                operation: number,
            },
        );
        member.wake(scene);
        match polled {
            Poll::Ready(result) => self.end(Some(result), scene),
            Poll::Pending
                if scene.is(Mutation::AcknowledgeEarly)
                    && matches!(place, Place::Proposed(_))
                    && scene.chance(0.05) =>
            {
                self.end(Some(Ok(())), scene)
            }
            Poll::Pending => Ok(()),
        }
    }

    /// Begins a linearizable read.
    pub(super) fn begin_read(&mut self, number: u64, member: &mut Member, scene: &mut Scene) {
        let Some(process) = &mut member.process else {
            return;
        };
        let (read, answer) = oneshot::channel();
        process.read(read);
        let (client, what) = (self.number, "read");
        scene.note(
            member.id,
            Note::Asked {
                client,
                operation: number,
                what,
            },
        );
        self.busy = Some(InFlight {
            number,
            member: member.id,
            life: member.life,
            answer: Answer::Read(answer),
            seen: Arc::default(),
            known: scene.oracle.known,
            last: false,
            place: Place::At(0),
        });
        let timeout = scene.between(&TIMEOUT);
        scene.after(
            timeout,
            Event::Timeout {
                client,
                operation: number,
            },
        );
        member.wake(scene);
    }

    /// Reads the store. `store` is `None` if the member refused the read.
    fn read_now(&mut self, store: Option<&Snapshot>, scene: &mut Scene) -> Result<(), Violation> {
        let Some(busy) = self.busy.take() else {
            return Ok(());
        };
        let mut index = 0;
        if let Some(store) = store {
            index = store.index();
            scene.counts.reads += 1;
            if index < busy.known {
                let what = format!("read {} saw index {index}", busy.number);
                return broken(
                    LINEARIZABLE,
                    format!("{what}, but index {} was already acknowledged", busy.known),
                );
            }
            scene.oracle.known = scene.oracle.known.max(index);
            for (key, version) in operation::look(store, &mut scene.rng) {
                if scene.oracle.version_at(&key, index) != version {
                    return broken(LINEARIZABLE, format!("read {} saw {key:?}", busy.number));
                }
            }
        }
        let (client, operation, what) = (self.number, busy.number, "read");
        scene.note(
            busy.member,
            Note::Answered {
                client,
                operation,
                index,
                what,
            },
        );
        self.rest(index == 0, scene);
        Ok(())
    }

    /// Checks for an answer. `store` belongs to the member that received the request, and is `None` if it is down.
    pub(super) fn poll(
        &mut self,
        store: Option<&Store>,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let Some(busy) = &mut self.busy else {
            return Ok(());
        };
        match &mut busy.answer {
            Answer::Write(answer) => match poll(answer) {
                Poll::Ready(result) => self.end(Some(result), scene),
                Poll::Pending => Ok(()),
            },
            Answer::Read(answer) => match answer.try_recv() {
                Ok(answer) => {
                    let store = store.filter(|_| answer.is_ok()).map(Store::snapshot);
                    self.read_now(store.as_ref(), scene)
                }
                // `World::poll_clients` detects a member that has crashed or restarted.
                Err(_) => Ok(()),
            },
        }
    }

    /// Stops waiting for the answer to this operation.
    pub(super) fn give_up(&mut self, operation: u64, scene: &mut Scene) -> Result<(), Violation> {
        match &self.busy {
            Some(busy) if busy.number == operation => self.end(None, scene),
            _ => Ok(()),
        }
    }

    /// Processes the answer. `None` if there will be no answer.
    pub(super) fn end(
        &mut self,
        result: Option<Result<(), Error>>,
        scene: &mut Scene,
    ) -> Result<(), Violation> {
        let Some(busy) = self.busy.take() else {
            return Ok(());
        };
        let (client, member, operation) = (self.number, busy.member, busy.number);
        let (index, what) = match result {
            None | Some(Err(Error::LostLeadership)) => {
                self.counts.unknown += 1;
                (0, "perhaps")
            }
            Some(Ok(())) => {
                self.counts.acknowledged += 1;
                self.is_done = busy.last;
                (self.acknowledged(&busy, scene)?, "done")
            }
            Some(Err(Error::TooLarge | Error::Busy)) => {
                self.counts.refused += 1;
                scene.oracle.refuses(operation)?;
                (0, "refused")
            }
            Some(Err(_)) => {
                self.counts.refused += 1;
                (
                    self.refused(&busy, scene)?,
                    "refused because of the state that it read",
                )
            }
        };
        scene.note(
            member,
            Note::Answered {
                client,
                operation,
                index,
                what,
            },
        );
        self.rest(index == 0, scene);
        Ok(())
    }

    /// Schedules the next operation.
    fn rest(&self, failed: bool, scene: &mut Scene) {
        let think = scene.plan.think.clone();
        let mut pause = scene.between(&think);
        if failed {
            pause += 20 * MILLISECOND;
        }
        if scene.chance(0.1) && !scene.healed {
            let rest = scene.plan.rest.clone();
            pause += scene.between(&rest);
        }
        let client = self.number;
        scene.after(pause, Event::Client { client });
    }

    fn acknowledged(&mut self, busy: &InFlight, scene: &mut Scene) -> Result<u64, Violation> {
        let seen = busy.seen.lock();
        let index = match busy.place {
            Place::Proposed(request) => {
                let index = scene.oracle.acknowledges(request)?;
                if index <= busy.known {
                    return broken(
                        LINEARIZABLE,
                        format!(
                            "operation {} is entry {index}, but began after index {} was acknowledged",
                            busy.number, busy.known
                        ),
                    );
                }
                check_seen(busy, &seen, index - 1, scene)?;
                for (key, version) in &seen.writes {
                    if scene.oracle.version_at(key, index) != *version {
                        return broken(
                            "a transaction is committed as it was made",
                            format!("operation {}: {key:?} at {index}", busy.number),
                        );
                    }
                }
                // Every operation that begins from now on must have a later position.
                scene.oracle.known = scene.oracle.known.max(index);
                index
            }
            _ => self.read(busy, &seen, scene)?,
        };
        for ((_, id), version) in seen.reads.iter().chain(&seen.writes) {
            match version {
                Some(version) => self.known.insert(id.clone(), *version),
                None => self.known.remove(id),
            };
        }
        Ok(index)
    }

    /// Checks an operation that changes nothing. Its result must agree with the committed history, but may
    /// be outdated. Only linearizable reads return the current state.
    fn read(&self, busy: &InFlight, seen: &Seen, scene: &Scene) -> Result<u64, Violation> {
        let index = match busy.place {
            Place::At(index) => Some(index),
            Place::Behind(request) | Place::Proposed(request) => scene.oracle.index_of(request),
        };
        let Some(index) = index else {
            return broken(
                "no answer depends on uncommitted entries",
                format!(
                    "operation {} was answered from uncommitted data",
                    busy.number
                ),
            );
        };
        check_seen(busy, seen, index, scene)?;
        Ok(index)
    }

    fn refused(&mut self, busy: &InFlight, scene: &mut Scene) -> Result<u64, Violation> {
        let seen = busy.seen.lock();
        scene.oracle.refuses(busy.number)?;
        // After a conflict, the client reads the versions again.
        self.known.clear();
        self.read(busy, &seen, scene)
    }

    /// Returns the version of an object that this client knows.
    pub(super) fn knows(&self, id: &str) -> Option<u64> {
        self.known.get(id).copied()
    }
}

/// Compares the reads of a transaction with the history.
fn check_seen(busy: &InFlight, seen: &Seen, index: u64, scene: &Scene) -> Result<(), Violation> {
    if let Some(wrong) = &seen.wrong {
        return broken(
            "the store keeps its rules",
            format!("operation {}: {wrong}", busy.number),
        );
    }
    let rule = "transactions see exactly the earlier writes";
    for (key, version) in &seen.reads {
        let expected = scene.oracle.version_at(key, index);
        if expected != *version {
            let what = format!("operation {} saw {key:?} {version:?}", busy.number);
            return broken(rule, format!("{what}, not {expected:?} of index {index}"));
        }
    }
    for (name, owner) in &seen.names {
        let expected = scene.oracle.named_at(name, index);
        if expected != owner.as_deref() {
            let what = format!(
                "operation {} saw that {owner:?} has the name {name}",
                busy.number
            );
            return broken(rule, format!("{what}, not {expected:?} of index {index}"));
        }
    }
    Ok(())
}

fn transact(
    store: Store,
    operation: Operation,
    number: u64,
    data: usize,
    seen: Arc<Mutex<Seen>>,
) -> Written {
    Box::pin(async move {
        store
            .update(|tx| operation.run(number, data, tx, &mut seen.lock()))
            .await
    })
}

fn poll(answer: &mut Written) -> Poll<Result<(), Error>> {
    answer
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
}
