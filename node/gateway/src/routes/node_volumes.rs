//! The volumes of a node without an engine. The answers are those of an engine.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    extract::{Request, State},
    response::Response,
};
use http::StatusCode;
use serde_json::{Value, json as object};
use skep_model::volume::NodeVolume;
use skep_proto::skep::{CreateLocalVolumeRequest, RemoveLocalVolumeRequest};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::{
    api::{self, Map},
    error::Error,
    local::{self, NodeVolumes},
    request::{ApiVersion, Filters, Query},
    response::json,
    shared::Shared,
};

/// The label of a volume whose name was not chosen by a user.
const ANONYMOUS: &str = "com.docker.volume.anonymous";
/// The first version of the API in which pruning spares named volumes.
const WITH_ALL: ApiVersion = ApiVersion(42);
/// The time for counting the space that pruning frees, and for telling the leader of a change.
const LIMIT: Duration = Duration::from_secs(5);

fn failed(status: Status) -> Error {
    let code = match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Error::new(code, status.message())
}

fn to_json(volume: NodeVolume) -> Value {
    let created = volume
        .created_at
        .and_then(|it| jiff::Timestamp::try_from(it).ok())
        .unwrap_or_default();
    object!({
        "CreatedAt": format!("{created:.0}"),
        "Driver": volume.driver,
        "Labels": Some(volume.labels).filter(|it| !it.is_empty()),
        "Mountpoint": volume.path.to_string_lossy(),
        "Name": volume.name,
        "Options": Some(volume.options).filter(|it| !it.is_empty()),
        "Scope": "local",
    })
}

fn has_labels(volume: &NodeVolume, wanted: &Map) -> bool {
    wanted.iter().all(|(key, value)| {
        volume
            .labels
            .get(key)
            .is_some_and(|it| value.is_empty() || it == value)
    })
}

/// Reads a filter that is true or false.
fn flag(filters: &Filters, name: &str) -> Result<Option<bool>, Error> {
    match filters.values(name) {
        [] => Ok(None),
        [value] if matches!(&**value, "1" | "true") => Ok(Some(true)),
        [value] if matches!(&**value, "0" | "false") => Ok(Some(false)),
        values => Err(Error::invalid(format!(
            "invalid filter '{name}=[{}]'",
            values.join(" ")
        ))),
    }
}

pub async fn list(shared: &Shared, mut filters: Filters) -> Result<Vec<Value>, Error> {
    let Some(volumes) = shared.volumes().await else {
        return Ok(Vec::new());
    };
    let (labels, names, dangling) = (
        filters.take_labels("label"),
        filters.take("name"),
        flag(&filters, "dangling")?,
    );
    let all = volumes
        .list("")
        .await
        .map_err(failed)?
        .into_iter()
        .filter(|it| {
            has_labels(it, &labels)
                && filters.pass("driver", &it.driver)
                && (names.is_empty() || names.iter().any(|name| it.name.contains(name)))
                && dangling.is_none_or(|wanted| volumes.tasks(&it.name).is_empty() == wanted)
        });
    Ok(all.map(to_json).collect())
}

async fn find(volumes: &dyn NodeVolumes, name: &str) -> Result<NodeVolume, Error> {
    let found = volumes.list(name).await.map_err(failed)?.pop();
    found.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("get {name}: no such volume")))
}

pub async fn inspect(volumes: &dyn NodeVolumes, name: &str) -> Result<Response, Error> {
    Ok(json(StatusCode::OK, &to_json(find(volumes, name).await?)))
}

pub async fn create(
    shared: &Shared,
    volumes: &dyn NodeVolumes,
    asked: api::VolumeCreate,
) -> Result<Response, Error> {
    let mut volume = NodeVolume {
        name: asked.name,
        driver: asked.driver,
        options: asked.driver_opts,
        labels: asked.labels,
        ..NodeVolume::default()
    };
    if volume.name.is_empty() {
        volume.name = format!(
            "{:032x}{:032x}",
            rand::random::<u128>(),
            rand::random::<u128>()
        );
        volume.labels.insert(ANONYMOUS.to_owned(), String::new());
    }
    let created = volumes.create(volume).await.map_err(failed)?;
    if created.is_local() && !created.labels.contains_key(ANONYMOUS) {
        tell_leader(shared, &created.name, true).await;
    }
    Ok(json(StatusCode::CREATED, &to_json(created)))
}

pub async fn remove(shared: &Shared, volumes: &dyn NodeVolumes, name: &str) -> Result<(), Error> {
    find(volumes, name).await?;
    let tasks = volumes.tasks(name).join(", ");
    if !tasks.is_empty() {
        return Err(Error::new(
            StatusCode::CONFLICT,
            format!("remove {name}: volume is in use - [{tasks}]"),
        ));
    }
    // The leader also lets the node forget the generation of the volume, for which it must still find it.
    tell_leader(shared, name, false).await;
    match volumes.remove(name).await {
        Err(status) if status.code() != Code::NotFound => Err(failed(status)),
        _ => Ok(()),
    }
}

/// Keeps the record of a volume up to date, if this node is a manager. As with an engine, the change on the node does
/// not depend on that.
async fn tell_leader(shared: &Shared, name: &str, exists: bool) {
    let local::State::Member(local::Member {
        id: node_id,
        is_manager: true,
        ..
    }) = shared.state()
    else {
        return;
    };
    let told = async {
        let (mut volumes, name) = (shared.client().await?.local_volumes(), name.to_owned());
        match exists {
            true => {
                volumes
                    .create_local_volume(CreateLocalVolumeRequest {
                        name,
                        node_id,
                        ..Default::default()
                    })
                    .await?
            }
            false => {
                volumes
                    .remove_local_volume(RemoveLocalVolumeRequest {
                        name,
                        node_id,
                        force: false,
                    })
                    .await?
            }
        };
        Ok::<(), Error>(())
    };
    if let Ok(Err(error)) = timeout(LIMIT, told).await {
        tracing::debug!(name, ?error, "the record of a volume stays as it is");
    }
}

/// Answers `POST /volumes/prune`.
pub async fn prune(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let Some(volumes) = shared.volumes().await else {
        return shared.engine.forward(request).await;
    };
    let mut filters = query.filters(&["all", "label", "label!"])?;
    let all = flag(&filters, "all")?.unwrap_or(version < WITH_ALL);
    let (wanted, spared) = (filters.take_labels("label"), filters.take_labels("label!"));
    let (mut deleted, mut space, deadline) = (Vec::new(), 0, Instant::now() + LIMIT);
    let awaiting_task = volumes.awaiting_first_task().await.map_err(failed)?;
    for volume in volumes.list("").await.map_err(failed)? {
        let is_chosen =
            has_labels(&volume, &wanted) && (spared.is_empty() || !has_labels(&volume, &spared));
        if is_chosen
            && volume.is_local()
            && (all || volume.labels.contains_key(ANONYMOUS))
            && volumes.tasks(&volume.name).is_empty()
            && !awaiting_task.contains(&volume.name)
        {
            let size = tokio::task::spawn_blocking(move || {
                skep_volumes::content::size(&volume.path, deadline)
            })
            .await;
            if remove(&shared, &*volumes, &volume.name).await.is_ok() {
                space += size.ok().flatten().unwrap_or(0);
                deleted.push(volume.name);
            }
        }
    }
    Ok(json(
        StatusCode::OK,
        &object!({ "VolumesDeleted": deleted, "SpaceReclaimed": space }),
    ))
}
