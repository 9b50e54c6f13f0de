//! Freezes tasks: briefly while their volumes are read, and for as long as their lease has ended.
//!
//! # Rules
//! - No task is frozen before its warden knows when to thaw it. So the death of the daemon prolongs no pause.
//! - Only a leader's answer prolongs a lease. A task whose lease has ended is killed without running again.
//!
//! The orders are in memory, in `/run`, so a full disk does not stop a renewal. Everything here blocks.

mod group;
mod warden;

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    process::Child,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use skep_host::disk;
use skep_model::volume::standby::LEASE;
use tokio::sync::RwLock;

use self::warden::Orders;
pub use self::{
    group::Group,
    warden::{uptime, warden},
};

/// The time between two looks whether a group has stopped.
const LOOK: Duration = Duration::from_micros(500);
/// The share of a pause that is left for thawing.
const RESERVE: u32 = 20;

/// The freezers of the tasks on this node. Clones share them.
#[derive(Clone, Debug)]
pub struct Freezers {
    dir: PathBuf,
    tasks: Arc<Mutex<BTreeMap<String, Watched>>>,
    /// The last time at which each task was thawed.
    thawed: Arc<Mutex<BTreeMap<String, SystemTime>>>,
    /// Locked for a pause. Two at a time would thaw each other's tasks, and take longer.
    /// Commands share it while they start.
    pub turn: Arc<RwLock<()>>,
}

#[derive(Debug)]
struct Watched {
    orders: Orders,
    /// `None` if an earlier daemon has started it.
    warden: Option<Child>,
}

impl Freezers {
    /// Takes over the orders of the last daemon from a directory in `/run`, and ends its pauses.
    pub fn open(dir: PathBuf) -> Self {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let tasks = BTreeMap::from_iter(entries.filter_map(|entry| {
            let orders = Orders::read(&entry.path()).ok()??;
            Some((
                entry.file_name().into_string().ok()?,
                Watched {
                    orders,
                    warden: None,
                },
            ))
        }));
        let ids = Vec::from_iter(tasks.keys().cloned());
        let freezers = Self {
            dir,
            tasks: Arc::new(Mutex::new(tasks)),
            thawed: Arc::default(),
            turn: Arc::default(),
        };
        for id in ids {
            freezers.try_change(&id, |orders| orders.pause = None);
        }
        freezers
    }

    /// Changes the orders of a task, and makes sure that a warden has them. Thaws the task if they no longer stop it.
    /// `group` is for a task that may have none yet.
    fn change(
        &self,
        id: &str,
        group: Option<&Group>,
        edit: impl FnOnce(&mut Orders),
    ) -> io::Result<()> {
        let (mut tasks, dir) = (self.tasks.lock(), self.dir.join(id));
        let (lease, pause) = (None, None);
        let new = group.cloned().map(|group| Orders {
            group,
            starting: None,
            lease,
            pause,
        });
        let Some(before) = tasks.get(id).map(|watched| watched.orders.clone()).or(new) else {
            return Ok(());
        };
        let mut orders = before.clone();
        if let Some(group) = group.filter(|group| group.exists()) {
            (orders.group, orders.starting) = (group.clone(), None);
        }
        edit(&mut orders);
        orders.locate();
        disk::create_dir(&dir)?;
        // `has_rested_since` waits for this lock, so it cannot see the end of a pause without the time of the thaw.
        let mut thawed = self.thawed.lock();
        orders.write(&dir)?;
        let mut warden = tasks.get_mut(id).and_then(|watched| watched.warden.take());
        let is_needed = group.is_some() || orders.lease.is_some() || orders.pause.is_some();
        // It could freeze the task once more, after the thaw below.
        reap(warden.take_if(|_| !is_needed && before.lease.is_some()));
        let stops = |orders: &Orders| orders.pause.is_some() || orders.is_expired(uptime());
        if stops(&before) && !stops(&orders) && orders.group.exists() {
            // An error means that the group has just gone. The warden thaws it too.
            let _ = orders.group.set(false);
            thawed.insert(id.to_owned(), SystemTime::now());
        }
        drop(thawed);
        tasks.remove(id);
        if !is_needed {
            reap(warden);
            return disk::remove_dir(&dir);
        }
        let has_task = orders.has_task(uptime());
        let watched = tasks
            .entry(id.to_owned())
            .or_insert(Watched { orders, warden });
        if has_task && let Some(new) = warden::ensure(&dir)? {
            reap(watched.warden.replace(new));
        }
        Ok(())
    }

    fn try_change(&self, id: &str, edit: impl FnOnce(&mut Orders)) {
        if let Err(error) = self.change(id, None, edit) {
            tracing::error!(task_id = id, %error, "cannot change the orders for the freezer of a task");
        }
    }

    /// Runs `read` while these tasks are frozen, for at most `budget`. Returns the time for which they were.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if the tasks ran again before `read` had ended.
    pub fn pause(
        &self,
        tasks: &BTreeMap<String, Group>,
        budget: Duration,
        read: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Duration> {
        let _turn = self.turn.blocking_write();
        if tasks.values().any(Group::is_frozen) {
            return Err(io::Error::other(
                "cannot pause the tasks to copy their volumes: a task is paused already, \
                 or its failover lease has expired",
            ));
        }
        let (mut began, mut end) = (uptime(), Duration::MAX);
        let mut frozen = || {
            // Starting the wardens must not count as a pause.
            tasks
                .iter()
                .try_for_each(|(id, group)| self.change(id, Some(group), |_| ()))?;
            began = uptime();
            end = began + budget - budget / RESERVE;
            tasks
                .keys()
                .try_for_each(|id| self.change(id, None, |orders| orders.pause = Some(end)))?;
            freeze(tasks, end)
        };
        let result = frozen().and_then(|()| read());
        let (is_late, has_held) = (
            uptime() >= end && !tasks.is_empty(),
            tasks.values().all(Group::is_frozen),
        );
        let paused = if tasks.is_empty() {
            Duration::ZERO
        } else {
            uptime() - began
        };
        for id in tasks.keys() {
            self.try_change(id, |orders| orders.pause = None);
        }
        match result {
            _ if is_late => Err(io::ErrorKind::TimedOut.into()),
            Ok(()) if !has_held => Err(io::Error::other(
                "a task exited or was unpaused while its volumes were being copied",
            )),
            result => result.map(|()| paused),
        }
    }

    /// Gives a task its first lease, unless it has one.
    pub fn lease(&self, id: &str, group: &Group) -> io::Result<()> {
        self.change(id, Some(group), |orders| {
            _ = orders.lease.get_or_insert(uptime() + LEASE)
        })
    }

    /// Gives a task a lease until `end`, and a warden, before its container starts.
    pub fn lease_before_start(
        &self,
        id: &str,
        container_id: String,
        end: Duration,
    ) -> io::Result<()> {
        self.change(id, Some(&Group::default()), |orders| {
            (orders.starting, orders.lease) = (Some(container_id), Some(end))
        })
    }

    /// Whether any task may have a lease. This does not block.
    pub fn has_leases(&self) -> bool {
        self.tasks.try_lock().is_none_or(|tasks| !tasks.is_empty())
    }

    /// Returns the IDs of the tasks that have a lease. Replaces wardens that were killed.
    pub fn leased(&self) -> Vec<String> {
        let tasks = self.tasks.lock();
        let leased = tasks
            .iter()
            .filter(|(_, watched)| watched.orders.lease.is_some());
        let ids = Vec::from_iter(leased.map(|(id, _)| id.clone()));
        drop(tasks);
        ids.iter().for_each(|id| self.try_change(id, |_| ()));
        ids
    }

    /// Sets the end of the lease that a task has. With `None`, it needs none any more.
    pub fn renew(&self, id: &str, end: Option<Duration>) {
        self.try_change(id, |orders| orders.lease = orders.lease.and(end));
    }

    /// Kills a task whose lease has ended. It cannot obey its stop signal, and must not write again.
    pub fn kill_if_expired(&self, id: &str) {
        let orders = self
            .tasks
            .lock()
            .get(id)
            .map(|watched| watched.orders.clone());
        if let Some(mut orders) = orders.filter(|orders| orders.is_expired(uptime())) {
            orders.locate();
            if orders.group.exists() {
                orders.group.kill();
            }
            self.renew(id, None);
        }
    }

    /// Kills all tasks that have a lease, because nobody will renew it.
    pub fn kill_all(&self) {
        for id in self.leased() {
            self.renew(&id, Some(Duration::ZERO));
            self.kill_if_expired(&id);
        }
    }

    /// Forgets a task that has ended.
    pub fn forget(&self, id: &str) {
        self.renew(id, None);
        self.thawed.lock().remove(id);
    }

    /// Whether a task was frozen at any time since this one. This waits for a thaw, but not for the start of a warden.
    pub fn has_rested_since(&self, id: &str, since: SystemTime) -> bool {
        let orders = Orders::read(&self.dir.join(id)).ok().flatten();
        orders.is_some_and(|orders| orders.pause.is_some() || orders.is_expired(uptime()))
            || self
                .thawed
                .lock()
                .get(id)
                .is_some_and(|thawed| *thawed >= since)
    }
}

/// Freezes groups, and waits until all of their processes have stopped.
#[expect(
    clippy::disallowed_methods,
    reason = "callers run on a thread that may block"
)]
fn freeze(tasks: &BTreeMap<String, Group>, end: Duration) -> io::Result<()> {
    while !tasks.values().all(Group::is_frozen) {
        if uptime() >= end {
            return Err(io::ErrorKind::TimedOut.into());
        }
        // Version 1 can miss a process that is just being created, until it is asked again.
        tasks.values().try_for_each(|group| group.set(true))?;
        std::thread::sleep(LOOK);
    }
    Ok(())
}

fn reap(warden: Option<Child>) {
    if let Some(mut warden) = warden {
        // An error means that it has ended already.
        let _ = warden.kill().and_then(|()| warden.wait());
    }
}
