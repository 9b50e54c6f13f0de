//! Answers the calls of the leader on the node of a standby.

use std::io;

use skep_host::disk;
use skep_model::volume::check_name;
use skep_proto::skep::{PromotePoint, StandbyAnswer, StandbyCall, VolumePipe, standby_call::Step};
use skep_proto_internal::inventory::CallReports;
use tonic::Status;

use super::{
    places::{Places, check_id, unknown_step},
    store::{self, Store},
};
use crate::{
    content,
    driver::blocking,
    session::{Pipes as _, Session},
    volumes::Volumes,
};

/// The standbys on this node, for one session.
pub(crate) struct Keeper<S> {
    pub volumes: Volumes,
    pub session: S,
    pub places: Places,
}

fn checked(pipe: VolumePipe) -> Result<(String, String), Status> {
    check_name(&pipe.volume).map_err(Status::invalid_argument)?;
    Ok((pipe.volume, pipe.transfer_id))
}

impl<S: Session> Keeper<S> {
    pub async fn answer(
        &self,
        call: StandbyCall,
        reports: &mut CallReports,
    ) -> Result<StandbyAnswer, Status> {
        if call.standby_id.is_empty() {
            return self.list_all().await;
        }
        let dir = self.places.standby(&check_id(call.standby_id)?);
        let step = call.step.ok_or_else(unknown_step)?;
        let id = match step {
            Step::List(_) | Step::Remove(_) | Step::Clear(_) => String::new(),
            _ => check_id(call.round_id)?,
        };
        let own = dir.clone();
        let needs_report = matches!(step, Step::List(_) | Step::Begin(_) | Step::Verify(_));
        match step {
            Step::List(_) => {}
            Step::Begin(_) => {
                blocking(move || disk::create_dir(&own).and_then(|()| Store::lock(own)?.begin(&id)))
                    .await?
            }
            Step::Describe(pipe) => {
                let (volume, transfer_id) = checked(pipe)?;
                self.session
                    .write(transfer_id, move |out| {
                        Store::lock(own)?.describe(&id, &volume, out)
                    })
                    .await?;
            }
            Step::Store(pipe) => {
                let (volume, transfer_id) = checked(pipe)?;
                self.session
                    .read(transfer_id, move |pass| {
                        Store::lock(own)?.store(&id, &volume, pass)
                    })
                    .await?;
            }
            Step::Commit(commit) => {
                let point = commit.point.as_ref().filter(|point| point.id == id);
                let point = point.ok_or_else(|| {
                    Status::invalid_argument("the recovery point belongs to another sync")
                })?;
                let mut names = point
                    .sources
                    .iter()
                    .map(|source| &source.name)
                    .chain(&commit.empty)
                    .chain(&commit.emptied);
                names
                    .try_for_each(|name| check_name(name))
                    .map_err(Status::invalid_argument)?;
                blocking(move || {
                    let store = Store::lock(own)?;
                    store.commit(&id, &commit).and_then(|()| store.tidy())
                })
                .await?;
            }
            Step::Export(pipe) => {
                let (volume, transfer_id) = checked(pipe)?;
                let export = move |out: &mut dyn io::Write| {
                    let store = Store::lock(own)?;
                    content::export(
                        &store.content(&id, &volume)?,
                        &store.description(&id, &volume)?,
                        out,
                    )
                    .map_err(io::Error::other)
                };
                self.session.write(transfer_id, export).await?;
            }
            Step::Promote(promote) => self.promote(own, id, promote).await?,
            Step::Remove(_) | Step::Clear(_) => {
                blocking(move || match Store::lock(own) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    store if matches!(step, Step::Clear(_)) => store?.clear(),
                    store => store?.remove(),
                })
                .await?;
            }
            Step::Verify(budget) => {
                blocking(move || {
                    Store::lock(own)?.verify(&id, budget.try_into().unwrap_or_default())
                })
                .await?
            }
            Step::RemovePoint(_) => blocking(move || Store::lock(own)?.remove_point(&id)).await?,
            _ => return Err(unknown_step()),
        }
        if needs_report {
            let dir = dir.clone();
            reports.standby = Some(blocking(move || store::integrity::report(&dir)).await?);
        }
        blocking(move || {
            Ok(StandbyAnswer {
                point: store::newest(&dir)?,
                kept: store::kept(&dir)?,
                empty: store::empty(&dir)?,
                ..StandbyAnswer::default()
            })
        })
        .await
    }

    async fn list_all(&self) -> Result<StandbyAnswer, Status> {
        let places = self.places.clone();
        blocking(move || {
            let mut answer = StandbyAnswer::default();
            for id in places.ids()? {
                if id.starts_with(Places::TEMPORARY) {
                    continue;
                }
                let dir = places.standby(&id);
                let point = store::newest(&dir)?.or(store::kept(&dir)?.into_iter().next());
                answer.all.extend(point.map(|point| (id, point)));
            }
            Ok(answer)
        })
        .await
    }

    async fn promote(
        &self,
        dir: std::path::PathBuf,
        point_id: String,
        promote: PromotePoint,
    ) -> Result<(), Status> {
        let (staging_id, listed) = (check_id(promote.staging_id)?, dir.clone());
        let point = blocking(move || store::newest(&listed)).await?;
        for source in point.unwrap_or_default().sources {
            let staged = self
                .volumes
                .make_way(&source.name, &promote.aside, &staging_id)
                .await?;
            let (dir, point_id) = (dir.clone(), point_id.clone());
            blocking(move || {
                // The end of the operation deletes a staged directory only after this lock.
                let lock = std::fs::File::open(&staged)?;
                lock.lock()?;
                Store::lock(dir)?.promote(&point_id, &source.name, &staged)
            })
            .await?;
        }
        Ok(())
    }
}
