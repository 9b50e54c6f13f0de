//! The volumes of all nodes, and the cluster volumes of CSI plugins.

use std::{sync::Arc, time::Duration};

use serde::Serialize;
use skep_client::{Client, resources, standbys};
use skep_model::{reason::CopyState, volume::standby::pause_of};
use skep_proto::{
    skep::{ListLocalVolumesRequest, LocalVolume, Standby, VolumeRecord},
    v1::{ListVolumesRequest, Volume},
};
use tonic::Code;

use crate::{connection::Connection, error::Error, recent::Recent, view::unix_now};

/// The time for which browsers share a list. Nodes walk through all files of a volume to find its size.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The same for a user who asks for a new list.
const MIN_AGE: Duration = Duration::from_secs(2);

/// The maximum number of copies that are shown.
const MAX_COPIES: usize = 2000;

/// Lists the volumes for browsers with the same rights.
#[derive(Default)]
pub struct Volumes(Recent<Arc<List>>);

/// The copies of all volumes.
#[derive(Serialize)]
pub struct List {
    at: i64,
    volumes: Vec<VolumeView>,
    /// The number of copies that are not in the list.
    more: usize,
}

/// A cluster volume, or one copy of a local volume. The options of its driver are omitted: they can contain passwords.
#[derive(Default, Serialize)]
struct VolumeView {
    name: String,
    /// The node that has the copy, or those that use the cluster volume.
    nodes: Vec<String>,
    driver: String,
    /// The used bytes of a copy, or the capacity of a cluster volume.
    size: Option<u64>,
    state: String,
    /// The names of the services that use the copy.
    users: Vec<String>,
    /// Only this copy of a volume is in backups.
    #[serde(skip)]
    is_main: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<StandbyView>,
    /// The Unix time of the last backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<i64>,
}

/// The standby of a volume.
#[derive(Serialize)]
pub struct StandbyView {
    node: String,
    /// The Unix time of the newest point, and its pause in milliseconds.
    time: Option<i64>,
    pause: Option<u128>,
    error: String,
}

impl From<&Standby> for StandbyView {
    fn from(standby: &Standby) -> Self {
        let point = standby.point.as_ref();
        Self {
            node: standby.node_id.clone(),
            time: point.and_then(|point| Some(point.time?.seconds)),
            pause: point.map(|point| pause_of(point).as_millis()),
            error: standby.error.clone(),
        }
    }
}

impl Volumes {
    /// Returns a recent list, or a new one if the user has asked for that.
    pub async fn list(&self, from: &Connection, is_new: bool) -> Result<Arc<List>, Error> {
        let read = Box::pin(async { read(from.client().await?).await.map(Arc::new) });
        let max_age = if is_new { MIN_AGE } else { MAX_AGE };
        self.0.get(max_age, read).await
    }
}

async fn read(client: &Client) -> Result<List, Error> {
    let request = ListLocalVolumesRequest {
        sizes: true,
        ..Default::default()
    };
    let mut local: Vec<VolumeView> = match client.local_volumes().list_local_volumes(request).await
    {
        // The leader is a Docker engine or an older version.
        Err(status) if status.code() == Code::Unimplemented => Vec::new(),
        // A read-only login may not ask the nodes, but it may read the records.
        Err(status) if status.code() == Code::PermissionDenied => {
            let records = resources::list::<VolumeRecord>(client).await?;
            records.into_iter().map(|(_, it)| it.into()).collect()
        }
        reply => {
            let copies = reply?.into_inner().volumes;
            copies.iter().map(VolumeView::from).collect()
        }
    };
    let (all, backups) = (
        standbys::list(client, "").await?,
        standbys::backups(client).await,
    );
    for view in &mut local {
        let standby = standbys::of(&all, &view.name)
            .filter(|standby| view.nodes.contains(&standby.source_node_id));
        view.standby = standby.map(StandbyView::from);
        view.backup = backups
            .volumes
            .get(&view.name)
            .filter(|_| view.is_main)
            .and_then(|backup| Some(backup.time?.seconds));
    }
    let request = ListVolumesRequest::default();
    let shared = client.control().list_volumes(request).await?;
    let shared = shared.into_inner().volumes;
    let more = (shared.len() + local.len()).saturating_sub(MAX_COPIES);
    let all = shared.iter().map(VolumeView::from).chain(local);
    Ok(List {
        at: unix_now(),
        volumes: all.take(MAX_COPIES).collect(),
        more,
    })
}

impl From<&LocalVolume> for VolumeView {
    fn from(copy: &LocalVolume) -> Self {
        let stored = copy.stored.as_ref();
        Self {
            name: copy.name.clone(),
            nodes: vec![copy.node_id.clone()],
            driver: stored.map_or("local", |it| &it.driver).to_owned(),
            size: stored.and_then(|it| it.size),
            state: CopyState::of(copy).to_string(),
            users: copy.users.clone(),
            is_main: copy.main,
            ..Self::default()
        }
    }
}

impl From<VolumeRecord> for VolumeView {
    fn from(record: VolumeRecord) -> Self {
        Self {
            state: CopyState::of_record(&record).to_string(),
            name: record.name,
            nodes: vec![record.node_id],
            driver: "local".to_owned(),
            users: record.services,
            is_main: !record.outdated,
            ..Self::default()
        }
    }
}

impl From<&Volume> for VolumeView {
    fn from(volume: &Volume) -> Self {
        let (spec, info) = (volume.spec(), volume.volume_info.as_ref());
        let published = volume.publish_status.iter();
        let state = match info {
            _ if volume.pending_delete => "pending removal",
            None => "pending creation",
            Some(_) if volume.publish_status.is_empty() => "unused",
            Some(_) => "in use",
        };
        Self {
            name: spec.annotations().name.clone(),
            nodes: published.map(|it| it.node_id.clone()).collect(),
            driver: spec.driver.as_ref().map_or("", |it| &it.name).to_owned(),
            size: info.and_then(|it| it.capacity_bytes.try_into().ok()),
            state: state.to_owned(),
            ..Self::default()
        }
    }
}
