//! The containers in a server's Docker engine that belong to no service. Nothing can move them before a reboot.

use std::fmt;

use crate::servers::{Findings, QUICK, Server};

/// The length of the random name of an anonymous volume.
const ANONYMOUS_NAME_LENGTH: usize = 64;

/// The effect of a reboot on a running container.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Restarts,
    StaysDown,
    /// It was started with `--rm`, which also deletes its anonymous volumes.
    LosesVolumes,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Container {
    name: String,
    outcome: Outcome,
}

impl Container {
    /// Reads a line of the step `containers`, such as `/db restart=no remove=true uploads`. It ends with the volumes.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let name = words.next()?.strip_prefix('/')?.to_owned();
        let restart_policy = words.next()?.strip_prefix("restart=")?;
        let is_removed = words.next()? == "remove=true";
        let outcome = match restart_policy {
            "always" | "unless-stopped" => Outcome::Restarts,
            _ if is_removed && words.any(is_anonymous) => Outcome::LosesVolumes,
            _ => Outcome::StaysDown,
        };
        Some(Self { name, outcome })
    }
}

impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "container {}", self.name)?;
        match self.outcome {
            Outcome::Restarts => Ok(()),
            _ => f.write_str(" (its restart policy keeps it down)"),
        }
    }
}

fn is_anonymous(volume: &str) -> bool {
    volume.len() == ANONYMOUS_NAME_LENGTH && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the containers of a server. Records an error for each that would lose data.
pub(super) async fn check(server: &mut Server, findings: &mut Findings) -> Vec<Container> {
    let host = &server.facts.host;
    let lines = server.shell.run(&["containers"], QUICK).await;
    let lines = lines.unwrap_or_else(|error| {
        let text = format!(
            "Docker does not list its containers, so a reboot might delete their data ({error}); repair Docker, or \
             reboot this server yourself"
        );
        findings.error(host, text);
        String::new()
    });
    let containers = Vec::from_iter(lines.lines().filter_map(Container::parse));
    for Container { name, outcome } in &containers {
        if *outcome == Outcome::LosesVolumes {
            let text = format!(
                "the reboot would delete the container {name} with its anonymous volumes, because it was started with \
                 --rm; copy the data that you need, and stop the container"
            );
            findings.error(host, text);
        }
    }
    containers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removed_container_with_an_anonymous_volume_loses_data() {
        let anonymous = "0f".repeat(32);
        for (settings, volume, expected) in [
            ("restart=always remove=false", "", Outcome::Restarts),
            ("restart= remove=false", &anonymous, Outcome::StaysDown),
            ("restart=no remove=true", "uploads", Outcome::StaysDown),
            ("restart=no remove=true", &anonymous, Outcome::LosesVolumes),
        ] {
            let container = Container::parse(&format!("/db {settings} logs {volume}")).unwrap();
            assert_eq!((&*container.name, container.outcome), ("db", expected));
        }
        assert_eq!(Container::parse("WARNING: no swap limit support"), None);
    }
}
