//! Keeps the configuration of this manager's proxy up to date.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use skep_model::https::DIRECTORY;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    file, routers,
    world::{Local, Reader},
};

/// A task that stops waits for the next file.
const TICK: Duration = Duration::from_millis(100);
/// After building a file, the publisher pauses for this multiple of the time that it took.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The time after which the file is compared again, although the store has not changed. Certificates expire meanwhile.
const RECHECK: Duration = Duration::from_secs(10);
/// The time for which the file outlasts the role of manager. The proxy serves until it is withdrawn.
const AFTERLIFE: Duration = Duration::from_secs(60);

fn path() -> PathBuf {
    Path::new(DIRECTORY).join("routes.yml")
}

/// Blocks.
fn write(text: &str) -> io::Result<()> {
    if fs::read_to_string(path()).is_ok_and(|old| old == text) {
        return Ok(());
    }
    skep_files::create_dir(Path::new(DIRECTORY))?;
    skep_files::write_volatile(&path(), text.as_bytes())
}

pub(crate) async fn run(local: &impl Fn() -> Option<Local>) {
    let (mut reader, mut index, mut written) = (Reader::default(), None, None::<Instant>);
    let mut pause = TICK;
    loop {
        sleep(pause).await;
        let start = Instant::now();
        let age = written.map(|time| time.elapsed());
        let known = index;
        let is_news = |local: &Local| {
            Some(local.snapshot.index()) != known || age.is_none_or(|age| age > RECHECK)
        };
        let local = local();
        // A store that replays its log may lack a password that was added since.
        if local.as_ref().is_some_and(|local| !local.is_current) {
            continue;
        }
        let wanted = local.filter(is_news).and_then(|local| {
            let world = reader.read(&local.snapshot)?;
            index = Some(local.snapshot.index());
            Some((world, local.snapshot))
        });
        pause = TICK;
        let done = match wanted {
            Some((world, snapshot)) => {
                written = Some(Instant::now());
                let build =
                    move || write(&file::configuration(&world, routers::sections(&snapshot)));
                let done = spawn_blocking(build).await;
                pause = (start.elapsed() * PAUSE_FACTOR).clamp(TICK, MAX_PAUSE);
                done
            }
            None if age.is_some_and(|age| age > AFTERLIFE) => {
                written = None;
                spawn_blocking(|| fs::remove_file(path())).await
            }
            None => continue,
        };
        if let Err(error) = done.unwrap_or_else(|error| Err(error.into())) {
            warn!(%error, directory = DIRECTORY, "cannot update the routes of the proxy");
            sleep(RECHECK).await;
        }
    }
}
