//! Notices when a Docker engine on this host loses its firewall rules. It restores them only when it starts.

use std::process::{Command, Stdio};

use crate::bridge::subnet;

/// The state of the engine's firewall rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum EngineRules {
    /// There is no engine, or it works without `iptables`.
    #[default]
    NeverSeen,
    Loaded,
    Lost,
}

impl EngineRules {
    /// Looks at the host again. Blocks.
    pub(super) fn inspect(&mut self) {
        let routes = subnet::routes().unwrap_or_default();
        if !routes.iter().any(|it| it.interface.starts_with("docker")) {
            *self = Self::NeverSeen;
            return;
        }
        let mut command = Command::new("iptables");
        command
            .args(["-w", "1", "-t", "nat", "-S", "DOCKER"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // The code 1 means that the chain is missing. Other failures, such as a busy lock, say nothing about it.
        match command.status().ok().and_then(|it| it.code()) {
            Some(0) => *self = Self::Loaded,
            Some(1) if *self == Self::Loaded => *self = Self::Lost,
            _ => {}
        }
    }
}
