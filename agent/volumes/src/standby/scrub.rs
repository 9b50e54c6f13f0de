//! Reads all recovery points regularly and slowly, so that damage is found while the primary can still repair it.

use std::{collections::HashMap, io, path::Path, time::Duration};

use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    places::Places,
    store::{
        self, Store,
        integrity::{find_damage, known_damage, note_scrub},
    },
};
use crate::{content::Verifier, driver::blocking};

/// A scrub sleeps for [`STEP`] after this many bytes, which limits it to 16 MiB per second.
const STEP_BYTES: u64 = 2 << 20;
const STEP: Duration = Duration::from_millis(125);
/// The pause after a scrub is this many times as long as the scrub, within the limits below.
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Runs for ever.
pub(super) async fn run(places: Places) {
    let mut due = HashMap::<String, Instant>::new();
    loop {
        sleep(MIN_PAUSE).await;
        due.retain(|_, time| *time > Instant::now());
        let listed = places.clone();
        for id in blocking(move || listed.ids()).await.unwrap_or_default() {
            if id.starts_with(Places::TEMPORARY) || due.contains_key(&id) {
                continue;
            }
            let (dir, (running, _until_dropped)) = (places.standby(&id), oneshot::channel::<()>());
            let began = Instant::now();
            if let Err(status) = blocking(move || scrub(&dir, throttle(running))).await {
                tracing::warn!(
                    standby_id = id,
                    error = status.message(),
                    "cannot scrub a standby"
                );
            }
            due.insert(
                id,
                Instant::now() + (began.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE),
            );
        }
    }
}

/// Returns the pace of a scrub that ends when the channel closes.
#[expect(
    clippy::disallowed_methods,
    reason = "a scrub runs on a thread that may block"
)]
fn throttle(running: oneshot::Sender<()>) -> impl FnMut(u64) -> bool {
    let mut read = 0;
    move |bytes| {
        read += bytes;
        if read >= STEP_BYTES {
            read = 0;
            std::thread::sleep(STEP);
        }
        !running.is_closed()
    }
}

/// Reads without the standby's lock, so that no sync or failover waits. Only suspects are read again with it. Blocks.
pub(super) fn scrub(dir: &Path, pace: impl FnMut(u64) -> bool) -> io::Result<()> {
    let mut verifier = Verifier::new(pace);
    for point in store::point_dirs(dir)? {
        let suspects = find_damage(&point, &mut verifier, |_| true)?;
        if !suspects.is_empty() || !known_damage(&point)?.is_empty() {
            Store::lock(dir.to_owned())?.examine(&point, &suspects, || false)?;
        }
    }
    note_scrub(dir)
}
