//! Shared code of the reconciler benchmarks: a real store without replication, and measurements.

use std::{
    sync::{
        Arc,
        mpsc::{self, Sender},
    },
    thread,
    time::SystemTime,
};

use skep_orchestrator::time::Time;
use skep_store::{Entry, Error, MAX_CHANGES_PER_BATCH, Object, Proposal, Propose, Store, Tx};
use tokio::task::JoinSet;

/// Prints the measured values.
pub fn print(report: &[(&str, f64)], is_json: bool) {
    if is_json {
        let fields = report.iter();
        let fields = fields.map(|(name, value)| format!("\"{name}\":{value:.3}"));
        println!("{{{}}}", fields.collect::<Vec<_>>().join(","));
    } else {
        for (name, value) in report {
            println!("{name:>22} {value:.3}");
        }
    }
}

/// A log that commits everything. As in a manager, all entries that arrive while others are applied are
/// applied together.
struct Log(Sender<Proposal>);

impl Propose for Log {
    fn propose(&self, proposal: Proposal) -> Result<(), Error> {
        self.0.send(proposal).map_err(|_| Error::LostLeadership)
    }
}

/// Creates a store in the leader role.
pub fn leading() -> Store {
    let store = Store::new(|| now().into());
    let (proposals, queue) = mpsc::channel();
    store.lead(1, Arc::new(Log(proposals)));
    let applying = store.clone();
    thread::spawn(move || {
        while let Ok(first) = queue.recv() {
            let next = applying.snapshot().index() + 1;
            let proposals = [first].into_iter().chain(queue.try_iter());
            let entries = (next..).zip(proposals).map(|(index, proposal)| Entry {
                index,
                data: proposal.data,
            });
            applying.apply(&entries.collect::<Vec<_>>()).unwrap();
        }
    });
    store
}

pub fn now() -> Time {
    SystemTime::now().into()
}

/// Creates this many objects.
pub async fn create<T: Object>(store: &Store, count: u64, object: impl Fn(u64) -> T) {
    let numbers: Vec<_> = (0..count).collect();
    for numbers in numbers.chunks(100 * MAX_CHANGES_PER_BATCH) {
        let objects = numbers.iter().map(|&number| object(number)).collect();
        commit(store, objects, |tx, object| tx.create(object).map(drop)).await;
    }
}

/// Writes in transactions that do not wait for each other.
pub async fn commit<T: Send + 'static>(
    store: &Store,
    items: Vec<T>,
    write: fn(&mut Tx, T) -> Result<(), Error>,
) {
    let mut transactions = JoinSet::new();
    let mut items = items.into_iter();
    while items.len() > 0 {
        let batch: Vec<_> = items.by_ref().take(MAX_CHANGES_PER_BATCH).collect();
        let store = store.clone();
        transactions.spawn(async move {
            let write_all = |tx: &mut Tx| batch.into_iter().try_for_each(|item| write(tx, item));
            store.update(write_all).await
        });
    }
    while let Some(done) = transactions.join_next().await {
        done.unwrap().unwrap();
    }
}

/// Returns the processor time of all threads of this process. Unlike the wall clock, it does not depend on what
/// else the machine does.
pub fn cpu_seconds() -> f64 {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let nanos = threads.map(|thread| {
        let times = std::fs::read_to_string(thread.unwrap().path().join("schedstat")).unwrap();
        times.split(' ').next().unwrap().parse::<f64>().unwrap()
    });
    nanos.sum::<f64>() / 1e9
}

/// Returns the peak resident memory of this process.
pub fn peak_rss_mb() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = peak.and_then(|peak| peak.trim().strip_suffix(" kB"));
    kilobytes.unwrap().parse::<f64>().unwrap() / 1024.0
}
