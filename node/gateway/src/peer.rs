//! The process that has sent a request.

use std::fs;

/// The ID of the process at the other end of a Unix socket.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peer(pub Option<i32>);

impl Peer {
    /// Whether the peer runs in the container of this process.
    pub fn is_beside(self, pid: i32) -> bool {
        let namespace = |pid| fs::read_link(format!("/proc/{pid}/ns/uts")).ok();
        let own = self.0.and_then(namespace);
        own.is_some() && own == namespace(pid)
    }
}
