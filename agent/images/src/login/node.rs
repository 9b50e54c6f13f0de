//! The node's own logins: a `config.json` of Docker, and the credential helpers that it names.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use skep_model::login::{self, Helper, Source};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
};

use crate::{Credentials, Error, error::invalid, store::run};

const HELPER_TIMEOUT: Duration = Duration::from_secs(15);
/// The most bytes that are read from a helper.
const MAX_OUTPUT: u64 = 1 << 20;

/// The file is read for each pull, so that a new login needs no restart.
#[derive(Debug)]
pub(crate) struct NodeLogins(pub(crate) PathBuf);

impl NodeLogins {
    /// Checks that the file can be read. Blocks.
    pub(crate) fn check(&self) -> Result<(), Error> {
        read(&self.0).map(drop)
    }

    /// Returns the login for a registry, which is anonymous if there is none.
    pub(crate) async fn find(&self, registry: &str) -> Result<Credentials, Error> {
        let path = self.0.clone();
        let config = run(move || read(&path)).await?;
        // A task chooses the registry. Some helpers return the same token for any name, and a stranger would get it.
        if !login::is_named(&config, registry) {
            return Ok(Credentials::Anonymous);
        }
        let login = match login::find(&config, registry) {
            Ok(Source::Stored(login)) => login,
            // Most helpers ask a server, so another attempt can succeed.
            Ok(Source::Helper(helper)) => ask(&helper, HELPER_TIMEOUT)
                .await
                .map_err(Error::Registry)?,
            Err(problem) => return Err(invalid!("{}: {problem}", self.0.display())),
        };
        Ok(Credentials::from_json(
            login.unwrap_or_default().to_string().as_bytes(),
        ))
    }
}

fn read(path: &Path) -> Result<Value, Error> {
    let config = fs::read_to_string(path).and_then(|text| {
        let text = text.trim_start_matches('\u{feff}');
        Some(serde_json::from_str(text)?)
            .filter(Value::is_object)
            .ok_or(io::ErrorKind::InvalidData.into())
    });
    config.map_err(|error| {
        let path = path.display();
        invalid!("cannot read the logins for registries in {path}: {error}; it must be a config.json of Docker")
    })
}

/// A helper that is killed with all its children if it is dropped before it has ended.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(group) = self
            .0
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?))
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

async fn ask(helper: &Helper, limit: Duration) -> Result<Option<Value>, String> {
    let program = &helper.program;
    let asked = async {
        // The helper's standard error goes to the node's log.
        let mut command = Command::new(program);
        command
            .arg("get")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut running = Running(command.process_group(0).spawn()?);
        if let Some(mut input) = running.0.stdin.take() {
            // If the helper does not read its input, its exit code will show the error.
            let _ = input.write_all(helper.server.as_bytes()).await;
        }
        let mut output = Vec::new();
        if let Some(pipe) = running.0.stdout.take() {
            pipe.take(MAX_OUTPUT).read_to_end(&mut output).await?;
        }
        io::Result::Ok((running.0.wait().await?, output))
    };
    match tokio::time::timeout(limit, asked).await {
        Ok(Ok((status, output))) => helper.read(status.success(), &output),
        Ok(Err(error)) => Err(format!(
            "cannot run {program}: {error}; install it in the daemon's PATH"
        )),
        Err(_) => Err(format!("{program} has not answered in {limit:?}")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn helper(directory: &Path, script: &str) -> Helper {
        let path = directory.join("helper");
        fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        Helper {
            program: path.display().to_string(),
            server: "a.test".to_owned(),
        }
    }

    #[tokio::test]
    async fn a_helper_is_limited_in_time_and_output_and_leaves_no_process() {
        let directory = tempfile::tempdir().unwrap();
        let endless = helper(directory.path(), "exec yes");
        assert!(
            ask(&endless, HELPER_TIMEOUT)
                .await
                .unwrap_err()
                .contains("has failed")
        );
        // The child holds a pipe open for as long as it lives.
        let pipe = directory.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        let silent = helper(
            directory.path(),
            &format!("sleep 600 > {} & wait", pipe.display()),
        );
        let mut asked = Box::pin(ask(&silent, Duration::from_secs(600)));
        let mut reader = tokio::select! {
            result = &mut asked => panic!("{result:?}"),
            reader = tokio::fs::File::open(&pipe) => reader.unwrap(),
        };
        drop(asked);
        assert_eq!(reader.read(&mut [0]).await.unwrap(), 0);
        let error = ask(&silent, Duration::from_millis(10)).await.unwrap_err();
        assert!(error.contains("has not answered in 10ms"), "{error}");
    }
}
