//! Answers the calls of the leader about volumes, for the time of one session.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
};

use parking_lot::Mutex;
use skep_host::disk;
use skep_model::volume::{NodeVolume, directory::is_directory};
use skep_proto::{
    id,
    skep::{
        CompareUploadRequest, CreateLocalVolumeRequest, SendVolumeCall, SettleVolumesCall,
        StageVolumeCall, UploadChanges, VolumeContent,
    },
};
use skep_proto_internal::inventory::Seal;

use tonic::{Code, Status};

use crate::{
    content::{self, Sender},
    copy::LocalCopy,
    description::{Description, change_history},
    driver::{blocking, status},
    emptied,
    session::Session,
    uploaded::Uploaded,
    volumes::Volumes,
};

/// The operations on volumes in which this node takes part.
pub(crate) struct Transfers<S> {
    pub volumes: Volumes,
    session: S,
    /// The staging IDs that have not ended.
    active: Arc<Mutex<HashSet<String>>>,
    /// The state of the receivers, by staging ID and volume.
    senders: Mutex<HashMap<(String, String), Sender>>,
    /// The index of the newest records. It is locked while they are applied.
    index: Arc<tokio::sync::Mutex<u64>>,
}

impl<S: Session> Transfers<S> {
    pub fn new(volumes: Volumes, session: S) -> Self {
        Self {
            volumes,
            session,
            active: Arc::default(),
            senders: Mutex::default(),
            index: Arc::default(),
        }
    }

    pub async fn create(&self, request: CreateLocalVolumeRequest) -> Result<(), Status> {
        if is_directory(&request.name) {
            return Ok(());
        }
        let volume = NodeVolume {
            name: request.name,
            labels: request.labels,
            options: request.options,
            ..NodeVolume::default()
        };
        self.volumes.create(volume).await.map(drop)
    }

    pub async fn compare(&self, request: CompareUploadRequest) -> Result<UploadChanges, Status> {
        let turn = self.volumes.upload_lock(&request.volume).lock_owned().await;
        let volume = Uploaded(local(self.volumes.find(&request.volume).await?)?.dir);
        blocking(move || {
            let _turn = turn;
            volume.preview(
                &request.manifest.unwrap_or_default().files,
                request.overwrite,
            )
        })
        .await
    }

    /// Returns those of the volumes that differ from their uploads. One that is being filled does not.
    pub async fn written(&self, names: Vec<String>) -> Result<Vec<String>, Status> {
        let mut written = Vec::new();
        for name in names {
            if let Ok(_turn) = self.volumes.upload_lock(&name).try_lock_owned()
                && let Some(NodeVolume { path, .. }) = self.volumes.list(&name).await?.pop()
            {
                let (copy, volume) = (LocalCopy::at(path.clone()), Uploaded(path));
                let is_written =
                    blocking(move || Ok(!copy.has_no_entries() && volume.is_written()));
                written.extend(is_written.await?.then_some(name));
            }
        }
        Ok(written)
    }

    /// Only forgets a directory of the host, because its files are the user's.
    pub async fn remove(&self, name: &str) -> Result<(), Status> {
        if is_directory(name) {
            self.volumes.forget(name).await;
            return Ok(());
        }
        let removed = self.volumes.remove(name).await;
        if removed
            .as_ref()
            .err()
            .is_none_or(|error| error.code() == Code::NotFound)
        {
            self.volumes.forget(name).await;
        }
        let removed = removed?;
        blocking(move || LocalCopy::at(removed.path).forget()).await
    }

    pub async fn send(&self, call: SendVolumeCall) -> Result<(), Status> {
        let form = form(call.content)?;
        // An empty directory would become the present copy, or a backup.
        let dir = local(self.volumes.find_present(&call.name).await?)?.dir;
        if matches!(form, VolumeContent::LastChanges | VolumeContent::Archive) {
            self.volumes.check_unused(&call.name).await?;
        }
        let key = (call.staging_id.clone(), call.name.clone());
        let mut sender = self.senders.lock().remove(&key).unwrap_or_default();
        let sent = self.session.upload(call.transfer_id, move |out| {
            match form {
                VolumeContent::Archive | VolumeContent::LiveArchive => {
                    let description = Description::load(&dir).map_err(status)?;
                    content::export(&dir, &description, out).map_err(of_content)?;
                }
                VolumeContent::LastChanges => {
                    sender.send(&dir, true, &mut *out).map_err(status)?;
                    let mut description = Description::load(&dir).map_err(status)?;
                    if !LocalCopy::at(dir.clone()).is_empty() {
                        description.note_move(&call.name, &call.staging_id);
                    }
                    description
                        .send(&mut *out)
                        .and_then(|()| out.flush())
                        .map_err(status)?;
                    let seal = Seal {
                        move_id: call.staging_id,
                        fingerprint: sender.fingerprint().to_le_bytes().to_vec().into(),
                    };
                    change_history(&call.name, &dir, |history| history.seal = Some(seal));
                }
                _ => sender.send(&dir, false, out).map_err(status)?,
            }
            Ok(sender)
        });
        let sender = sent.await?;
        if form == VolumeContent::Changes {
            self.senders.lock().insert(key, sender);
        }
        Ok(())
    }

    pub async fn stage(&self, call: StageVolumeCall) -> Result<(), Status> {
        let (form, id) = (form(call.content)?, call.staging_id);
        if !id::is_valid(&id) {
            return Err(Status::invalid_argument("the staging ID is not valid"));
        }
        self.active.lock().insert(id.clone());
        let copy = local(match self.volumes.find(&call.name).await {
            Err(error)
                if error.code() == Code::NotFound && form != VolumeContent::PresentContent =>
            {
                let name = call.name.clone();
                self.volumes
                    .create(NodeVolume {
                        name,
                        ..NodeVolume::default()
                    })
                    .await?
            }
            found => found?,
        })?;
        if form == VolumeContent::PresentContent {
            return blocking(move || copy.stage_present(&id)).await;
        }
        let (dir, lock) = blocking(move || copy.stage(&id, call.size)).await?;
        if form == VolumeContent::NoContent {
            return Ok(());
        }
        let receive = move |input: &mut dyn io::Read| {
            let _lock = lock;
            let description = match form {
                VolumeContent::Archive => content::import(&dir, input).map_err(of_content)?,
                _ => content::receive(&dir, &mut *input)
                    .and_then(|()| Description::receive(input))
                    .map_err(status)?,
            };
            description.store(&dir, disk::write).map_err(status)
        };
        self.session.download(call.transfer_id, receive).await
    }

    pub async fn settle(&self, call: SettleVolumesCall) -> Result<(), Status> {
        let mut index = Arc::clone(&self.index).lock_owned().await;
        if call.index < *index {
            return Err(Status::aborted(
                "the request is outdated: this node has newer volume records already",
            ));
        }
        *index = call.index;
        self.active.lock().remove(&call.ended_id);
        self.senders
            .lock()
            .retain(|(id, _), _| *id != call.ended_id);
        let mut found = Vec::new();
        for name in call.names.iter().filter(|it| !it.is_empty()) {
            if is_directory(name) {
                // A command has chosen the directory, whatever it has now. Older leaders also name it at each connection.
                if !call.ended_id.is_empty() {
                    self.volumes.forget(name).await;
                }
                continue;
            }
            for volume in self
                .volumes
                .list(name)
                .await?
                .into_iter()
                .filter(NodeVolume::is_local)
            {
                let record = call.records.iter().find(|it| it.name == *name).cloned();
                let record =
                    record.filter(|it| it.staging_id.is_empty() || id::is_valid(&it.staging_id));
                let copy = LocalCopy::at(volume.path);
                if let Some(record) = &record {
                    emptied::release(self.volumes.driver(), &copy, &record.staging_id).await?;
                }
                found.push((volume.name, copy, record));
            }
        }
        let (active, installed) = (
            Arc::clone(&self.active),
            Arc::clone(&self.volumes.installed),
        );
        let known = Arc::clone(&self.volumes.known);
        let abandoned = blocking(move || {
            for (name, copy, record) in &found {
                // A command has chosen this content, so the earlier one is not missing.
                if record
                    .as_ref()
                    .is_some_and(|record| copy.is_staged(&record.staging_id))
                {
                    known.change(|known| drop(known.remove(name)));
                }
            }
            let (_index, mut abandoned) = (index, Vec::new());
            let results: Vec<io::Result<()>> = found
                .iter()
                .map(|(_, copy, record)| record.as_ref().map_or(Ok(()), |it| copy.settle(it)))
                .collect();
            installed.send_replace(());
            let cleaned = found
                .into_iter()
                .zip(results)
                .map(|((name, copy, record), result)| {
                    result?;
                    if copy.clean(|id| active.lock().contains(id))?
                        && record.is_none()
                        && copy.has_no_entries()
                    {
                        abandoned.push(name);
                    }
                    Ok(())
                });
            // One damaged volume must not keep the others from being cleaned.
            cleaned.fold(Ok(()), io::Result::and).map(|()| abandoned)
        });
        // These were created only to stage content. One that has found a user meanwhile stays.
        for name in abandoned.await? {
            let _ = self.volumes.remove(&name).await;
        }
        Ok(())
    }
}

fn form(content: i32) -> Result<VolumeContent, Status> {
    VolumeContent::try_from(content).map_err(|_| {
        Status::unimplemented(
            "this version of swarmd does not support this type of volume transfer; upgrade \
             the node",
        )
    })
}

pub(crate) fn local(volume: NodeVolume) -> Result<LocalCopy, Status> {
    match volume.is_local() {
        true => Ok(LocalCopy::at(volume.path)),
        false => Err(Status::failed_precondition(format!(
            "the volume {} has a plugin or options, so its data is not on this node",
            volume.name
        ))),
    }
}

fn of_content(error: skep_images::Error) -> Status {
    match error {
        skep_images::Error::Invalid(text) => Status::invalid_argument(text),
        skep_images::Error::DiskFull(text) => {
            status(io::Error::new(io::ErrorKind::StorageFull, text))
        }
        error => Status::internal(error.to_string()),
    }
}
