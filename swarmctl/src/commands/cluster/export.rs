//! `swarmctl cluster export`.

mod plan;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use clap::{ArgGroup, Args};
use futures_util::{StreamExt as _, TryStreamExt as _};
use skep_client::{Client, Objects, inventory, lookup, resources};
use skep_model::{
    backup::Coverage,
    drill, units,
    volume::{
        account::{Fault, Newest},
        directory::is_directory,
        role::Role,
        standby::BACKUPS,
    },
};
use skep_proto::{
    Timestamp,
    skep::{
        BackupRecord, ClusterImage, CreateBackupRequest, ExportFrozenVolumesRequest, VolumeRecord,
        backups_client::BackupsClient, exports_client::ExportsClient,
    },
    v1::Node,
};
use skep_proto_internal::inventory::{
    BackupDetails, ExportVolumesRequest, ExportVolumesResponse, InventoryDepth,
};
use tonic::Code;

use self::plan::{Part, Source};
use super::setup::successors;
use crate::{
    Error,
    commands::{Session, dumps, volume::local::account},
    export::{Head, Item, VERSION, VOLUMES_ONLY, Writer},
    output::moment,
    spec::values,
    whole_file::WholeFile,
};

/// The longest time between two exports.
const MAX_EVERY: Duration = Duration::from_secs(366 * 24 * 3600);

/// Writes the state of the cluster, its pushed images, its volumes and dumps as one archive. Tasks are only frozen briefly.
///
/// The archive has all secrets, and is not encrypted. `cluster setup --restore` restores the cluster on new servers.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub(crate) struct Export {
    /// Time until the next export. `doctor` warns after 1.5 times this interval [default: no warning]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    every: Option<Duration>,
    /// Longest time for which the tasks of a volume are frozen [default: their label skep.volumes.pause, or 1s]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pause: Option<Duration>,
    /// Longest time for the command in the label skep.backup.dump of one service
    #[arg(long, value_name = "TIME", default_value = "6h", value_parser = values::duration)]
    dump_timeout: Duration,
    /// Export nothing, and forget the times of all backups, so that `doctor` expects none
    #[arg(long, group = "target")]
    forget: bool,
    /// The archive
    #[arg(value_name = "FILE", group = "target")]
    file: Option<PathBuf>,
    /// A command that stores the archive from its standard input. It is killed if the export is interrupted
    #[arg(value_name = "COMMAND", last = true, group = "target")]
    command: Vec<OsString>,
}

/// The result for one volume or host directory.
#[derive(Clone, Debug)]
enum Outcome {
    /// The archive has its data. Has the time of the recovery point, if the data came from a standby.
    Stored(Option<Timestamp>),
    /// Has the reason.
    Failed(String),
}

/// The results of an export whose archive was stored.
#[derive(Default)]
struct Results {
    volumes: BTreeMap<String, Outcome>,
    details: BackupDetails,
}

impl Export {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        if self.file.as_deref() == Some(Path::new("-")) {
            return Err(Error::Usage(
                "cannot export to standard output, because a pipe would not tell whether \
                 the archive was stored; give a file name, or put the command that stores \
                 it after --"
                    .to_owned(),
            ));
        }
        let (client, began) = (session.connect().await?, SystemTime::now());
        let mut failures = Vec::new();
        let results = match Box::pin(self.store(session, &client, &mut failures)).await {
            Ok(results) => results,
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            Err(error) => {
                // If the cluster does not answer either, the first error says more.
                let _ = note_failure(&client, &error, began).await;
                return Err(error);
            }
        };
        let due = self.every.map(|every| began + every.min(MAX_EVERY) * 3 / 2);
        resources::change(&client, BACKUPS, None, |record| {
            note(record, &results.volumes, began, due)
        })
        .await?;
        if self.forget {
            return Ok(resources::remove::<BackupDetails>(&client, BACKUPS).await?);
        }
        resources::change(&client, BACKUPS, None, |details| *details = results.details).await?;
        match failures.is_empty() {
            true => Ok(()),
            false => Err(Error::Run(format!(
                "the archive is stored, but it lacks:\n  {}",
                failures.join("\n  ")
            ))),
        }
    }

    /// Gives the archive to its file or program.
    async fn store(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        failures: &mut Vec<String>,
    ) -> Result<Results, Error> {
        Ok(match (&self.file, &self.command[..]) {
            (Some(path), _) => {
                let mut file = WholeFile::create(path)?;
                let results = tokio::select! {
                    results = Box::pin(self.write(session, client, &mut file, failures)) => results?,
                    _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted),
                };
                // The earlier archive may have the only backup of what this one lacks.
                if !failures.is_empty()
                    && let Some(aside) = file.mark_incomplete(path)
                {
                    session.print_warnings(&[format!(
                        "{} stays as it was; the new archive is {}",
                        path.display(),
                        aside.display()
                    )])?;
                }
                file.finish().map(|()| results)?
            }
            (None, [program, arguments @ ..]) => {
                let unusable = |why: String| {
                    Error::Run(format!(
                        "{}: {why}; nothing counts as backed up",
                        program.display()
                    ))
                };
                let spawned = Command::new(program)
                    .args(arguments)
                    .stdin(Stdio::piped())
                    .spawn();
                let mut child = spawned.map_err(|error| unusable(error.to_string()))?;
                let mut input = child
                    .stdin
                    .take()
                    .ok_or_else(|| unusable("it has no input".to_owned()))?;
                let results = Box::pin(self.write(session, client, &mut input, failures)).await;
                // A program that has closed its input knows the cause. Another one must not see an end.
                let has_left = matches!(results, Err(Error::Output(_)));
                if results.is_err() && !has_left {
                    let _ = child.kill();
                }
                drop(input);
                match (child.wait()?, results) {
                    (status, Ok(results)) if status.success() => results,
                    (_, Err(error)) if !has_left => return Err(error),
                    (status, _) => {
                        return Err(unusable(format!(
                            "it has not stored the whole archive ({status})"
                        )));
                    }
                }
            }
            (None, []) => Results::default(),
        })
    }

    /// Writes the archive. A part that cannot be read does not end it.
    async fn write(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        out: &mut (dyn Write + Send),
        failures: &mut Vec<String>,
    ) -> Result<Results, Error> {
        let cluster = lookup::cluster(client, "default").await?;
        if drill::original(&cluster).is_some() {
            return Err(Error::Usage(
                "this cluster is a drill, whose export could be mistaken for a backup of production; choose another context".to_owned(),
            ));
        }
        let Objects {
            nodes, services, ..
        } = Objects::read(client).await?;
        let coverage = Coverage::of(&services, &nodes);
        check_restored(client, &nodes, &coverage).await?;
        let account = account(client, "", InventoryDepth::Search).await?;
        let parts = plan::parts(&account, &services, &coverage);
        let gaps = coverage.gaps(&services, &account).into_iter();
        let mut warnings = Vec::from_iter(
            gaps.map(|gap| format!("the export leaves out {gap}; {}", gap.remedy())),
        );
        if let idle @ [_, ..] = &plan::idle_copies(&account)[..] {
            warnings.push(format!(
                "an export has no copies that `swarmctl volume ls` calls outdated or not tracked: {}",
                idle.join(", ")
            ));
        }
        session.print_warnings(&warnings)?;

        let mut backups = BackupsClient::new(client.channel());
        let mut state = backups
            .create_backup(CreateBackupRequest::default())
            .await?
            .into_inner();
        let key = state
            .message()
            .await?
            .ok_or_else(|| Error::answer("no key"))?
            .key;
        let mut writer = Writer::new(
            out,
            &Head {
                version: if plan::has_only_volumes(&parts) {
                    VOLUMES_ONLY
                } else {
                    VERSION
                },
                cluster_id: cluster.id,
                key,
                older: plan::standby_times(&parts),
            },
        )?;
        writer.begin(Item::State)?;
        while let Some(answer) = state.message().await? {
            writer.write(&answer.data)?;
        }
        let images = resources::list::<ClusterImage>(client).await?;
        let blobs = images.into_iter().flat_map(|(_, image)| image.blobs);
        for (digest, blob) in BTreeMap::from_iter(blobs.map(|blob| (blob.digest.clone(), blob))) {
            let export = async {
                let mut chunks = ExportsClient::new(client.channel())
                    .export_blob(blob)
                    .await?
                    .into_inner();
                writer.begin(Item::Blob(digest.clone()))?;
                while let Some(chunk) = chunks.message().await? {
                    writer.write(&chunk.data)?;
                }
                Ok(())
            };
            failures.extend(
                of_cluster(export.await)?
                    .map(|why| format!("the part {digest} of an image: {why}")),
            );
        }
        let mut results = Results::default();
        for part in &parts {
            if part
                .names
                .iter()
                .all(|name| results.volumes.contains_key(name))
            {
                continue;
            }
            let written = match part.source {
                Source::Dump(service) => {
                    let size = dumps::write(client, service, self.dump_timeout, &mut writer).await;
                    let name = &service.spec().annotations().name;
                    size.and_then(|size| {
                        let size = units::bytes(size.cast_signed());
                        session.print_line(&format!("the dump of {name} has {size}"))
                    })
                }
                _ => {
                    self.write_files(client, part, &mut writer, &mut results)
                        .await
                }
            };
            let outcome = match (of_cluster(written)?, &part.source) {
                (Some(why), _) => Outcome::Failed(why),
                (None, Source::Standby(standby)) => {
                    let time = standby.point.as_ref().and_then(|point| point.time);
                    session.print_warnings(&[format!(
                        "the export has {} from the standby on {}, as of {}, because the primary is lost or older",
                        part.names.join(", "),
                        account.node_name(&standby.node_id),
                        time.as_ref().and_then(moment).unwrap_or_default()
                    )])?;
                    Outcome::Stored(time)
                }
                (None, _) => Outcome::Stored(None),
            };
            (results.volumes).extend(
                part.names
                    .iter()
                    .map(|name| (name.clone(), outcome.clone())),
            );
        }
        for (name, outcome) in &mut results.volumes {
            if let (Outcome::Stored(None), Newest::Standby(_, Fault::Behind)) =
                (&outcome, account.newest(name))
            {
                *outcome = Outcome::Failed(
                    "only its standby has its newest writes; see `swarmctl doctor`".to_owned(),
                );
            }
        }
        for (name, outcome) in &results.volumes {
            if let Outcome::Failed(error) = outcome {
                failures.push(format!("the volume {name}: {error}"));
            }
        }
        writer.finish()?;
        Ok(results)
    }

    /// Writes the archives of some volumes and directories.
    async fn write_files(
        &self,
        client: &Client,
        part: &Part<'_>,
        writer: &mut Writer<impl Write>,
        results: &mut Results,
    ) -> Result<(), Error> {
        let pause = self.pause.and_then(|pause| pause.try_into().ok());
        let request = ExportVolumesRequest {
            names: part.names.clone(),
            pause,
            standby_id: match part.source {
                Source::Standby(standby) => standby.id.clone(),
                _ => String::new(),
            },
        };
        let is_plain =
            request.standby_id.is_empty() && !part.names.iter().any(|name| is_directory(name));
        let mut answers = match inventory::stub(client).export_volumes(request).await {
            // An older leader sends the whole group.
            Err(status)
                if is_plain
                    && matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
            {
                let request = ExportFrozenVolumesRequest {
                    name: part.names[0].clone(),
                    together: true,
                    pause,
                    ..Default::default()
                };
                let mut exports = ExportsClient::new(client.channel());
                let answers = exports.export_frozen_volumes(request).await?.into_inner();
                let convert = answers.map_ok(|answer| ExportVolumesResponse {
                    name: answer.name,
                    chunk: answer.chunk,
                    pause: None,
                });
                convert.boxed()
            }
            answers => answers?.into_inner().boxed(),
        };
        let mut names = Vec::new();
        while let Some(answer) = answers.try_next().await? {
            if !answer.name.is_empty() {
                // A second attempt would continue the parts of the first.
                let failed = Outcome::Failed("the export of its group has failed".to_owned());
                results.volumes.insert(answer.name.clone(), failed);
                writer.begin(Item::Volume(answer.name.clone()))?;
                names.push(answer.name);
            }
            (results.details.pauses)
                .extend(answer.pause.map(|pause| (part.names[0].clone(), pause)));
            writer.write(&answer.chunk.unwrap_or_default().data)?;
        }
        (results.volumes).extend(names.into_iter().map(|name| (name, Outcome::Stored(None))));
        Ok(())
    }
}

/// Fails while a restore has not brought all data back. The newest backup would then be one without it.
async fn check_restored(client: &Client, nodes: &[Node], coverage: &Coverage) -> Result<(), Error> {
    let records = resources::list::<VolumeRecord>(client).await?;
    let records = Vec::from_iter(records.into_iter().map(|(_, record)| record));
    let mut missing = successors::missing(&records, nodes)
        .into_iter()
        .map(|(record, _)| record);
    match missing.find(|record| !record.services.is_empty() && coverage.covers(&record.name)) {
        None => Ok(()),
        Some(VolumeRecord { name, .. }) => Err(Error::Run(format!(
            "the volume {name} is not restored yet; finish `swarmctl cluster setup --restore`, or give it up with `swarmctl volume use {name} --empty --node NODE`"
        ))),
    }
}

/// Returns the text of an error of the cluster. One of the output stays an error.
fn of_cluster(result: Result<(), Error>) -> Result<Option<String>, Error> {
    match result {
        Err(error @ Error::Client(_)) => Ok(Some(error.to_string())),
        result => result.map(|()| None),
    }
}

/// Records for all volumes with data that the archive was not stored. Nobody may read the output of a nightly export.
async fn note_failure(client: &Client, error: &Error, began: SystemTime) -> Result<(), Error> {
    let copies = resources::list::<VolumeRecord>(client)
        .await?
        .into_iter()
        .map(|(_, copy)| copy);
    let objects = Objects::read(client).await?;
    let coverage = Coverage::of(&objects.services, &objects.nodes);
    let copies =
        copies.filter(|copy| Role::of(copy) == Role::Primary && coverage.covers(&copy.name));
    let results =
        BTreeMap::from_iter(copies.map(|copy| (copy.name, Outcome::Failed(error.to_string()))));
    resources::change(client, BACKUPS, None, |record| {
        note(record, &results, began, None)
    })
    .await?;
    Ok(())
}

/// Records an export. One by hand leaves the warning of a regular one as it is.
fn note(
    record: &mut BackupRecord,
    results: &BTreeMap<String, Outcome>,
    began: SystemTime,
    due: Option<SystemTime>,
) {
    record.volumes.retain(|name, _| results.contains_key(name));
    for (name, outcome) in results {
        let backup = record.volumes.entry(name.clone()).or_default();
        match outcome {
            Outcome::Failed(error) => backup.error = error.chars().take(400).collect(),
            Outcome::Stored(time) => {
                backup.error.clear();
                backup.time = time.or(Some(began.into()));
                backup.due = due.map(Into::into).or(backup.due);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_volume_gets_a_new_time() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let results = |pairs: &[(&str, &str)]| {
            BTreeMap::from_iter(pairs.iter().map(|&(name, error)| match error {
                "" => (name.into(), Outcome::Stored(None)),
                error => (name.into(), Outcome::Failed(error.into())),
            }))
        };
        let mut record = BackupRecord::default();
        note(
            &mut record,
            &results(&[("db", ""), ("files", ""), ("removed", "")]),
            at(1),
            Some(at(5)),
        );
        note(
            &mut record,
            &results(&[("db", "its node is down"), ("files", "")]),
            at(2),
            None,
        );
        let found = record.volumes.iter().map(|(name, backup)| {
            (
                &**name,
                backup.time.unwrap().seconds,
                backup.due.unwrap().seconds,
                &*backup.error,
            )
        });
        assert_eq!(
            Vec::from_iter(found),
            [("db", 1, 5, "its node is down"), ("files", 2, 5, "")]
        );
    }
}
