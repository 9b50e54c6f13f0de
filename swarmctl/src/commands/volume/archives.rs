//! `swarmctl volume export` and `import`.

use std::{
    fs::File,
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use clap::{Args, builder::NonEmptyStringValueParser};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_model::volume::CLUSTER_EXPORT;
use skep_proto::skep::{
    ExportFrozenVolumesRequest, ExportLocalVolumeRequest, ImportLocalVolumeRequest,
    exports_client::ExportsClient,
};
use skep_proto_internal::inventory::InventoryDepth;
use tokio::sync::{mpsc, oneshot};

use super::local::{Consent, account, describe, node_id, unchanged_siblings};
use crate::{Error, chunks, commands::Session, export, spec::values, whole_file::WholeFile};

/// Writes the content of a volume as a tar archive. By default, its tasks are stopped meanwhile.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// The node, if several have a copy
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Let the tasks run. The archive of a running database is usually not consistent
    #[arg(long)]
    live: bool,
    /// Only freeze the tasks briefly. The archive is crash-consistent. The node needs free space for a copy
    #[arg(long, conflicts_with = "live")]
    frozen: bool,
    /// Longest time for which the tasks are frozen [default: their label skep.volumes.pause, or 1s]
    #[arg(long, value_name = "TIME", requires = "frozen", value_parser = values::duration)]
    pause: Option<Duration>,
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    name: String,
    /// The archive, or - for the standard output
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
}

impl Export {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut file = match self.file == Path::new("-") {
            true if session.io.out_is_terminal => {
                return Err(Error::Usage(
                    "cannot write the archive to a terminal; name a file for the archive, \
                     or redirect the output"
                        .to_owned(),
                ));
            }
            true => None,
            false => Some(WholeFile::create(&self.file)?),
        };
        let client = session.connect().await?;
        let (name, node_id) = (self.name, node_id(&client, self.node.as_deref()).await?);
        let mut chunks = if self.frozen {
            let pause = self.pause.and_then(|pause| pause.try_into().ok());
            let request = ExportFrozenVolumesRequest {
                name,
                node_id,
                together: false,
                pause,
            };
            let answers = ExportsClient::new(client.channel())
                .export_frozen_volumes(request)
                .await?;
            answers
                .into_inner()
                .map_ok(|answer| answer.chunk.unwrap_or_default())
                .boxed()
        } else {
            let request = ExportLocalVolumeRequest {
                name,
                node_id,
                live: self.live,
            };
            client
                .local_volumes()
                .export_local_volume(request)
                .await?
                .into_inner()
                .boxed()
        };
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        while let Some(chunk) = tokio::select! {
            biased;
            _ = &mut interrupted, if file.as_ref().is_some_and(WholeFile::is_partial) => return Err(Error::Interrupted),
            chunk = chunks.try_next() => chunk?,
        } {
            match &mut file {
                Some(file) => file.write_all(&chunk.data)?,
                None => session.io.out.write_all(&chunk.data)?,
            }
        }
        Ok(file.map_or_else(|| session.io.out.flush(), WholeFile::finish)?)
    }
}

/// Replaces the content of a volume with a tar archive, or creates a volume from it.
///
/// From an archive of `cluster export`, it takes only this volume.
/// Nothing changes until the whole archive is unpacked. Then the tasks stop, and start with the new content.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The node that gets the content. By default, the one that has the volume
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// The volume to take from an archive of `cluster export` [default: the one with the same name]
    #[arg(long, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    #[command(flatten)]
    consent: Consent,
    /// Name of the volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The archive, or - for the standard input
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
}

impl Import {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let is_piped = self.file == Path::new("-");
        let unreadable =
            |error: io::Error| Error::Input(format!("{}: {error}", self.file.display()));
        let archive: Box<dyn Read + Send> = match is_piped {
            true => session.io.input.take().map(Box::new).ok_or_else(|| {
                Error::Usage(
                    "there is no data on standard input; name an archive, or redirect \
                         the input"
                        .to_owned(),
                )
            })?,
            false => Box::new(File::open(&self.file).map_err(unreadable)?),
        };
        let client = session.connect().await?;
        let node_id = node_id(&client, self.node.as_deref()).await?;
        let account = account(&client, &self.name, InventoryDepth::Measure).await?;
        self.consent.check_known(&account, &node_id)?;
        if let Some(primary) = account.primary(&self.name) {
            let target = if node_id.is_empty() {
                &primary.node_id
            } else {
                &node_id
            };
            session.print_warnings(&unchanged_siblings(&account, &[&self.name], target))?;
        }
        let replaced = account
            .copies(&self.name)
            .filter(|it| it.main || it.node_id == node_id);
        let replaced = replaced
            .map(|it| describe(&account, it))
            .collect::<Vec<String>>()
            .join(" and ");
        match replaced.is_empty() || self.consent.yes {
            true => {}
            false if is_piped => {
                return Err(Error::Usage(format!(
                    "the archive would replace {replaced}; add --yes"
                )));
            }
            false => session
                .io
                .confirm(&format!("The archive replaces {replaced}. Continue?"))?,
        }
        let first = ImportLocalVolumeRequest {
            name: self.name.clone(),
            node_id,
            ..Default::default()
        };
        let ((sender, mut unread), (failure, failed)) = (mpsc::channel(2), oneshot::channel());
        let (name, from) = (self.name.clone(), self.from.clone());
        // Unlike a blocking task, a thread that waits for input does not delay the end of the program.
        std::thread::spawn(move || {
            let request = |data: Vec<u8>| ImportLocalVolumeRequest {
                data: data.into(),
                ..Default::default()
            };
            let send = |part: &mut dyn Read| chunks::feed(part, &sender, request);
            if let Err(error) = read_volume(archive, &name, from.as_deref(), send) {
                let _ = failure.send(error);
            }
        });
        let requests = stream::iter([first]).chain(stream::poll_fn(move |cx| unread.poll_recv(cx)));
        let mut volumes = client.local_volumes();
        tokio::select! {
            biased;
            Ok(error) = failed => return Err(unreadable(error)),
            imported = volumes.import_local_volume(requests) => imported?,
        };
        Ok(writeln!(session.io.out, "{}", self.name)?)
    }
}

/// Passes the archive of a volume to `send`. That is the whole input, or some parts of a cluster's export. Blocks.
fn read_volume(
    mut input: impl Read,
    name: &str,
    from: Option<&str>,
    mut send: impl FnMut(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut start = Vec::new();
    input
        .by_ref()
        .take(CLUSTER_EXPORT.len() as u64)
        .read_to_end(&mut start)?;
    let mut input = start.chain(input);
    match from {
        _ if start == CLUSTER_EXPORT.as_bytes() => {
            export::extract_volume(input, from.unwrap_or(name), send)
        }
        Some(_) => Err(io::Error::other(
            "--from needs an archive of `swarmctl cluster export`",
        )),
        None => send(&mut input),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::{Head, Item, VERSION, Writer};

    fn read(input: &[u8], from: Option<&str>) -> io::Result<String> {
        let mut sent = String::new();
        read_volume(input, "wal", from, |part| {
            part.read_to_string(&mut sent).map(drop)
        })
        .map(|()| sent)
    }

    #[test]
    fn only_one_volume_is_taken_from_the_export_of_a_cluster() {
        let (mut archive, head) = (
            Vec::new(),
            Head {
                version: VERSION,
                cluster_id: "id".into(),
                key: "secret".into(),
                ..Head::default()
            },
        );
        let mut writer = Writer::new(&mut archive, &head).unwrap();
        for name in ["data", "wal"] {
            writer.begin(Item::Volume(name.into())).unwrap();
            writer.write(name.as_bytes()).unwrap();
        }
        writer.finish().unwrap();
        assert_eq!(read(&archive, None).unwrap(), "wal");
        assert_eq!(read(&archive, Some("data")).unwrap(), "data");
        assert!(
            read(&archive, Some("other"))
                .unwrap_err()
                .to_string()
                .contains("data, wal")
        );
        assert_eq!(read(b"plain", None).unwrap(), "plain");
        assert!(read(b"plain", Some("data")).is_err());
    }
}
