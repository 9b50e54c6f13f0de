//! One ssh connection to a server, which runs the steps of `steps.bash` as root.

use std::{net::IpAddr, path::Path, process::Stdio, time::Duration};

use tokio::{
    fs::File,
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use crate::{
    host::QUICK,
    host::{SSH_OPTIONS, Ssh, ssh_program},
};

/// The last line ends bash, so that it never reads a request as a command.
const STEPS: &str = concat!(include_str!("steps.bash"), "serve; exit\n");

/// The command for the login shell, which can be any shell. It contains no text of the user.
const LOGIN: &str = r#"sh -c 'echo "@skep $(id -u) $SSH_CONNECTION"; [ "$(id -u)" = 0 ] || exec sudo -n bash -s; exec bash -s'"#;

/// The time limit for sending a file, and for installing packages.
pub(crate) const SLOW: Duration = Duration::from_secs(30 * 60);

/// The maximum size of an answer, in bytes.
const MAX_ANSWER: u64 = 64 << 10;

const LOST: &str = "the ssh connection has ended";

/// Whether the user sees the errors of ssh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SshErrors {
    Shown,
    /// The server is expected to refuse logins for a while.
    Hidden,
}

/// A root shell on a server. The server removes its temporary files when the connection ends.
pub(crate) struct Shell {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Whether the user is not root.
    pub uses_sudo: bool,
    /// The address of the server at which the connection has arrived.
    pub arrived_at: Option<IpAddr>,
}

impl Shell {
    /// Logs in. ssh asks its questions on the terminal.
    pub async fn open(ssh: &Ssh, errors: SshErrors) -> Result<Self, String> {
        let program = ssh_program();
        let mut child = Command::new(&program)
            .args(["-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15"])
            .args(SSH_OPTIONS)
            .args(ssh.arguments())
            .arg(LOGIN)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(match errors {
                SshErrors::Shown => skep_client::relayed_stderr(),
                SshErrors::Hidden => Stdio::null(),
            })
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| {
                let program = program.display();
                format!("cannot run {program}: {error}; install the client of OpenSSH")
            })?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(LOST)?;
        let mut shell = Self {
            child,
            input,
            output: BufReader::new(output),
            uses_sudo: false,
            arrived_at: None,
        };
        within(QUICK, shell.greet()).await?;
        Ok(shell)
    }

    async fn greet(&mut self) -> Result<(), String> {
        let line = self.line().await.map_err(
            |_| "ssh cannot log in; check the name, your key and the host key with ssh itself",
        )?;
        let Some(words) = line.strip_prefix("@skep ") else {
            let line: String = line.chars().take(200).collect();
            return Err(format!(
                "the login prints {line:?}, which would break the connections of swarmctl; \
                 use another user, or keep the start files of its shell silent without a terminal"
            ));
        };
        let words = Vec::from_iter(words.split(' '));
        self.uses_sudo = words[0] != "0";
        let address = words.get(3).and_then(|it| it.parse::<IpAddr>().ok());
        self.arrived_at = address.map(|it| it.to_canonical());
        // If sudo has refused, the missing answer below reports that.
        let _ = self.input.write_all(STEPS.as_bytes()).await;
        match (self.line().await.as_deref(), self.uses_sudo) {
            (Ok("@skep ready"), _) => Ok(()),
            (_, true) => Err(
                "`sudo -n bash` fails; log in as root, or let this user run sudo without a password"
                    .to_owned(),
            ),
            (_, false) => Err("bash does not start; install it".to_owned()),
        }
    }

    /// Runs the step `words[0]`, and returns its output. If the step fails, the output is the error.
    pub async fn run(&mut self, words: &[&str], limit: Duration) -> Result<String, String> {
        within(limit, async {
            self.request(words).await?;
            self.answer().await
        })
        .await
    }

    /// Copies a file to the temporary directory of the server.
    pub async fn upload(&mut self, name: &str, path: &Path) -> Result<(), String> {
        let unreadable = |error| format!("cannot read {}: {error}", path.display());
        let file = File::open(path).await.map_err(unreadable)?;
        let size = file.metadata().await.map_err(unreadable)?.len();
        let sending = async {
            self.request(&["receive", name, &size.to_string()]).await?;
            let mut content = BufReader::with_capacity(1 << 20, file.take(size));
            match tokio::io::copy_buf(&mut content, &mut self.input).await {
                Ok(sent) if sent < size => {
                    Err("the local file became shorter during the upload; try again".to_owned())
                }
                Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                    Err(unreadable(error))
                }
                // A server that stops reading says why, for example that its disk is full.
                _ => self.answer().await,
            }
        };
        let sent = within(SLOW, sending).await;
        sent.map(drop)
            .map_err(|error| format!("cannot copy {name}: {error}"))
    }

    /// Ends the connection, and waits until the server has removed its temporary files.
    pub async fn close(mut self) {
        drop(self.input);
        // After this time, dropping the child ends it.
        let _ = timeout(Duration::from_secs(20), self.child.wait()).await;
    }

    async fn request(&mut self, words: &[&str]) -> Result<(), String> {
        let request = format!("{}\0{}\0", words.len(), words.join("\0"));
        let sent = self.input.write_all(request.as_bytes()).await;
        sent.map_err(|_| LOST.to_owned())
    }

    async fn answer(&mut self) -> Result<String, String> {
        let line = self.line().await?;
        let (code, size) = line.split_once(' ').unwrap_or_default();
        let size = size.parse().ok().filter(|it| *it <= MAX_ANSWER as usize);
        let mut output = vec![0; size.ok_or("the server sent an unusable answer")?];
        let read = self.output.read_exact(&mut output).await;
        read.map_err(|_| LOST)?;
        let output = String::from_utf8_lossy(&output).into_owned();
        match (code, output.is_empty()) {
            ("0", _) => Ok(output),
            (_, true) => Err(format!("a command has exited with {code}")),
            (_, false) => Err(output),
        }
    }

    async fn line(&mut self) -> Result<String, String> {
        let mut line = Vec::new();
        let mut output = (&mut self.output).take(MAX_ANSWER);
        match output.read_until(b'\n', &mut line).await {
            Ok(1..) => Ok(String::from_utf8_lossy(&line).trim_end().to_owned()),
            _ => Err(LOST.to_owned()),
        }
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let late = |_| format!("no answer within {}", humantime::format_duration(limit));
    timeout(limit, work).await.map_err(late)?
}
