//! The configuration of an image: the defaults for its containers.

use std::{collections::BTreeMap, time::Duration};

/// The configuration of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// The first words of the command line.
    pub entrypoint: Vec<String>,
    /// The remaining words of the command line.
    pub command: Vec<String>,
    /// Environment variables, `NAME=VALUE`.
    pub env: Vec<String>,
    /// The working directory. It is absolute. `/` if the image has none.
    pub working_dir: String,
    /// The user, as `skep_images::find_user` reads it. Empty means root.
    pub user: String,
    /// The signal that stops a container, as a name or a number, such as `SIGQUIT`.
    pub stop_signal: Option<String>,
    /// The health check.
    pub health_check: Option<HealthCheck>,
    /// Ports that the image listens on, such as `80/tcp`.
    pub exposed_ports: Vec<String>,
    /// The paths that need a volume each, sorted. They are as the image has them, and can be relative.
    pub volumes: Vec<String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// The operating system, such as `linux`.
    pub os: String,
    /// The processor architecture in Go's names, such as `amd64`.
    pub architecture: String,
    /// The time of the build in the format of RFC 3339. It can be empty.
    pub created: String,
}

/// The health check of an image. `None` means that the image does not set the value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// The command in Docker's form: `["NONE"]`, `["CMD", args…]` or `["CMD-SHELL", command]`. It can be empty.
    pub test: Vec<String>,
    /// The time between two checks.
    pub interval: Option<Duration>,
    /// The longest duration of one check.
    pub timeout: Option<Duration>,
    /// The time in which failures do not count.
    pub start_period: Option<Duration>,
    /// The time between two checks in the start period.
    pub start_interval: Option<Duration>,
    /// The number of failures in a row that make a container unhealthy.
    pub retries: Option<u32>,
}

impl ImageConfig {
    /// Returns the command line of a container.
    ///
    /// `entrypoint` and `command` are those of the task. As in Docker, an entry point of the task also replaces the
    /// command of the image. The result is empty if neither the image nor the task has a command.
    pub fn command_line(&self, entrypoint: Option<&[String]>, command: &[String]) -> Vec<String> {
        let rest = match (entrypoint, command) {
            (None, []) => &self.command,
            (_, command) => command,
        };
        let first = entrypoint.unwrap_or(&self.entrypoint);
        first.iter().chain(rest).cloned().collect()
    }
}
