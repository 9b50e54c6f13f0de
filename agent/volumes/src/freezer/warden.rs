//! The warden of a task: a process that thaws it after a pause, and freezes it at the end of its lease.
//!
//! It outlives the daemon. It only reads its orders, so a daemon that hangs cannot hold it up.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, ExitCode, Stdio},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use skep_host::{
    disk,
    launcher::{self, Launcher},
};

use super::group::Group;

/// The longest time between two looks at the orders. It is below the shortest pause.
const TICK: Duration = Duration::from_millis(100);
/// The time after the end of a lease for which a slow runtime may still start the container.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const ORDERS: &str = "orders.json";
const MAX_FILE: u64 = 8192;

/// Returns the time since the boot. It also passes while the machine sleeps.
pub fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime)
        .try_into()
        .unwrap_or_default()
}

/// The orders of a warden. Times are those of [`uptime`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Orders {
    pub group: Group,
    /// The ID of a container that is about to start. Its group is not known yet.
    #[serde(default)]
    pub starting: Option<String>,
    /// The task must not run after this time.
    pub lease: Option<Duration>,
    /// The daemon has frozen the task, which must run again at this time.
    pub pause: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Freeze,
    Thaw,
}

impl Orders {
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        disk::read_json(&dir.join(ORDERS), MAX_FILE)
    }

    pub fn write(&self, dir: &Path) -> io::Result<()> {
        disk::write_volatile(&dir.join(ORDERS), &serde_json::to_vec(self)?)
    }

    /// Looks for the group of a starting container.
    pub fn locate(&mut self) {
        if let Some(group) = self.starting.as_deref().and_then(Group::find) {
            (self.group, self.starting) = (group, None);
        }
    }

    /// Whether the task has processes, or may still get some.
    pub fn has_task(&self, now: Duration) -> bool {
        self.group.exists()
            || self.starting.is_some() && !self.is_expired(now.saturating_sub(START_TIMEOUT))
    }

    pub fn is_expired(&self, now: Duration) -> bool {
        self.lease.is_some_and(|end| now >= end)
    }

    /// Returns what the warden must do after its `last` action. Otherwise it leaves the group to others, such as checkpoints.
    fn action(&self, now: Duration, last: Option<Action>) -> Option<Action> {
        match self.pause {
            _ if self.is_expired(now) => Some(Action::Freeze),
            Some(end) => (now >= end).then_some(Action::Thaw),
            None => (last == Some(Action::Freeze)).then_some(Action::Thaw),
        }
    }

    fn next_look(&self, now: Duration) -> Duration {
        let ends = self
            .lease
            .into_iter()
            .chain(self.pause)
            .filter(|end| *end > now);
        ends.map(|end| end - now).fold(TICK, Duration::min)
    }
}

/// Starts a warden for the orders in a directory, unless one runs. Blocks until it watches.
pub(super) fn ensure(dir: &Path) -> io::Result<Option<Child>> {
    if File::open(dir)?.try_lock().is_err() {
        return Ok(None);
    }
    let launcher = Launcher {
        program: "/proc/self/exe".into(),
        args: vec!["warden".to_owned()],
    };
    let (mut command, socket) = launcher.command()?;
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    drop(command);
    match launcher::send(socket, &dir, launcher::TIMEOUT) {
        Ok(answer) if answer == READY => Ok(Some(child)),
        answer => {
            let _ = child.kill().and_then(|()| child.wait());
            Err(io::Error::other(format!(
                "cannot start the fencing watchdog of a task: {answer:?}"
            )))
        }
    }
}

const READY: &str = "ready";

/// Waits for a directory on the standard input, and obeys the orders in it until they or their task are gone.
pub fn warden() -> ExitCode {
    // The name of a container's monitor, because `pkill swarmd` must not end a warden either.
    let _ = rustix::thread::set_name(c"skep-monitor");
    let _ = rustix::process::setsid();
    // An error means that this process may not lower its score.
    let _ = fs::write("/proc/self/oom_score_adj", "-999");
    let watched = launcher::receive::<PathBuf>().and_then(|(dir, mut socket)| {
        let lock = File::open(&dir)?;
        lock.lock()?;
        // A daemon that has died meanwhile changes nothing about the orders.
        let _ = io::Write::write_all(&mut socket, READY.as_bytes());
        let _ = socket.shutdown(std::net::Shutdown::Both);
        watch(&dir)
    });
    watched.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[expect(clippy::disallowed_methods, reason = "this process has no other work")]
fn watch(dir: &Path) -> io::Result<()> {
    let (mut known, mut last) = (Orders::read(dir)?, None);
    let mut group = Group::default();
    while let Some(orders) = known.as_mut().filter(|orders| orders.has_task(uptime())) {
        let action = orders.action(uptime(), last);
        if action.is_some() {
            orders.locate();
        }
        group.clone_from(&orders.group);
        // The next look repeats a failed action.
        if action.is_none_or(|action| group.exists() && group.set(action == Action::Freeze).is_ok())
        {
            last = action.or(last);
        }
        std::thread::sleep(orders.next_look(uptime()));
        // Orders that cannot be read at the moment still hold.
        known = Orders::read(dir).unwrap_or(known);
        // A dead daemon never stores the group that was found here, which must stay frozen.
        if let Some(orders) = known
            .as_mut()
            .filter(|orders| orders.starting.is_some() && group.exists())
        {
            (orders.group, orders.starting) = (group.clone(), None);
        }
    }
    // The daemon may have released the task just before the last freeze.
    match last == Some(Action::Freeze) && group.exists() {
        true => group.set(false),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders(group: &Path, lease: Option<u64>, pause: Option<u64>) -> Orders {
        Orders {
            starting: None,
            group: Group(group.to_owned()),
            lease: lease.map(Duration::from_millis),
            pause: pause.map(Duration::from_millis),
        }
    }

    #[test]
    fn the_end_of_a_lease_comes_before_the_end_of_a_pause() {
        use Action::{Freeze, Thaw};
        for (lease, pause, last, expected) in [
            (Some(11), None, None, None),
            (Some(10), None, None, Some(Freeze)),
            (Some(10), Some(5), Some(Thaw), Some(Freeze)),
            (Some(11), None, Some(Freeze), Some(Thaw)),
            (None, None, Some(Freeze), Some(Thaw)),
            (Some(11), None, Some(Thaw), None),
            (None, Some(11), None, None),
            (Some(11), Some(10), None, Some(Thaw)),
            (None, Some(10), Some(Thaw), Some(Thaw)),
        ] {
            let found = orders(Path::new(""), lease, pause).action(Duration::from_millis(10), last);
            assert_eq!(found, expected, "{lease:?} {pause:?} {last:?}");
        }
    }

    #[test]
    fn the_warden_wakes_at_the_next_end() {
        let next =
            |lease, pause| orders(Path::new(""), lease, pause).next_look(Duration::from_millis(10));
        assert_eq!(next(Some(500), Some(30)).as_millis(), 20);
        assert_eq!(next(Some(5), None), TICK);
    }

    #[test]
    fn a_warden_waits_for_a_starting_container_beyond_its_lease() {
        let mut orders = orders(Path::new(""), Some(1), None);
        assert!(!orders.has_task(Duration::ZERO));
        orders.starting = Some("container".to_owned());
        assert!(orders.has_task(START_TIMEOUT) && !orders.has_task(2 * START_TIMEOUT));
    }
}
