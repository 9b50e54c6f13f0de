//! Reads the state of the `swarmd` behind the control socket, if it runs on this machine.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tokio::net::UnixStream;

/// The file that a node locks in its state directory. It is open as long as the node runs.
const LOCK: &str = "swarmd.lock";

/// The resources of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    pub state_dir: PathBuf,
    /// The free space of the file system with the state directory.
    pub free_bytes: u64,
    /// The size of that file system.
    pub total_bytes: u64,
    pub open_descriptors: u64,
    pub max_descriptors: u64,
}

/// Reads the resources of the process that listens on one of `sockets`.
pub(super) async fn read(sockets: &[PathBuf]) -> Result<Process, String> {
    for socket in sockets {
        let Ok(stream) = UnixStream::connect(socket).await else {
            continue;
        };
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let pid = pid.filter(|pid| *pid > 0).ok_or("it runs elsewhere")?;
        return of(Path::new(&format!("/proc/{pid}"))).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => "only root can read them".to_owned(),
            _ => error.to_string(),
        });
    }
    Err("it runs on another machine".to_owned())
}

fn of(process: &Path) -> io::Result<Process> {
    let mut open = 0;
    let mut state_dir = None;
    for descriptor in fs::read_dir(process.join("fd"))? {
        open += 1;
        // The descriptor may be closed already.
        let Ok(path) = fs::read_link(descriptor?.path()) else {
            continue;
        };
        let directory = path.parent().filter(|_| path.ends_with(LOCK));
        if let Some(directory) = directory.filter(|it| it.join("certificates").is_dir()) {
            state_dir = Some(directory.to_owned());
        }
    }
    let limits = fs::read_to_string(process.join("limits"))?;
    let missing = |what: &str| io::Error::other(format!("{what} is unknown"));
    let limit = descriptor_limit(&limits).ok_or_else(|| missing("the limit of descriptors"))?;
    let state_dir = state_dir.ok_or_else(|| missing("the state directory"))?;
    let disk = rustix::fs::statvfs(&state_dir)?;
    Ok(Process {
        free_bytes: disk.f_bavail * disk.f_frsize,
        total_bytes: disk.f_blocks * disk.f_frsize,
        open_descriptors: open,
        max_descriptors: limit,
        state_dir,
    })
}

/// Returns the soft limit of open files from `/proc/PID/limits`.
fn descriptor_limit(limits: &str) -> Option<u64> {
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        soft => soft.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_this_process_is_read() {
        let limits = fs::read_to_string("/proc/self/limits").unwrap();
        assert!(descriptor_limit(&limits).unwrap() > 0);
        let some =
            "Limit   Soft Limit   Hard Limit   Units\nMax open files   1024   4096   files\n";
        assert_eq!(descriptor_limit(some), Some(1024));
        assert_eq!(descriptor_limit("nothing"), None);
    }

    #[tokio::test]
    async fn the_process_behind_a_socket_is_found() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("certificates")).unwrap();
        let _lock = fs::File::create(dir.path().join(LOCK)).unwrap();
        let socket = dir.path().join("control.sock");
        let _listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let missing = dir.path().join("none.sock");
        let process = read(&[missing.clone(), socket]).await.unwrap();
        assert_eq!(process.state_dir, dir.path().canonicalize().unwrap());
        assert!(process.total_bytes >= process.free_bytes && process.open_descriptors > 2);
        assert!(read(&[missing]).await.is_err());
    }
}
