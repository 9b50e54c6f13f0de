//! A terminal for programs that need one. The program `script` provides it.

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// The timeout for expected output. It is long because the machine can be busy.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A terminal. Dropping it ends its programs.
pub struct Terminal {
    _script: Child,
    keys: ChildStdin,
    output: ChildStdout,
    /// The output received since the last match.
    seen: String,
}

impl Terminal {
    /// Runs the command line `line` of a shell on a terminal of 24 lines and 80 columns.
    pub fn run(line: &str, variables: &[(&str, &str)]) -> Self {
        let line = format!("stty rows 24 cols 80; {line}");
        let mut command = Command::new("script");
        command.args(["--quiet", "--flush", "--command", &line, "/dev/null"]);
        command.envs(variables.iter().copied()).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = command.spawn().unwrap();
        Self {
            keys: script.stdin.take().unwrap(),
            output: script.stdout.take().unwrap(),
            _script: script,
            seen: String::new(),
        }
    }

    pub async fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).await.unwrap();
    }

    /// Waits until the output contains `text`. Returns what was before it.
    pub async fn shows(&mut self, text: &str) -> String {
        loop {
            if let Some(at) = self.seen.find(text) {
                let rest = self.seen.split_off(at + text.len());
                return std::mem::replace(&mut self.seen, rest);
            }
            let mut bytes = [0; 4096];
            let read = timeout(TIMEOUT, self.output.read(&mut bytes)).await;
            let length = read.unwrap_or_else(|_| panic!("no {text:?} after {:?}", self.seen));
            let length = length.unwrap();
            assert!(
                length > 0,
                "the terminal ended without {text:?}: {:?}",
                self.seen
            );
            self.seen
                .push_str(&String::from_utf8_lossy(&bytes[..length]));
        }
    }
}
