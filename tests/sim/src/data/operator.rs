//! The user, who writes a Compose file, runs `swarmctl`, and answers each question with yes.

use std::{
    ffi::OsString,
    fs,
    io::{self, BufReader, Read, Write},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use swarmctl::{Exit, Io};
use tokio::time::timeout;

use super::{
    announcement::{self, Announcement},
    cluster::Cluster,
    ledger::Content,
    managers::SOCKET,
    oracle::{self, MAX_LOSS},
};

/// The time between two syncs of the database.
pub(super) const INTERVAL: Duration = Duration::from_secs(20);

/// The time after which the user interrupts a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes the Compose file. Its database has two volumes, and these features are optional.
pub(super) fn write_file(features: &[&str]) {
    let with = |feature, text: String| {
        if features.contains(&feature) {
            text
        } else {
            String::new()
        }
    };
    let standby = with("standby", format!("skep.volumes.standby: {INTERVAL:?},"));
    let failover = with("failover", format!("skep.volumes.failover: {MAX_LOSS:?}"));
    let sidecar = with(
        "sidecar",
        "  dump: {image: dump, volumes: ['data:/data:ro', 'dumps:/dumps']}".to_owned(),
    );
    let blog = with(
        "blog",
        "  blog: {image: blog, volumes: ['posts:/posts']}".to_owned(),
    );
    let (suffix, tag) = (
        with("renamed", "2".to_owned()),
        with("updated", ":2".to_owned()),
    );
    let file = format!(
        "name: shop
volumes: {{data: {{}}, wal: {{}}, dumps: {{}}, posts: {{}}}}
services:
  db{suffix}:
    image: db{tag}
    volumes: ['data:/data', 'wal:/wal']
    deploy: {{labels: {{ {standby} {failover} }}}}
{sidecar}
{blog}
"
    );
    fs::write("compose.yaml", file).expect("the directory of the run is writable");
}

/// The terminal of one command.
#[derive(Clone)]
struct Terminal {
    words: Vec<String>,
    archive: Option<Content>,
    output: Arc<Mutex<String>>,
    oracle: oracle::Shared,
}

impl Write for Terminal {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.lock().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Terminal {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let announcement = Announcement {
            words: self.words.clone(),
            text: self.output.lock().clone(),
            archive: self.archive,
        };
        self.oracle.lock().announce(announcement);
        b"y\n".as_slice().read(buffer)
    }
}

/// Runs `swarmctl`. The error is its last message.
pub(super) async fn swarmctl(cluster: &Cluster, words: &[&str]) -> Result<(), String> {
    let terminal = Terminal {
        archive: announcement::archive(words),
        words: words.iter().map(ToString::to_string).collect(),
        output: Arc::default(),
        oracle: cluster.oracle.clone(),
    };
    let mut io = Io {
        out: Box::new(io::sink()),
        err: Box::new(terminal.clone()),
        input: Some(Box::new(BufReader::new(terminal.clone()))),
        out_is_terminal: false,
        err_is_terminal: false,
        columns: None,
        colours: false,
    };
    let arguments = ["swarmctl", "--socket", SOCKET]
        .into_iter()
        .chain(words.iter().copied())
        .map(OsString::from);
    let has_succeeded = matches!(
        timeout(COMMAND_TIMEOUT, swarmctl::run_with(arguments, &mut io)).await,
        Ok(Exit::Ok)
    );
    let mut oracle = cluster.oracle.lock();
    terminal
        .output
        .lock()
        .lines()
        .for_each(|line| oracle.note(format_args!("  | {line}")));
    if !has_succeeded {
        let output = terminal.output.lock();
        return Err(output
            .split_once("Error: ")
            .unwrap_or_default()
            .1
            .to_owned());
    }
    let kind = words
        .iter()
        .enumerate()
        .filter(|(position, word)| *position < 2 || word.starts_with("--"));
    oracle.count(&Vec::from_iter(kind.map(|(_, word)| *word)).join(" "));
    Ok(())
}
