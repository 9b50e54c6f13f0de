//! Controls the process of a manager: starts, kills and suspends it, and sends requests.

use std::{
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use super::child::{STARTED, STATE, TOKEN};

/// The timeout for an answer of a manager without failures.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A manager, whose process may be running or stopped.
pub struct Process {
    dir: PathBuf,
    listen: SocketAddr,
    via: Vec<(SocketAddr, SocketAddr)>,
    running: Option<Running>,
    /// The number of current faults that have suspended or killed the process.
    stops: usize,
    kills: usize,
}

struct Running {
    child: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Creates a manager that does not run yet. `via` contains the address of each other manager and that of its proxy.
    pub fn new(dir: PathBuf, listen: SocketAddr, via: Vec<(SocketAddr, SocketAddr)>) -> Self {
        Self {
            dir,
            listen,
            via,
            running: None,
            stops: 0,
            kills: 0,
        }
    }

    /// Returns the path of the control socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("s.sock")
    }

    /// Returns the path of the log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Starts the process. At the first start, it joins the manager in `join` with a token, or creates a cluster if
    /// `join` is `None`. The main thread must call this, because the process is killed when the calling thread ends.
    pub fn start(&mut self, join: Option<(SocketAddr, &str)>) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let log = File::options().append(true).create(true).open(self.log())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("manager");
        command.arg("--state-dir").arg(&self.dir);
        command.arg("--socket").arg(self.socket());
        command.arg("--listen").arg(self.listen.to_string());
        for (addr, proxy) in &self.via {
            command.arg("--via").arg(format!("{addr}={proxy}"));
        }
        if let Some((addr, token)) = join {
            command.arg("--join").arg(addr.to_string());
            command.env(TOKEN, token);
        }
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .kill_on_drop(true);
        let mut child = command.spawn().context("starting a manager")?;
        let requests = child.stdin.take().context("a manager without input")?;
        let answers = child.stdout.take().context("a manager without output")?;
        self.running = Some(Running {
            child,
            requests,
            answers: BufReader::new(answers).lines(),
        });
        Ok(())
    }

    /// Waits until the node has started.
    pub async fn started(&mut self) -> anyhow::Result<()> {
        let line = self.answer().await?;
        if line != STARTED {
            bail!("expected {STARTED:?} of a manager, got {line:?}");
        }
        Ok(())
    }

    /// Returns the index of the manager's store and a digest of its content.
    pub async fn state(&mut self) -> anyhow::Result<(u64, String)> {
        let running = self.running.as_mut().context("the manager does not run")?;
        let request = format!("{STATE}\n");
        running.requests.write_all(request.as_bytes()).await?;
        let mut line = self.answer().await?;
        // This line is still unread if `started` was not called.
        if line == STARTED {
            line = self.answer().await?;
        }
        let (index, digest) = line.split_once(' ').context("an answer without a digest")?;
        Ok((index.parse()?, digest.to_owned()))
    }

    async fn answer(&mut self) -> anyhow::Result<String> {
        let running = self.running.as_mut().context("the manager does not run")?;
        let line = timeout(TIMEOUT, running.answers.next_line()).await;
        line.context("it does not answer")??
            .context("the manager has exited")
    }

    /// Kills the process with SIGKILL and waits for its end. Returns whether it was running.
    pub async fn kill(&mut self) -> anyhow::Result<bool> {
        self.kills += 1;
        let Some(mut running) = self.running.take() else {
            return Ok(false);
        };
        running.child.kill().await?;
        Ok(true)
    }

    /// Reverts one [`Self::kill`]. Starts the process again once all kills are reverted.
    pub fn revive(&mut self) -> anyhow::Result<()> {
        self.kills -= 1;
        if self.kills > 0 {
            return Ok(());
        }
        self.start(None)?;
        if self.stops > 0 {
            self.signal(Signal::STOP)?;
        }
        Ok(())
    }

    /// Suspends the process with SIGSTOP. Returns whether it was running.
    pub fn stop(&mut self) -> anyhow::Result<bool> {
        self.stops += 1;
        if self.running.is_none() || self.stops > 1 {
            return Ok(false);
        }
        self.signal(Signal::STOP)?;
        Ok(true)
    }

    /// Reverts one [`Self::stop`]. Lets the process continue once all stops are reverted.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.stops -= 1;
        if self.stops > 0 || self.running.is_none() {
            return Ok(());
        }
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let running = self.running.as_ref().context("the manager does not run")?;
        let pid = running.child.id().and_then(|id| i32::try_from(id).ok());
        // If the process has ended, it still has its ID until it is reaped.
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            kill_process(pid, signal)?;
        }
        Ok(())
    }

    /// Returns the peak memory of the process in bytes.
    pub fn peak_memory(&self) -> anyhow::Result<u64> {
        let running = self.running.as_ref().context("the manager does not run")?;
        let pid = running.child.id().context("the manager has exited")?;
        crate::usage::peak_memory(pid)
    }

    /// Counts the lines in the log that contain `text`.
    pub fn count(&self, text: &str) -> anyhow::Result<usize> {
        let log = std::fs::read_to_string(self.log())?;
        Ok(log.lines().filter(|line| line.contains(text)).count())
    }

    /// Returns the reason if the process has ended unexpectedly.
    pub fn ended(&mut self) -> anyhow::Result<Option<String>> {
        let Some(running) = &mut self.running else {
            return Ok(None);
        };
        let Some(status) = running.child.try_wait()? else {
            return Ok(None);
        };
        self.running = None;
        let reason = last_line(&self.log()).unwrap_or_default();
        Ok(Some(format!(
            "{} ended ({status}): {reason}",
            self.dir.display()
        )))
    }
}

/// Returns the last line of a log.
fn last_line(path: &Path) -> Option<String> {
    const TAIL: u64 = 4096;
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL)))
        .ok()?;
    let mut tail = Vec::new();
    file.take(TAIL).read_to_end(&mut tail).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    tail.lines().last().map(str::to_owned)
}
