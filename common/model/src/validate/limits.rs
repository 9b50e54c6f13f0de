//! The limits of numbers that multiply work or memory. `docs/limits.md` lists them.
//!
//! A stored value above a limit can stay or shrink.

use prost::Message as _;
use skep_proto::v1::{ClusterSpec, ServiceSpec, service_spec::Mode};

use super::{Error, nanos};
use crate::service::{container, service_networks};

const MILLION: u64 = 1_000_000;

/// The name of a number, its largest value, and how to find it in a spec.
type Limit<T> = (&'static str, u64, fn(&T) -> u64);

const SERVICE: [Limit<ServiceSpec>; 11] = [
    ("replicas or completions", MILLION, |spec| match spec.mode {
        Some(Mode::Replicated(service)) => service.replicas,
        Some(Mode::ReplicatedJob(job)) => job.total_completions,
        _ => 0,
    }),
    ("concurrent tasks of a job", MILLION, |spec| {
        match spec.mode {
            Some(Mode::ReplicatedJob(job)) => job.max_concurrent,
            _ => 0,
        }
    }),
    ("restart attempts", MILLION, |spec| {
        spec.task().restart.map_or(0, |it| it.max_attempts)
    }),
    ("published ports", 16_384, |spec| {
        count(spec.endpoint.as_ref().map(|it| &it.ports))
    }),
    ("networks", 256, |spec| {
        let old = service_networks(spec);
        spec.task().networks.len().max(old.len()) as u64
    }),
    ("mounts", 1000, |spec| {
        count(container(spec.task()).map(|it| &it.mounts))
    }),
    ("secrets", 1000, |spec| {
        count(container(spec.task()).map(|it| &it.secrets))
    }),
    ("configs", 1000, |spec| {
        count(container(spec.task()).map(|it| &it.configs))
    }),
    ("placement constraints", 1000, |spec| {
        count(spec.task().placement.as_ref().map(|it| &it.constraints))
    }),
    ("placement preferences", 32, |spec| {
        count(spec.task().placement.as_ref().map(|it| &it.preferences))
    }),
    ("bytes in the spec of a service", 512 << 10, |spec| {
        spec.encoded_len() as u64
    }),
];

const CLUSTER: [Limit<ClusterSpec>; 4] = [
    ("tasks in the history of a slot", MILLION, |spec| {
        spec.orchestration()
            .task_history_retention_limit
            .try_into()
            .unwrap_or(0)
    }),
    ("heartbeats of a node per second", 100, |spec| {
        let period = nanos(spec.dispatcher().heartbeat_period.as_ref());
        1_000_000_000_i128
            .checked_div(period)
            .and_then(|it| it.try_into().ok())
            .unwrap_or(0)
    }),
    ("log entries between two snapshots", 10 * MILLION, |spec| {
        spec.raft().snapshot_interval
    }),
    ("log entries for slow followers", 10 * MILLION, |spec| {
        spec.raft().log_entries_for_slow_followers
    }),
];

/// Checks a new or changed service.
pub fn service(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), Error> {
    check(&SERVICE, spec, stored)
}

/// Checks the changed settings of the cluster.
pub fn cluster(spec: &ClusterSpec, stored: &ClusterSpec) -> Result<(), Error> {
    check(&CLUSTER, spec, Some(stored))
}

fn check<T>(limits: &[Limit<T>], spec: &T, stored: Option<&T>) -> Result<(), Error> {
    for (name, most, read) in limits {
        let value = read(spec);
        if value > *most && stored.is_none_or(|stored| value > read(stored)) {
            return Err(Error::invalid(format!(
                "{value} {name} are too many; use {most} at most"
            )));
        }
    }
    Ok(())
}

fn count<T>(list: Option<&Vec<T>>) -> u64 {
    list.map_or(0, Vec::len) as u64
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::ReplicatedService;

    use super::*;
    use crate::validate::text;

    fn with(replicas: u64) -> ServiceSpec {
        ServiceSpec {
            mode: Some(Mode::Replicated(ReplicatedService { replicas })),
            ..Default::default()
        }
    }

    #[test]
    fn a_stored_value_above_the_limit_can_stay_and_shrink_but_not_grow() {
        let refusal =
            |new, stored: Option<u64>| text(service(&with(new), stored.map(with).as_ref()));
        assert_eq!(refusal(MILLION, None), "");
        assert_eq!(
            refusal(MILLION + 1, None),
            "1000001 replicas or completions are too many; use 1000000 at most"
        );
        assert_eq!(refusal(1 << 40, Some(1 << 40)), "");
        assert_eq!(refusal(1 << 39, Some(1 << 40)), "");
        assert_ne!(refusal(1 << 41, Some(1 << 40)), "");
    }

    #[test]
    fn the_documentation_has_each_limit() {
        let page = include_str!("../../../../docs/limits.md").replace(',', "");
        let of_services = SERVICE.iter().map(|(name, most, _)| (name, most));
        for (name, most) in of_services.chain(CLUSTER.iter().map(|(name, most, _)| (name, most))) {
            assert!(page.contains(&format!("| {name} | {most} |")), "{name}");
        }
    }
}
