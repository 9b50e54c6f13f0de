//! `swarmctl cluster setup --restore`. Each step finds out whether it is done, so a repeated command continues.

use std::{collections::BTreeSet, io::Write as _, path::Path, time::Duration};

use skep_archives::digest::Hasher;
use skep_client::{Client, Objects, resources};
use skep_model::{
    backup::{Coverage, Treatment},
    drill,
    labels::{BACKUP_INCLUDE, RESTORED},
    node,
    volume::directory::is_directory,
};
use skep_proto::{
    skep::{
        ClusterImage, CreateImageRequest, ImportBlobRequest, PlanImageRequest,
        ResumeClusterRequest, UseLocalVolumeRequest, VolumeRecord, backups_client::BackupsClient,
    },
    v1::{Node, RemoveNodeRequest, Service, UpdateNodeRequest, node_status::State},
};
use tempfile::NamedTempFile;

use super::successors::{Destination, Removed, destination, missing, succeed};
use crate::commands::user::ls::name_revived;
use crate::{
    Error,
    commands::{
        Session,
        restore::staging::{self, Staging},
    },
    export::{Head, Item, Reader},
    restored::REPLACES,
    servers::{Findings, QUICK, Server, View},
};

/// The time in which the copy of a service must be ready for its dump. It includes the pull of the image.
const START_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// An export whose first items were read.
pub(super) struct Restore {
    reader: Reader,
    pub head: Head,
    is_drill: bool,
    /// The encrypted state of the cluster.
    state: NamedTempFile,
    /// The digest of that state, which tells archives apart.
    pub digest: String,
}

impl Restore {
    pub async fn open(
        session: &mut Session<'_>,
        path: &Path,
        is_drill: bool,
    ) -> Result<Self, Error> {
        let (mut reader, mut state) = (Reader::open(session.io, path)?, NamedTempFile::new()?);
        let head = reader.head().await?;
        reader.next().await?;
        let mut hasher = Hasher::default();
        while let Some(part) = reader.part().await? {
            hasher.update(&part);
            state.write_all(&part)?;
        }
        Ok(Self {
            reader,
            head,
            is_drill,
            state,
            digest: hasher.finish().to_string(),
        })
    }

    /// Checks that an existing cluster is the one that this command has begun to restore.
    pub fn check(&self, view: &View, findings: &mut Findings) {
        let drilled = self.is_drill.then_some(&*self.digest);
        if let Some(text) = refusal(view, &self.head.cluster_id, drilled) {
            findings.error("--restore", text);
        }
    }

    /// Gives a server the state, from which its first start makes a manager.
    pub async fn hand_over(&self, server: &mut Server) -> Result<(), String> {
        server
            .shell
            .upload("cluster.backup", self.state.path())
            .await?;
        server
            .shell
            .run(
                &[
                    "key",
                    &self.head.key,
                    if self.is_drill { "drill" } else { "real" },
                ],
                QUICK,
            )
            .await
            .map(drop)
    }

    /// Replaces the lost nodes by the servers, and brings back the images and the volumes.
    pub async fn finish(
        &mut self,
        session: &mut Session<'_>,
        client: &Client,
        servers: &[Server],
    ) -> Result<(), Error> {
        let view = View::read(client).await?;
        if is_waiting(&view) {
            replace_nodes(session, client, &view, servers).await?;
        }
        let mut failures = Vec::new();
        let mut item = self.images(session, client, &mut failures).await?;
        if is_waiting(&view) {
            BackupsClient::new(client.channel())
                .resume_cluster(ResumeClusterRequest { force: true })
                .await?;
            name_revived(session, client).await?;
        }
        let Objects {
            nodes, services, ..
        } = Objects::read(client).await?;
        let coverage = Coverage::of(&services, &nodes);
        let mut failed = BTreeSet::new();
        while item != Item::End {
            let (what, names, service) = match &item {
                Item::Volume(name) => (format!("the volume {name}"), vec![name.clone()], None),
                Item::Dump(name) => {
                    let mut all = services.iter();
                    let service = all.find(|one| one.spec().annotations().name == *name);
                    (
                        format!("the dump of {name}"),
                        coverage.dumped_by(name),
                        service,
                    )
                }
                _ => {
                    item = self.reader.next().await?;
                    continue;
                }
            };
            match destination(&names, &records(client).await?, &nodes) {
                Destination::Node(node) => {
                    session.print_line(&format!("{}: restoring {what}", node::name(node)))?;
                    match Box::pin(self.data(session, client, &names[0], service, &node.id)).await {
                        Err(error @ (Error::Client(_) | Error::Run(_))) => {
                            let remedy = service.map_or("", |_| "; if its labels are wrong, deploy corrected ones and repeat the command");
                            failures.push(format!("{what}: {error}{remedy}"));
                            failed.extend(names);
                        }
                        result => result?,
                    }
                }
                Destination::Present => session.print_line(&format!(
                    "skipping {what}, because the cluster has its data"
                ))?,
                Destination::Nowhere(reason) => failures.push(format!("{what}: {reason}")),
            }
            item = self.reader.next().await?;
        }
        let records = records(client).await?;
        for (record, node) in missing(&records, &nodes)
            .into_iter()
            .filter(|(record, _)| !record.services.is_empty() && !failed.contains(&record.name))
        {
            let (name, node_id, node) = (&record.name, &node.id, node::name(node));
            match coverage.treatment(name) {
                Some(Treatment::Excluded) => {
                    session.print_line(&format!("{node}: {name} is excluded from backups, and starts empty"))?;
                    let request = UseLocalVolumeRequest {
                        name: name.clone(),
                        node_id: node_id.clone(),
                        empty: true,
                    };
                    let refusal = client.local_volumes().use_local_volume(request).await.err();
                    failures.extend(refusal.map(|status| format!("the volume {name}: {}", status.message())));
                }
                // No task waits for the directory of a removed service.
                None if services.iter().all(|one| !record.services.contains(&one.spec().annotations().name)) => {}
                None => failures.push(format!(
                    "the directory {name}, which no label {BACKUP_INCLUDE} names: put its files on {node}, and run `swarmctl volume use {name} --node {node}`"
                )),
                Some(_) => failures.push(format!("the volume {name}: repeat the command with an export that has it; its tasks wait")),
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => Err(Error::Servers(format!(
                "the cluster runs, but it lacks:\n  {}",
                failures.join("\n  ")
            ))),
        }
    }

    /// Restores the present item: the dump of a service, or else the files of the volume or directory `name`.
    async fn data(
        &mut self,
        session: &mut Session<'_>,
        client: &Client,
        name: &str,
        dumped: Option<&Service>,
        node_id: &str,
    ) -> Result<(), Error> {
        let (reader, mut staging) = (&mut self.reader, Staging::new(client));
        let staged = match dumped {
            Some(service) => {
                staging
                    .add_dump(session, reader, service, node_id, START_TIMEOUT)
                    .await
            }
            None if is_directory(name) => staging.add_files(reader, name, node_id).await,
            None => return staging::import(client, reader, name, node_id).await,
        };
        let kept = async {
            staged?;
            staging.install("").await
        }
        .await;
        staging.finish(session).await?;
        let warn =
            |kept: String| format!("the server had other files in {name}; they are in {kept} now");
        session.print_warnings(&Vec::from_iter(kept?.into_iter().map(warn)))
    }

    /// Stores the images that no node has. Returns the item after their parts.
    async fn images(
        &mut self,
        session: &mut Session<'_>,
        client: &Client,
        failures: &mut Vec<String>,
    ) -> Result<Item, Error> {
        let (view, mut images) = (View::read(client).await?, Vec::new());
        for (_, image) in resources::list::<ClusterImage>(client).await? {
            if image.node_ids.iter().all(|id| view.node(id).is_none()) {
                images.push(image);
            }
        }
        let mut node_id = String::new();
        if let Some(image) = images.first().cloned() {
            session.print_line("restoring the pushed images")?;
            node_id = client
                .images()
                .plan_image(PlanImageRequest { image: Some(image) })
                .await?
                .into_inner()
                .node_id;
        }
        let (mut item, mut stored) = (self.reader.next().await?, BTreeSet::new());
        while let Item::Blob(digest) = item {
            if let Some(blob) = images
                .iter()
                .flat_map(|image| &image.blobs)
                .find(|blob| blob.digest == digest)
            {
                let first = ImportBlobRequest {
                    node_id: node_id.clone(),
                    blob: Some(blob.clone()),
                    ..Default::default()
                };
                let request = |data: Vec<u8>| ImportBlobRequest {
                    data: data.into(),
                    ..Default::default()
                };
                let import = async |requests| client.images().import_blob(requests).await.map(drop);
                match self.reader.send(first, request, import).await? {
                    Ok(()) => _ = stored.insert(digest),
                    Err(status) => failures.push(format!(
                        "the part {digest} of an image: {}",
                        status.message()
                    )),
                }
            }
            item = self.reader.next().await?;
        }
        for image in images {
            if image
                .blobs
                .iter()
                .any(|blob| !stored.contains(&blob.digest))
            {
                let name = image
                    .names
                    .first()
                    .map_or("with uploaded files", String::as_str);
                failures.push(format!("the image {name}: deploy or push it again"));
                continue;
            }
            client
                .images()
                .create_image(CreateImageRequest {
                    image: Some(image),
                    node_id: node_id.clone(),
                })
                .await?;
        }
        Ok(item)
    }
}

pub(super) fn is_waiting(view: &View) -> bool {
    view.cluster
        .spec()
        .annotations()
        .labels
        .contains_key(RESTORED)
}

/// Returns why the backup of a cluster cannot go to the existing cluster `view`. `drilled` is the digest of a drill's archive.
fn refusal(view: &View, cluster_id: &str, drilled: Option<&str>) -> Option<&'static str> {
    let is_successor = |node: &Node| node.spec().annotations().labels.contains_key(REPLACES);
    let has_begun = is_waiting(view) || view.nodes.iter().any(is_successor);
    let original = drill::original(&view.cluster);
    if original.is_some() && drilled.is_none() {
        return Some(
            "the first server is a member of a drill, which cannot become the real cluster; add --drill, or name new servers",
        );
    }
    let source = if drilled.is_some() {
        original
    } else {
        Some(&*view.cluster.id)
    };
    if source != Some(cluster_id) || !has_begun {
        return Some(
            "the first server is a member of a running cluster; name new servers, or restore single volumes with `swarmctl volume import`",
        );
    }
    // A restore keeps the data that is present, so the report would be about the other archive.
    let stored = view.cluster.spec().annotations().labels.get(drill::ARCHIVE);
    stored
        .is_some_and(|digest| Some(&**digest) != drilled)
        .then_some("the first server has the drill of another archive; name a new server")
}

async fn records(client: &Client) -> Result<Vec<VolumeRecord>, Error> {
    Ok(resources::list(client)
        .await?
        .into_iter()
        .map(|(_, record)| record)
        .collect())
}

/// Gives the servers the labels of the lost nodes, and removes those.
async fn replace_nodes(
    session: &mut Session<'_>,
    client: &Client,
    view: &View,
    servers: &[Server],
) -> Result<(), Error> {
    let members = servers
        .iter()
        .filter_map(|server| server.facts.member.as_ref());
    let new = Vec::from_iter(members.filter_map(|member| view.node(&member.node_id)));
    let is_lost = |node: &&Node| !new.contains(node) && node.status().state() != State::Ready;
    let lost = Vec::from_iter(view.nodes.iter().filter(is_lost));
    let (records, services) = (
        records(client).await?,
        Objects::read(client).await?.services,
    );
    let removed = Removed::all(&records, &view.nodes, &services);
    for node in succeed(&lost, &removed, &new) {
        let mut conflicts = skep_client::Conflicts::default();
        loop {
            let present = skep_client::lookup::node(client, &node.id).await?;
            let request = UpdateNodeRequest {
                node_id: node.id.clone(),
                node_version: present.meta().version,
                spec: node.spec.clone(),
            };
            match client.control().update_node(request).await {
                Ok(_) => break,
                Err(status) => conflicts.retry(status).await?,
            }
        }
    }
    for node in lost {
        session.print_line(&format!("removing the lost node {}", node::name(node)))?;
        client
            .control()
            .remove_node(RemoveNodeRequest {
                node_id: node.id.clone(),
                force: true,
            })
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_restore_or_the_same_drill_continues() {
        let begun = [(RESTORED, "then")];
        let drill = [begun[0], (drill::DRILL, "prod"), (drill::ARCHIVE, "monday")];
        for (labels, cluster_id, drilled, expected) in [
            (&[][..], "ours", None, Some("running cluster")),
            (&begun, "ours", None, None),
            (&begun, "other", None, Some("running cluster")),
            (&begun, "ours", Some("monday"), Some("running cluster")),
            (&drill, "prod", None, Some("add --drill")),
            (&drill[..2], "prod", Some("monday"), None),
            (&drill, "prod", Some("monday"), None),
            (&drill, "prod", Some("friday"), Some("another archive")),
        ] {
            let mut view = View::of("L");
            let labels = labels
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()));
            view.cluster
                .spec_mut()
                .annotations_mut()
                .labels
                .extend(labels);
            let found = refusal(&view, cluster_id, drilled);
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            assert!(
                found
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default()),
                "{found:?}"
            );
        }
    }
}
