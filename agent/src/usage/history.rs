//! The last hour of the use of this machine and of its services, in memory.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use skep_model::usage;
use skep_proto::{
    Timestamp,
    skep::{NodeUsage, ReadUsageHistoryRequest, Traffic, UsageCounters, UsageSample},
};
use tokio::time::sleep;

use super::Meter;

/// The seconds between two samples. All nodes measure at their multiples, so that the leader can add the samples.
const PERIOD: i64 = 30;
const SAMPLES: usize = 120;

/// The samples by the ID of their service, the oldest first. The empty ID is the machine. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Arc<Mutex<BTreeMap<String, VecDeque<UsageSample>>>>);

impl History {
    /// Measures for ever.
    pub(crate) async fn record(self, meter: Meter) {
        let mut before = NodeUsage::default();
        loop {
            let now = Timestamp::from(SystemTime::now()).seconds;
            let at = (now.div_euclid(PERIOD) + 1) * PERIOD;
            sleep(Duration::from_secs(at.abs_diff(now))).await;
            let usage = meter.measure(Vec::new()).await;
            self.add(at, &before, &usage);
            before = usage;
        }
    }

    fn add(&self, at: i64, before: &NodeUsage, now: &NodeUsage) {
        let time = |usage: &NodeUsage| {
            usage
                .measured_at
                .map_or(0.0, |at| at.seconds as f64 + f64::from(at.nanos) / 1e9)
        };
        let old = BTreeMap::from_iter(
            before
                .tasks
                .iter()
                .map(|task| (&task.task_id, task.counters)),
        );
        let tasks = now.tasks.iter().map(|task| {
            (
                &*task.service_id,
                old.get(&task.task_id).copied().flatten(),
                task.counters,
            )
        });
        let mut sums = BTreeMap::<&str, UsageSample>::new();
        for (id, old, new) in tasks.chain([("", before.machine, now.machine)]) {
            if let Some((old, new)) = old.zip(new) {
                usage::add(
                    sums.entry(id).or_default(),
                    &between(old, new, time(now) - time(before)),
                );
            }
        }
        let mut all = self.0.lock();
        for (id, sum) in sums {
            all.entry(id.to_owned())
                .or_default()
                .push_back(UsageSample { at, ..sum });
        }
        // The clock may have been set back.
        let span = at - PERIOD * (SAMPLES as i64 - 1)..=at;
        all.retain(|_, samples| {
            samples.retain(|sample| span.contains(&sample.at));
            samples.drain(..samples.len().saturating_sub(SAMPLES));
            !samples.is_empty()
        });
    }

    /// Each time that this node remembers has a sample, so that the leader can tell an absent service from a lost history.
    pub(crate) fn read(&self, request: &ReadUsageHistoryRequest) -> Vec<UsageSample> {
        let all = self.0.lock();
        let machine = (!request.node_id.is_empty()).then_some("");
        let services = request
            .service_ids
            .iter()
            .map(String::as_str)
            .filter(|id| !id.is_empty());
        let times = all.get("").into_iter().flatten().map(|sample| UsageSample {
            at: sample.at,
            ..Default::default()
        });
        let times = Vec::from_iter(times);
        let wanted = machine
            .into_iter()
            .chain(services)
            .filter_map(|id| all.get(id));
        usage::sum(wanted.flatten().chain(&times))
    }
}

fn between(old: UsageCounters, new: UsageCounters, seconds: f64) -> UsageSample {
    let rate = |old: u64, new: u64| new.saturating_sub(old) as f64 / seconds.max(1.0);
    let both = |old: Option<Traffic>, new: Option<Traffic>| {
        old.zip(new).map(|(old, new)| Traffic {
            input: rate(old.input, new.input) as u64,
            output: rate(old.output, new.output) as u64,
        })
    };
    UsageSample {
        at: 0,
        cpus: rate(old.cpu_nanos, new.cpu_nanos) / 1e9,
        memory: new.memory,
        network: both(old.network, new.network),
        disk: both(old.disk, new.disk),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::TaskUsage;

    use super::*;

    /// Two tasks of one service, each of which keeps half a processor busy.
    fn at(seconds: i64) -> NodeUsage {
        let task = |id: &str| TaskUsage {
            task_id: id.to_owned(),
            service_id: "web".to_owned(),
            counters: Some(UsageCounters {
                cpu_nanos: seconds.unsigned_abs() * 500_000_000,
                memory: 7,
                ..Default::default()
            }),
            ..Default::default()
        };
        NodeUsage {
            measured_at: Some(Timestamp { seconds, nanos: 0 }),
            tasks: vec![task("a"), task("b")],
            ..Default::default()
        }
    }

    #[test]
    fn a_service_has_the_sum_of_its_tasks_for_one_hour() {
        let history = History::default();
        for seconds in (30..=7200).step_by(30) {
            history.add(seconds, &at(seconds - 30), &at(seconds));
        }
        let request = ReadUsageHistoryRequest {
            service_ids: vec!["web".to_owned()],
            ..Default::default()
        };
        let samples = history.read(&request);
        assert_eq!(
            (
                samples.len(),
                samples[0].at,
                samples[0].cpus,
                samples[0].memory
            ),
            (120, 3630, 1.0, 14)
        );
        history.add(11_000, &NodeUsage::default(), &NodeUsage::default());
        assert!(history.0.lock().is_empty());
    }
}
