//! The rules about data. The oracle sees each write, each commit and each question, and it reads the disks itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skep_model::volume::role::{Cause, Role};
use skep_orchestrator::volumes::{self, Recorded};
use skep_proto::v1::Task;
use skep_store::Snapshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    Counts,
    announcement::Announcement,
    disk::{self, Disk, DiskFault, Found, GROUP, Place},
    ledger::{Content, Ledger},
};
use crate::Violation;

const VISIBLE: &str = "a task has all acknowledged data";
const CONSERVED: &str = "the last copy of a write goes only after a question";
const ONE_WRITER: &str = "a volume has one writer";
const ONE_MOMENT: &str = "a group is from one moment";
const BOUNDED: &str = "a failover loses no more than the user accepts";

/// The loss that the database accepts in an automatic failover.
pub(super) const MAX_LOSS: Duration = Duration::from_secs(60);

pub(super) type Shared = Arc<Mutex<Oracle>>;

#[derive(Default)]
struct Volume {
    /// The content that its next writer must find. `None` after its removal, or if a fault has changed the primary.
    expected: Option<Content>,
    /// The IDs of the tasks that have written to it, the present one last.
    writers: Vec<String>,
    /// The contents that the user has given up.
    given_up: BTreeSet<Content>,
    /// Whether somebody has deleted a primary that has no standby. That is Docker's way to start anew.
    is_deleted: bool,
}

pub(super) struct Oracle {
    pub ledger: Ledger,
    /// The disk of each node ID.
    pub disks: BTreeMap<String, Disk>,
    pub has_failed: CancellationToken,
    /// Whether the user has made damaged files the primary. Their checksums are right from then on.
    pub has_accepted_damage: bool,
    volumes: BTreeMap<String, Volume>,
    records: Vec<Recorded>,
    /// The copies at the last audit.
    copies: Vec<Found>,
    /// The questions that the user has answered in this step.
    announcements: Vec<Announcement>,
    /// The task IDs and volumes of copies that the user has replaced. Such tasks run on while their node is cut off.
    abandoned: BTreeSet<(String, String)>,
    /// The contents of the group that a warning or a fault explains.
    mixtures: BTreeSet<[Content; 2]>,
    counts: Counts,
    violation: Option<Violation>,
    /// The start of the run, if it prints a trace.
    traced_since: Option<Instant>,
}

impl Oracle {
    pub fn new(is_traced: bool) -> Shared {
        Arc::new(Mutex::new(Self {
            ledger: Ledger::default(),
            disks: BTreeMap::new(),
            has_failed: CancellationToken::new(),
            has_accepted_damage: false,
            volumes: BTreeMap::new(),
            records: Vec::new(),
            copies: Vec::new(),
            announcements: Vec::new(),
            abandoned: BTreeSet::new(),
            mixtures: BTreeSet::new(),
            counts: Counts::default(),
            violation: None,
            traced_since: is_traced.then(Instant::now),
        }))
    }

    pub fn note(&self, event: impl Display) {
        if let Some(start) = self.traced_since.filter(|_| self.violation.is_none()) {
            println!("{:7.2} {event}", start.elapsed().as_secs_f64());
        }
    }

    pub fn count(&mut self, what: &str) {
        *self.counts.0.entry(what.to_owned()).or_default() += 1;
    }

    pub fn fail(&mut self, rule: &'static str, details: String) {
        disk::scan().iter().for_each(|found| {
            self.note(format_args!(
                "  disk: {} has {:?}",
                found.dir.display(),
                found.content
            ))
        });
        self.violation.get_or_insert(Violation { rule, details });
        self.has_failed.cancel();
    }

    pub fn verdict(&self) -> Result<Counts, Violation> {
        self.violation
            .clone()
            .map_or_else(|| Ok(self.counts.clone()), Err)
    }

    fn volume(&mut self, name: &str) -> &mut Volume {
        self.volumes.entry(name.to_owned()).or_default()
    }

    pub fn expected(&self, name: &str) -> Option<Content> {
        self.volumes.get(name)?.expected
    }

    /// Returns the disk of a volume's primary.
    pub fn primary(&self, name: &str) -> Option<Disk> {
        let record = self
            .records
            .iter()
            .find(|record| record.name == name && !record.outdated)?;
        Some(self.disks[&record.node_id])
    }

    /// Checks the content that a task has found in its volumes, and returns the number of its next write.
    pub fn write(&mut self, task: &Task, found: &BTreeMap<String, Content>) -> usize {
        let number = self.ledger.append(found.clone());
        let name = format!("the task {:.4} on {}", task.id, self.disks[&task.node_id].0);
        let pair = GROUP.map(|volume| found.get(volume).copied().unwrap_or(Content::Empty));
        if pair[0] != pair[1]
            && !self.mixtures.contains(&pair)
            && GROUP.iter().all(|volume| self.expected(volume).is_some())
        {
            self.fail(ONE_MOMENT, format!("{name} finds {pair:?}"));
        }
        // A recovery point can return to this moment.
        self.mixtures.extend((pair[0] != pair[1]).then_some(pair));
        for (volume, content) in found {
            if self.abandoned.contains(&(task.id.clone(), volume.clone())) {
                continue;
            }
            let state = self.volume(volume);
            let is_superseded =
                state.writers.contains(&task.id) && state.writers.last() != Some(&task.id);
            let expected = state.expected.replace(Content::UpTo(number));
            let is_reset = std::mem::take(&mut state.is_deleted);
            if !state.writers.contains(&task.id) {
                state.writers.push(task.id.clone());
            }
            if is_superseded
                || self
                    .primary(volume)
                    .is_some_and(|primary| primary.0 != self.disks[&task.node_id].0)
            {
                self.fail(
                    ONE_WRITER,
                    format!("{name} writes to {volume}, which another task or node has taken over"),
                );
            } else if expected.is_some_and(|expected| expected != *content) && !is_reset {
                self.fail(
                    VISIBLE,
                    format!("{name} finds {content:?} in {volume}, instead of {expected:?}"),
                );
            }
        }
        self.count("writes");
        number
    }

    pub fn announce(&mut self, announcement: Announcement) {
        self.announcements.push(announcement);
        // The question can name a copy that a failover has renamed since the last audit.
        self.give_up(&disk::scan());
    }

    /// Checks the records after a commit.
    pub fn observe(&mut self, snapshot: &Snapshot) {
        let records = volumes::copies(snapshot, "");
        let before = std::mem::replace(&mut self.records, records.clone());
        for old in before.iter().filter(|old| !old.outdated) {
            if records.iter().all(|new| new.id() != old.id()) {
                self.note(format_args!("  record: {} is gone", old.name));
                self.volume(&old.name).expected = None;
            }
        }
        for new in records
            .iter()
            .filter(|new| !new.outdated && !new.staging_id.is_empty())
        {
            if before.iter().all(|old| old.source() != new.source()) {
                let old = before
                    .iter()
                    .find(|old| old.name == new.name && !old.outdated);
                let role = old
                    .and_then(|old| volumes::copy_on(snapshot, &old.name, &old.node_id))
                    .map(|now| Role::of(&now));
                self.switch(
                    new,
                    match role {
                        Some(Role::Stale(cause)) => cause,
                        _ => Cause::Replacement,
                    },
                );
            }
        }
    }

    /// Notes that a node has a task. It is abandoned if the user has replaced or removed its copy.
    pub fn see_task(&mut self, task: &Task, volume: &str) {
        let record = self
            .records
            .iter()
            .find(|record| record.name == volume && record.node_id == task.node_id);
        if record.is_none_or(|record| Role::of(record) == Role::Stale(Cause::Replacement)) {
            self.abandoned.insert((task.id.clone(), volume.to_owned()));
        }
    }

    fn switch(&mut self, record: &Recorded, cause: Cause) {
        let (name, disk) = (&record.name, self.disks[&record.node_id]);
        let (content, expected) = (disk.staged(name, &record.staging_id), self.expected(name));
        self.note(format_args!(
            "  record: {name} switches to {content:?} on {}, generation {}",
            disk.0, record.generation
        ));
        let announcement = self
            .announcements
            .iter()
            .rfind(|announcement| announcement.names(name))
            .cloned();
        match (cause, &announcement, expected) {
            (Cause::Move, ..) => return,
            (Cause::Failover(_), ..) => {
                self.count("automatic failover");
                let lag = self.ledger.lag(name, content, expected.unwrap_or(content));
                if lag > MAX_LOSS || content == Content::Damaged && !self.has_accepted_damage {
                    self.fail(
                        BOUNDED,
                        format!("{name} continues with {content:?}, which lacks {lag:?}"),
                    );
                }
            }
            (Cause::Replacement, None, None) => return,
            // `volume use` also confirms a sibling on that node which a task has filled since the question.
            (Cause::Replacement, None, Some(expected)) if expected == content => return,
            (Cause::Replacement, None, Some(_)) => {
                self.fail(VISIBLE, format!("no question has named {name}"))
            }
            (Cause::Replacement, Some(announcement), _) => {
                self.has_accepted_damage |= announcement.has("--allow-damaged");
                let is_rotten = content == Content::Damaged && !self.has_accepted_damage;
                if is_rotten || !announcement.allows(name, content) {
                    self.fail(
                        VISIBLE,
                        format!("{:?} gives {content:?} to {name}", announcement.words),
                    );
                }
            }
        }
        self.give_up(&disk::scan());
        self.volume(name).expected = Some(content).filter(|content| *content != Content::Damaged);
        if expected.is_none()
            || announcement.is_some_and(|announcement| announcement.warns_of_mixing())
        {
            self.mixtures
                .insert(GROUP.map(|volume| self.expected(volume).unwrap_or(Content::Empty)));
            // A task creates a deleted volume anew.
            self.mixtures
                .insert(GROUP.map(|volume| match volume == name {
                    true => content,
                    false => disk.content(volume).unwrap_or(Content::Empty),
                }));
        }
    }

    fn give_up(&mut self, copies: &[Found]) {
        for found in copies {
            if self
                .announcements
                .iter()
                .any(|announcement| announcement.gives_up(found))
            {
                self.volume(&found.volume).given_up.insert(found.content);
                // An interrupted removal can leave the record of a primary without its directory.
                let is_deleted = self.primary(&found.volume).is_some_and(|disk| {
                    disk.volumes().join(&found.volume) == found.dir && !found.dir.exists()
                });
                self.volume(&found.volume).expected.take_if(|_| is_deleted);
            }
        }
    }

    /// Checks that the disks still have each write that they had at the last audit. This ends a step.
    pub fn audit(&mut self) {
        let copies = disk::scan();
        let before = std::mem::replace(&mut self.copies, copies.clone());
        self.give_up(&before);
        self.give_up(&copies);
        for old in before
            .iter()
            .filter(|old| old.place != Place::Staged && matches!(old.content, Content::UpTo(_)))
        {
            let present = copies
                .iter()
                .filter(|found| found.volume == old.volume)
                .map(|found| found.content);
            let mut all = present.chain(self.volume(&old.volume).given_up.clone());
            if !all.any(|content| self.ledger.covers(&old.volume, content, old.content)) {
                self.fail(
                    CONSERVED,
                    format!(
                        "no disk has {:?} of {} any more",
                        old.content,
                        old.dir.display()
                    ),
                );
            }
        }
        self.announcements.clear();
    }

    /// Applies a fault to a disk. The data that it destroys or changes is not Skep's loss.
    pub fn suffer(&mut self, disk: Disk, fault: DiskFault) {
        self.audit();
        let own = self.volumes.keys().filter(|name| {
            self.primary(name)
                .is_some_and(|primary| primary.0 == disk.0)
        });
        let own = Vec::from_iter(own.map(|name| (name.clone(), disk.content(name))));
        disk.suffer(fault)
            .expect("the directory of the run is writable");
        for (name, before) in own {
            let has_standby = self.copies.iter().any(|found| {
                found.volume == name
                    && matches!(found.place, Place::Standby { .. })
                    && before.is_some_and(|content| {
                        found.content != Content::Empty
                            && self.ledger.covers(&name, content, found.content)
                    })
            });
            let (after, volume) = (disk.content(&name), self.volume(&name));
            volume.is_deleted |=
                fault == DiskFault::DeleteVolumes && after.is_none() && !has_standby;
            if after != volume.expected
                && (after.is_some() && after != before || fault == DiskFault::RestoreImage)
            {
                volume.expected = None;
            }
        }
        self.mixtures
            .insert(GROUP.map(|volume| disk.content(volume).unwrap_or(Content::Empty)));
        self.copies = disk::scan();
    }
}
