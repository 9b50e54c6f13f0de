//! `swarmctl docker`: the Docker API for a user with a key.

use std::{
    convert::Infallible,
    ffi::OsString,
    os::unix::{fs::PermissionsExt as _, process::ExitStatusExt as _},
    path::PathBuf,
};

use clap::Args;
use skep_client::keys::{self, Credential, Purpose};
use tokio::{
    io::{AsyncWriteExt as _, copy_bidirectional},
    net::{UnixListener, UnixStream},
    process::Command,
    signal::unix::{SignalKind, signal},
};

use super::Session;
use crate::{Error, host::KEY_VARIABLE};

/// The number of connections at a time. A manager allows no more.
const MAX_CONNECTIONS: usize = 64;

/// Run the docker command line with your key
#[derive(Debug, Args)]
pub(crate) struct Docker {
    /// Run nothing, and serve the Docker API at this socket until Ctrl-C
    #[arg(long, value_name = "PATH", conflicts_with = "words")]
    listen: Option<PathBuf>,
    /// The arguments of docker
    #[arg(
        value_name = "ARGUMENT",
        required_unless_present = "listen",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    words: Vec<OsString>,
}

impl Docker {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let key = session.key()?.ok_or_else(|| {
            Error::Usage("this command needs a key from `swarmctl login`; without one, point DOCKER_HOST to a manager".to_owned())
        })?;
        // A refusal of the key is clearer here than from docker.
        session.connect().await?;
        let directory = tempfile::Builder::new()
            .permissions(std::fs::Permissions::from_mode(0o700))
            .tempdir()?;
        let path = self
            .listen
            .clone()
            .unwrap_or_else(|| directory.path().join("docker.sock"));
        // No other user may connect before the mode is set.
        let mask = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o177));
        let listener = UnixListener::bind(&path);
        rustix::process::umask(mask);
        let listener = listener.map_err(|error| {
            Error::Usage(format!("cannot listen at {}: {error}", path.display()))
        })?;
        let [mut interrupt, mut terminate] = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ];
        let host = format!("unix://{}", path.display());
        let work = async {
            if self.listen.is_none() {
                return docker(&self.words, &host).await;
            }
            writeln!(session.io.out, "DOCKER_HOST={host}")?;
            session.io.out.flush()?;
            interrupt.recv().await;
            Ok(())
        };
        let result = tokio::select! {
            never = serve(listener, key.read()?) => match never {},
            _ = terminate.recv() => Err(Error::Interrupted),
            result = work => result,
        };
        let _ = std::fs::remove_file(&path);
        result
    }
}

async fn docker(words: &[OsString], host: &str) -> Result<(), Error> {
    let mut command = Command::new("docker");
    command
        .args(words)
        .env("DOCKER_HOST", host)
        .kill_on_drop(true);
    for name in [
        KEY_VARIABLE,
        "DOCKER_CONTEXT",
        "DOCKER_TLS",
        "DOCKER_TLS_VERIFY",
        "DOCKER_CERT_PATH",
    ] {
        command.env_remove(name);
    }
    let status = command.status().await.map_err(|error| {
        Error::Usage(format!(
            "cannot run docker: {error}; install its command line"
        ))
    })?;
    match status.code().or(status.signal().map(|signal| 128 + signal)) {
        Some(0) => Ok(()),
        code => Err(Error::Command(
            code.and_then(|code| code.try_into().ok())
                .unwrap_or(u8::MAX),
        )),
    }
}

async fn serve(listener: UnixListener, credential: Credential) -> Infallible {
    skep_listener::serve("docker API", listener, MAX_CONNECTIONS, move |client, _| {
        carry(client, credential.clone())
    })
    .await
}

async fn carry(mut client: UnixStream, credential: Credential) -> std::io::Result<()> {
    match Box::pin(keys::dial(&credential, Purpose::Docker)).await {
        Ok(mut manager) => copy_bidirectional(&mut client, &mut manager.stream)
            .await
            .map(drop),
        Err(error) => {
            let body = serde_json::json!({ "message": error.to_string() }).to_string();
            let head = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close";
            // A client ignores an answer that comes before its request.
            client.readable().await?;
            client
                .write_all(
                    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
                )
                .await?;
            tokio::io::copy(&mut client, &mut tokio::io::sink())
                .await
                .map(drop)
        }
    }
}
