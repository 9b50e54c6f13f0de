//! Runs the commands with which a service dumps and restores its data.

use std::{io::Write, time::Duration};

use skep_access::Stream;
use skep_archives::digest::Hasher;
use skep_client::Client;
use skep_model::labels::{DUMP, DUMP_RESTORE};
use skep_proto::{
    skep::{ExecRequest, access_request::Purpose},
    v1::{Service, Task},
};
use tokio::time::timeout;
use tonic::Status;

use super::inside;
use crate::{
    Error,
    export::{Item, Reader, Writer},
};

/// Runs its argument so that the failure of any command fails it. Without `pipefail`, `dump | gzip` would always succeed.
const STRICT_SHELL: &str = r#"for shell in sh bash; do
    if "$shell" -o pipefail -c : 2>/dev/null; then exec "$shell" -e -o pipefail -c "$1"; fi
done
case $1 in *'|'*) echo 'this shell would hide a failure in a pipeline; leave out the |' >&2; exit 2;; esac
exec sh -ec "$1""#;

/// The number of bytes from the end of the standard error that an error quotes.
const MAX_QUOTED: usize = 250;

fn failed(text: String) -> Error {
    Status::aborted(text).into()
}

async fn start(client: &Client, task: &Task, command: Option<String>) -> Result<Stream, Error> {
    let command = command.ok_or_else(|| {
        failed(format!(
            "the service lacks the label {DUMP} or {DUMP_RESTORE}"
        ))
    })?;
    let request = ExecRequest {
        command: ["sh", "-c", STRICT_SHELL, "sh", &command]
            .map(str::to_owned)
            .into(),
        ..ExecRequest::default()
    };
    Ok(Stream::enter(client.channel(), &task.id, Purpose::Exec(request)).await?)
}

/// Passes the standard output of a command to `consume`, and checks its exit code.
async fn follow(
    receiver: &mut skep_access::Receiver,
    role: &str,
    mut consume: impl FnMut(&[u8]) -> std::io::Result<()>,
) -> Result<(), Error> {
    let mut errors = Vec::new();
    loop {
        let content = receiver.next().await?;
        match content.result {
            Some(result) if result.exit_code == 0 && result.error.is_empty() => return Ok(()),
            Some(result) => {
                let text = format!("{} {}", String::from_utf8_lossy(&errors), result.error);
                let text = match Vec::from_iter(text.split_whitespace()).join(" ") {
                    text if text.is_empty() => "it has printed no error".to_owned(),
                    text => text,
                };
                return Err(failed(format!(
                    "the {role} command has failed with the exit code {}: {text}",
                    result.exit_code
                )));
            }
            None if content.is_error => {
                errors.extend_from_slice(&content.data);
                errors.drain(..errors.len().saturating_sub(MAX_QUOTED));
            }
            None => consume(&content.data)?,
        }
    }
}

/// Writes the dump of a service, and returns its size. Only a complete dump is followed by its checksum.
pub(super) async fn write(
    client: &Client,
    service: &Service,
    limit: Duration,
    writer: &mut Writer<impl Write>,
) -> Result<u64, Error> {
    let annotations = service.spec().annotations();
    let (task, _) = inside::find(client, &annotations.name).await?;
    let mut stream = start(client, &task, DUMP.get(&annotations.labels)).await?;
    // An error means that the command has ended.
    let _ = stream.sender.end().await;
    writer.begin(Item::Dump(annotations.name.clone()))?;
    let (mut hasher, mut size, mut is_empty) = (Hasher::default(), 0, true);
    let dump = follow(&mut stream.receiver, "dump", |bytes| {
        hasher.update(bytes);
        size += bytes.len() as u64;
        is_empty &= bytes.trim_ascii().is_empty();
        writer.write(bytes)
    });
    timeout(limit, dump).await.map_err(|_| {
        let limit = humantime::format_duration(limit);
        failed(format!(
            "the dump has not ended within {limit}; raise --dump-timeout"
        ))
    })??;
    if is_empty {
        return Err(failed(
            "the dump command has written nothing; it must write the dump to its standard output"
                .to_owned(),
        ));
    }
    writer.begin(Item::Checksum(annotations.name.clone()))?;
    writer.write(hasher.finish().to_string().as_bytes())?;
    Ok(size)
}

/// Gives the present item to the restore command of a service, in a task whose data counts only after a success.
pub(super) async fn load(
    client: &Client,
    service: &Service,
    task: &Task,
    reader: &mut Reader,
) -> Result<(), Error> {
    let command = DUMP_RESTORE.get(&service.spec().annotations().labels);
    let Stream {
        sender,
        mut receiver,
        ..
    } = start(client, task, command).await?;
    let feed = async {
        let (mut hasher, mut is_read) = (Hasher::default(), true);
        while let Some(part) = reader.part().await? {
            hasher.update(&part);
            is_read = is_read && sender.data(part.into(), false).await.is_ok();
        }
        if reader.checksum().await? != hasher.finish().to_string().as_bytes() {
            return Err(failed(
                "the dump in this archive is incomplete or damaged; use another archive".to_owned(),
            ));
        }
        let _ = sender.end().await;
        Ok(is_read)
    };
    let (is_read, ()) = tokio::try_join!(feed, follow(&mut receiver, "restore", |_| Ok(())))?;
    match is_read {
        true => Ok(()),
        false => Err(failed(
            "the restore command has ended before the dump; it must read its standard input"
                .to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_anywhere_in_a_command_fails_it() {
        for (command, succeeds) in [
            ("echo 'a \"b\"' | cat", true),
            ("false | cat", false),
            ("false; echo rows", false),
        ] {
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-c", STRICT_SHELL, "sh", command]).output();
            assert_eq!(output.unwrap().status.success(), succeeds, "{command}");
        }
    }
}
