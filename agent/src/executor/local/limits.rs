//! The limits of a process: resource limits (ulimits), the OOM score, and control groups.

use std::fs;

use rustix::process::{Pid, Resource, Rlimit, geteuid, getrlimit, prlimit};
use skep_proto::v1;

use super::cgroup::GroupLimits;

/// The names of resource limits without the prefix `RLIMIT_`.
const RESOURCES: [(&str, Resource); 16] = [
    ("as", Resource::As),
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("locks", Resource::Locks),
    ("memlock", Resource::Memlock),
    ("msgqueue", Resource::Msgqueue),
    ("nice", Resource::Nice),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("rtprio", Resource::Rtprio),
    ("rttime", Resource::Rttime),
    ("sigpending", Resource::Sigpending),
    ("stack", Resource::Stack),
];
/// The smallest CPU limit that the kernel accepts, in billionths: 1 ms of every 100 ms.
const LEAST_CPU: i64 = 10_000_000;

/// The limits of a task. `None` and empty fields mean no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The name, the soft and the hard limit. `None` means no limit.
    pub(crate) ulimits: Vec<(&'static str, Option<u64>, Option<u64>)>,
    pub(crate) oom_score_adj: Option<i64>,
    pub(crate) group: GroupLimits,
}

impl Limits {
    /// Reads the limits in the spec of a task.
    pub(crate) fn of(task: &v1::Task, spec: &v1::ContainerSpec) -> Result<Self, String> {
        let mut ulimits = Vec::new();
        for ulimit in &spec.ulimits {
            let known = RESOURCES
                .iter()
                .find(|(name, _)| ulimit.name.eq_ignore_ascii_case(name));
            let Some((name, _)) = known else {
                return Err(format!(
                    "ulimit {:?} is not known on this host",
                    ulimit.name
                ));
            };
            // A negative value means no limit.
            let (soft, hard) = (
                u64::try_from(ulimit.soft).ok(),
                u64::try_from(ulimit.hard).ok(),
            );
            if soft.unwrap_or(u64::MAX) > hard.unwrap_or(u64::MAX) {
                return Err(format!(
                    "ulimit {name}: the soft limit is above the hard one"
                ));
            }
            ulimits.push((*name, soft, hard));
        }
        let score = spec.oom_score_adj;
        if !(-1000..=1000).contains(&score) {
            return Err(format!("oom score {score} is not between -1000 and 1000"));
        }
        let limits = task.spec().resources.as_ref();
        let limits = limits.and_then(|resources| resources.limits.as_ref());
        let positive = |amount: i64| (amount > 0).then_some(amount);
        let nano_cpus = limits.and_then(|limits| positive(limits.nano_cpus));
        if nano_cpus.is_some_and(|amount| amount < LEAST_CPU) {
            return Err("a limit below 0.01 CPUs is not supported".to_owned());
        }
        Ok(Self {
            ulimits,
            oom_score_adj: (score != 0).then_some(score),
            group: GroupLimits {
                memory: limits.and_then(|limits| positive(limits.memory_bytes)),
                nano_cpus,
                pids: positive(spec.pids_limit),
            },
        })
    }

    /// Whether there are no limits.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that this daemon is allowed to set the limits. Does not check control groups.
    pub(crate) fn check(&self) -> Result<(), String> {
        if geteuid().is_root() {
            return Ok(());
        }
        for (name, _, hard) in &self.ulimits {
            let own = getrlimit(resource(name)?).maximum;
            if hard.unwrap_or(u64::MAX) > own.unwrap_or(u64::MAX) {
                return Err(format!(
                    "ulimit {name} cannot be raised above the daemon's own ({}): run it as root or \
                     raise its limit",
                    own.unwrap_or_default()
                ));
            }
        }
        if let Some(score) = self.oom_score_adj
            && score < own_score()
        {
            return Err(format!(
                "an oom score of {score} is below the daemon's own, and only root may go lower"
            ));
        }
        Ok(())
    }

    /// Sets the limits of a waiting process, except for those that need a control group.
    pub(crate) fn apply(&self, pid: Pid) -> Result<(), String> {
        for (name, soft, hard) in &self.ulimits {
            let limit = Rlimit {
                current: *soft,
                maximum: *hard,
            };
            prlimit(Some(pid), resource(name)?, limit)
                .map_err(|error| format!("cannot set ulimit {name}: {error}"))?;
        }
        if let Some(score) = self.oom_score_adj {
            let path = format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero());
            fs::write(path, score.to_string())
                .map_err(|error| format!("cannot set the oom score: {error}"))?;
        }
        Ok(())
    }
}

fn resource(name: &str) -> Result<Resource, String> {
    let known = RESOURCES.iter().find(|(known, _)| *known == name);
    known
        .map(|(_, resource)| *resource)
        .ok_or_else(|| format!("ulimit {name:?} is not known on this host"))
}

/// Keeps a new process from inheriting the daemon's protection against the OOM killer.
pub(crate) fn reset_score(pid: Pid) {
    if own_score() < 0 {
        // An error means that the process has ended.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero()), "0");
    }
}

fn own_score() -> i64 {
    let text = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
    text.trim().parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(change: impl FnOnce(&mut v1::ContainerSpec)) -> Result<Limits, String> {
        let mut spec = v1::ContainerSpec::default();
        change(&mut spec);
        Limits::of(&v1::Task::default(), &spec)
    }

    fn ulimit(name: &str, soft: i64, hard: i64) -> v1::container_spec::Ulimit {
        v1::container_spec::Ulimit {
            name: name.to_owned(),
            soft,
            hard,
        }
    }

    #[test]
    fn invalid_limits_are_refused() {
        assert!(of(|_| ()).unwrap().is_empty());
        assert!(!of(|spec| spec.oom_score_adj = 5).unwrap().is_empty());
        assert!(of(|spec| spec.ulimits = vec![ulimit("nofile", 9, -1)]).is_ok());
        for spec in [
            ulimit("color", 1, 1),
            ulimit("nofile", 2, 1),
            ulimit("nofile", -1, 1),
        ] {
            assert!(of(|it| it.ulimits = vec![spec]).is_err());
        }
        assert!(of(|spec| spec.oom_score_adj = 1001).is_err());
    }
}
