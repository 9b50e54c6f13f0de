//! The time for an append to the log, compared with other storage and with the disk itself.
//!
//! Appends batches of several sizes to both logs of the product, to a log in memory, and to a bare
//! file. Each target runs
//! alone, and then as three concurrent instances on one disk, as in a cluster on one machine. The
//! targets take turns, so that other load on the machine affects all of them.
//!
//! The result is the median and the 99th percentile in microseconds. The files are in the directory
//! `LOG_BENCH_DIR`. The default is the temporary directory, which may be in memory.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "the benchmark prints its results"
)]

use std::{
    fs::File,
    io::Write,
    path::Path,
    sync::Barrier,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use skep_raft::{Batch, LogKind, LogStore, MemoryLog, open_log};

const ENTRY_BYTES: usize = 256;
/// The number of turns of each target. A turn consists of `ROUNDS` appends.
const TURNS: usize = 10;
const ROUNDS: usize = 50;

/// A function that appends entries durably. Its arguments are the first index and the number of entries.
type Target = Box<dyn FnMut(u64, usize) + Send>;

fn log(mut log: impl LogStore + 'static) -> Target {
    Box::new(move |first, count| {
        let data = vec![Bytes::from(vec![7; ENTRY_BYTES]); count];
        log.append(&Batch::of_entries(first, 1, data)).unwrap();
    })
}

fn sync(path: &Path) -> Target {
    let mut file = preallocated(path);
    Box::new(move |_, count| {
        file.write_all(&vec![7; count * ENTRY_BYTES]).unwrap();
        file.sync_data().unwrap();
    })
}

/// A file that has its full size already, so that a sync of data need not write anything else.
fn preallocated(path: &Path) -> File {
    std::fs::write(path, vec![0; 32 << 20]).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.sync_all().unwrap();
    file
}

fn open(name: &str, dir: &Path) -> Target {
    match name {
        "fdatasync, no log" => sync(dir),
        "segments" => log(open_log(dir, LogKind::Segments).unwrap()),
        "sled" => log(open_log(dir, LogKind::Sled).unwrap()),
        _ => log(MemoryLog::default()),
    }
}

const NAMES: &[&str] = &["fdatasync, no log", "segments", "sled", "memory"];

/// Runs one turn of all `targets` concurrently. Returns the duration of each append.
fn turn(targets: &mut [Target], turn: usize, count: usize) -> Vec<Duration> {
    let ready = Barrier::new(targets.len());
    let run = |append: &mut Target| {
        ready.wait();
        let round = |round| {
            let first = 1 + ((turn * ROUNDS + round) * count) as u64;
            let started = Instant::now();
            append(first, count);
            started.elapsed()
        };
        (0..ROUNDS).map(round).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let run = &run;
        let threads: Vec<_> = targets
            .iter_mut()
            .map(|target| scope.spawn(move || run(target)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    })
}

fn main() {
    // The arguments select targets by name. Options are skipped, because cargo passes `--bench`.
    let wanted: Vec<_> = std::env::args().skip(1).collect();
    let wanted = |name: &&str| {
        let mut names = wanted
            .iter()
            .filter(|name| !name.starts_with('-'))
            .peekable();
        names.peek().is_none() || names.any(|wanted| name.contains(wanted.as_str()))
    };
    let names: Vec<_> = NAMES.iter().copied().filter(wanted).collect();
    println!(
        "{:>20} {:>8} {:>8} {:>8} {:>8}",
        "", "entries", "at once", "p50 us", "p99 us"
    );
    for count in [1, 16, 128] {
        for parallel in [1, 3] {
            let root = match std::env::var_os("LOG_BENCH_DIR") {
                Some(dir) => tempfile::tempdir_in(dir).unwrap(),
                None => tempfile::tempdir().unwrap(),
            };
            let open_all = |name: &&str| -> Vec<Target> {
                let open = |number| open(name, &root.path().join(format!("{name}{number}")));
                (0..parallel).map(open).collect()
            };
            let mut targets: Vec<_> = names.iter().map(open_all).collect();
            let mut times = vec![Vec::new(); names.len()];
            for number in 0..TURNS {
                for (targets, times) in targets.iter_mut().zip(&mut times) {
                    times.extend(turn(targets, number, count));
                }
            }
            for (name, mut times) in names.iter().zip(times) {
                times.sort();
                let median = times[times.len() / 2].as_micros();
                let tail = times[times.len() * 99 / 100].as_micros();
                println!("{name:>20} {count:>8} {parallel:>8} {median:>8} {tail:>8}");
            }
        }
    }
}
