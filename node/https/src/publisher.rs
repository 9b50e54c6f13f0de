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
    barriers::Barriers,
    routes,
    world::{self, Local, Reader},
};

const TICK: Duration = Duration::from_millis(500);
/// The time after which the file is compared again, although the store has not changed. Certificates expire meanwhile.
const RECHECK: Duration = Duration::from_secs(10);
/// The time for which the file outlasts the role of manager. The proxy serves until it is withdrawn.
const AFTERLIFE: Duration = Duration::from_secs(60);

fn file() -> PathBuf {
    Path::new(DIRECTORY).join("routes.yml")
}

/// A store that is not current, such as one that replays its log, may only fill an empty directory. Blocks.
fn write(text: &str, is_current: bool) -> io::Result<()> {
    if fs::read_to_string(file()).is_ok_and(|old| old == text || !is_current) {
        return Ok(());
    }
    skep_files::create_dir(Path::new(DIRECTORY))?;
    skep_files::write_volatile(&file(), text.as_bytes())
}

pub(crate) async fn run(local: &impl Fn() -> Option<Local>) {
    let (mut reader, mut index, mut written) = (Reader::default(), None, None::<Instant>);
    let mut barriers = Barriers::default();
    loop {
        sleep(TICK).await;
        let age = written.map(|time| time.elapsed());
        let is_news = |local: &Local| {
            Some(local.snapshot.index()) != index || age.is_none_or(|age| age > RECHECK)
        };
        let wanted = local().filter(is_news).and_then(|local| {
            let world = reader.read(&local.snapshot)?;
            let mut protection = world::protection(&local.snapshot);
            if local.is_current {
                protection.barriers =
                    barriers.update(protection.barriers, Instant::now().into_std());
            }
            let text = routes::configuration(&world, &protection);
            Some((text, local.is_current.then(|| local.snapshot.index())))
        });
        let done = match wanted {
            Some((text, current)) => {
                (index, written) = (current, Some(Instant::now()));
                spawn_blocking(move || write(&text, current.is_some())).await
            }
            None if age.is_some_and(|age| age > AFTERLIFE) => {
                written = None;
                spawn_blocking(|| fs::remove_file(file())).await
            }
            None => continue,
        };
        if let Err(error) = done.unwrap_or_else(|error| Err(error.into())) {
            warn!(%error, directory = DIRECTORY, "cannot update the routes of the proxy");
            sleep(RECHECK).await;
        }
    }
}
