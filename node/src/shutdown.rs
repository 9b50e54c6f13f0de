//! Tells a shutdown of the machine from a stop of this daemon alone. systemd sends the same signal for both.

use std::{process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

/// The time limit for the answer of systemd.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether systemd is shutting the machine down. It is `false` on a machine without systemd.
pub(crate) async fn is_under_way() -> bool {
    let mut command = Command::new("systemctl");
    command
        .arg("is-system-running")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let answer = timeout(TIMEOUT, command.output()).await;
    matches!(answer, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}
