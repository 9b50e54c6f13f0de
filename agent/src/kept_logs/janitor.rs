//! Deletes kept logs that are too old, or for which there is no room.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use jiff::Timestamp;
use skep_host::space::lacking;
use skep_model::labels::LOG_SPACE;
use skep_proto::v1::SessionMessage;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::retention::{self, Fate, Sized};
use crate::executor::local::logs::shelf::{self, ADDED};

const DEFAULT_SPACE: u64 = 1 << 30;
/// The time between two looks at the disk, and between two listings while there is room.
const LOOK: Duration = Duration::from_secs(1);
const SWEEP: Duration = Duration::from_secs(600);

/// Runs for ever. The limit is a label of the node, so until a manager has answered, only a full disk counts.
pub(crate) async fn tidy(
    state_dir: PathBuf,
    session: watch::Receiver<Option<Arc<SessionMessage>>>,
) {
    let (mut limit, mut due) = (u64::MAX, Instant::now());
    // The bytes after the last sweep, and the value of `ADDED` before it.
    let (mut left, mut added) = (0_u64, 0);
    loop {
        sleep(LOOK).await;
        if let Some(node) = session
            .borrow()
            .as_ref()
            .and_then(|message| message.node.as_ref())
        {
            let size = LOG_SPACE.get(&node.spec().annotations().labels);
            limit = size.map_or(DEFAULT_SPACE, |size| size.0.unsigned_abs());
        }
        let (root, now) = (shelf::root(&state_dir), ADDED.load(Ordering::Relaxed));
        let (used, is_due) = (left.saturating_add(now - added), Instant::now() >= due);
        if used == 0 && !is_due {
            continue;
        }
        let swept = spawn_blocking(move || {
            (is_due || retention::space(used, limit, lacking(&root)) < used)
                .then(|| sweep(&root, limit))
        });
        let Ok(Some(swept)) = swept.await else {
            continue;
        };
        let swept = swept.inspect_err(|error| tracing::warn!(%error, "cannot delete old logs"));
        (left, added, due) = (swept.unwrap_or(0), now, Instant::now() + SWEEP);
    }
}

/// Returns the bytes that are left.
pub(super) fn sweep(root: &Path, limit: u64) -> io::Result<u64> {
    let parts = shelf::list(root, "", "")?.into_iter();
    let parts = Vec::from_iter(parts.map(|part| Sized {
        bytes: part.size(),
        part,
    }));
    let mut used: u64 = parts.iter().map(|sized| sized.bytes).sum();
    let space = retention::space(used, limit, lacking(root));
    for (Sized { part, bytes }, fate) in
        retention::plan(&parts, space, Timestamp::now().as_second())
    {
        let done = match fate {
            Fate::Delete => fs::remove_dir_all(part.dir()),
            Fate::Gap(gap) => part.replace_by(&gap),
        };
        if let Err(error) = done {
            tracing::warn!(dir = %part.dir().display(), %error, "cannot delete a log, or mark its gap");
        }
        used -= bytes;
        // This fails while the directory of the service, or that of its stack, has other entries.
        let _ = part.home.ancestors().take(2).try_for_each(fs::remove_dir);
    }
    Ok(used)
}
