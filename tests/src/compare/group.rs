//! The processes of one cluster, with their directory.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, bail};
use tempfile::TempDir;

use super::until;

/// Dropping it kills the processes and deletes their state.
pub(super) struct Group {
    children: Vec<Child>,
    dir: TempDir,
}

impl Group {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self {
            children: Vec::new(),
            dir: TempDir::new()?,
        })
    }

    /// Returns the path of a file in the working directory of the processes.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a program. Spaces separate its `arguments`.
    pub(super) fn start(&mut self, program: PathBuf, arguments: &str) -> anyhow::Result<()> {
        let log = File::create(self.path(&format!("{}.log", self.children.len())))?;
        let child = Command::new(std::path::absolute(&program)?)
            .args(arguments.split_whitespace())
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let child = child.with_context(|| format!("starting {}", program.display()))?;
        self.children.push(child);
        Ok(())
    }

    /// Like [`until`], but fails at once if a process has ended.
    pub(super) async fn until<T>(
        &mut self,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        until(async || match self.check() {
            Ok(()) => attempt().await.map(Ok),
            Err(ended) => Ok(Err(ended)),
        })
        .await?
    }

    fn check(&mut self) -> anyhow::Result<()> {
        for number in 0..self.children.len() {
            if let Some(status) = self.children[number].try_wait()? {
                let log = fs::read_to_string(self.path(&format!("{number}.log")))?;
                bail!("a server has ended ({status}):\n{log}");
            }
        }
        Ok(())
    }

    /// Returns the IDs of the processes, in the order of their start.
    pub(super) fn processes(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    pub(super) fn kill(&mut self, number: usize) {
        // An error means that the process has ended already.
        let _ = self.children[number].kill();
        let _ = self.children[number].wait();
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        (0..self.children.len()).for_each(|number| self.kill(number));
    }
}
