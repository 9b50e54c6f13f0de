//! `swarmctl cluster export`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use clap::{ArgGroup, Args};
use skep_client::{Client, lookup, resources};
use skep_model::{
    reason::CopyState,
    volume::{
        account::{Account, Fault, Newest},
        directory::is_directory,
        role::Role,
        standby::BACKUPS,
    },
};
use skep_proto::{
    skep::{
        BackupRecord, ClusterImage, CreateBackupRequest, ExportFrozenVolumesRequest, VolumeRecord,
        backups_client::BackupsClient, exports_client::ExportsClient,
    },
    v1::ListNodesRequest,
};
use skep_proto_internal::inventory::InventoryDepth;

use super::setup::successors;
use crate::{
    Error,
    commands::{Session, volume::local::account},
    export::{Head, Item, VERSION, Writer},
    spec::values,
    whole_file::WholeFile,
};

/// The longest time between two exports.
const MAX_EVERY: Duration = Duration::from_secs(366 * 24 * 3600);

/// Writes the state of the cluster, its pushed images and all volumes as one archive. Tasks are only frozen briefly.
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

/// The error for each volume that was tried. It is empty after a success.
type Results = BTreeMap<String, String>;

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
            note(record, &results, began, due)
        })
        .await?;
        let failed = results.iter().filter(|(_, error)| !error.is_empty());
        failures.extend(failed.map(|(name, error)| format!("the volume {name}: {error}")));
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
            (None, []) => Results::new(),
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
        check_restored(client).await?;
        let cluster_id = lookup::cluster(client, "default").await?.id;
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
                version: VERSION,
                cluster_id,
                key,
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
        let mut results = Results::new();
        let account = account(client, "", InventoryDepth::Search).await?;
        for name in wanted(session, &account)? {
            if !results.contains_key(&name) {
                let failure = of_cluster(
                    self.write_volumes(client, &name, &mut writer, &mut results)
                        .await,
                )?;
                results.extend(failure.map(|why| (name, why)));
            }
        }
        for (name, error) in results.iter_mut().filter(|(_, error)| error.is_empty()) {
            if matches!(account.newest(name), Newest::Standby(_, Fault::Behind)) {
                *error = "only its standby has its newest writes; see `swarmctl doctor`".to_owned();
            }
        }
        writer.finish()?;
        Ok(results)
    }

    /// Writes a volume with those that move with it.
    async fn write_volumes(
        &self,
        client: &Client,
        name: &str,
        writer: &mut Writer<impl Write>,
        results: &mut Results,
    ) -> Result<(), Error> {
        let request = ExportFrozenVolumesRequest {
            name: name.to_owned(),
            together: true,
            pause: self.pause.and_then(|pause| pause.try_into().ok()),
            ..Default::default()
        };
        let mut answers = ExportsClient::new(client.channel())
            .export_frozen_volumes(request)
            .await?
            .into_inner();
        let mut names = Vec::new();
        while let Some(answer) = answers.message().await? {
            if !answer.name.is_empty() {
                // A second attempt would continue the parts of the first.
                results.insert(
                    answer.name.clone(),
                    "the export of its group has failed".to_owned(),
                );
                writer.begin(Item::Volume(answer.name.clone()))?;
                names.push(answer.name);
            }
            writer.write(&answer.chunk.unwrap_or_default().data)?;
        }
        results.extend(names.into_iter().map(|name| (name, String::new())));
        Ok(())
    }
}

/// Fails while a restore has not brought all volumes back. The newest backup would then be one without them.
async fn check_restored(client: &Client) -> Result<(), Error> {
    let records = resources::list::<VolumeRecord>(client).await?;
    let records = Vec::from_iter(records.into_iter().map(|(_, record)| record));
    let nodes = client
        .control()
        .list_nodes(ListNodesRequest::default())
        .await?
        .into_inner()
        .nodes;
    let mut missing = successors::missing(&records, &nodes)
        .into_iter()
        .map(|(record, _)| record);
    match missing.find(|record| !record.services.is_empty() && !is_directory(&record.name)) {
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

/// Returns the names of the volumes with data of their own, and warns of the data that an export cannot have.
fn wanted(session: &mut Session<'_>, account: &Account) -> Result<BTreeSet<String>, Error> {
    let (mut names, mut others, mut idle) = (BTreeSet::new(), Vec::new(), Vec::new());
    for copy in &account.volumes {
        let is_unused = copy
            .record
            .as_ref()
            .is_none_or(|record| Role::of(record) != Role::Primary);
        let was_never_created = CopyState::of(copy) == CopyState::Missing && copy.users.is_empty();
        let place = format!("{} on {}", copy.name, account.node_name(&copy.node_id));
        let has_files = copy.stored.as_ref().is_some_and(|stored| !stored.empty);
        match copy.main && !is_directory(&copy.name) {
            _ if has_files
                && matches!(
                    CopyState::of(copy),
                    CopyState::Outdated | CopyState::Untracked
                ) =>
            {
                idle.push(place)
            }
            _ if is_unused || was_never_created => {}
            true => _ = names.insert(copy.name.clone()),
            false => others.push(place),
        }
    }
    if !others.is_empty() {
        session.print_warnings(&[format!(
            "an export has no directories of the host, and no volumes of which each node has its own; back these up yourself: {}",
            others.join(", ")
        )])?;
    }
    if !idle.is_empty() {
        session.print_warnings(&[format!(
            "an export has no copies that `swarmctl volume ls` calls outdated or not tracked: {}",
            idle.join(", ")
        )])?;
    }
    Ok(names)
}

/// Records for all volumes with data that the archive was not stored. Nobody may read the output of a nightly export.
async fn note_failure(client: &Client, error: &Error, began: SystemTime) -> Result<(), Error> {
    let copies = resources::list::<VolumeRecord>(client)
        .await?
        .into_iter()
        .map(|(_, copy)| copy);
    let copies = copies.filter(|copy| Role::of(copy) == Role::Primary && !is_directory(&copy.name));
    let results = Results::from_iter(copies.map(|copy| (copy.name, error.to_string())));
    resources::change(client, BACKUPS, None, |record| {
        note(record, &results, began, None)
    })
    .await?;
    Ok(())
}

/// Records an export. One by hand leaves the warning of a regular one as it is.
fn note(record: &mut BackupRecord, results: &Results, began: SystemTime, due: Option<SystemTime>) {
    record.volumes.retain(|name, _| results.contains_key(name));
    for (name, error) in results {
        let backup = record.volumes.entry(name.clone()).or_default();
        backup.error = error.chars().take(400).collect();
        if error.is_empty() {
            (backup.time, backup.due) = (Some(began.into()), due.map(Into::into).or(backup.due));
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
            Results::from_iter(
                pairs
                    .iter()
                    .map(|&(name, error)| (name.into(), error.into())),
            )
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
