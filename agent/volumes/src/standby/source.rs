//! Answers the calls of the leader on the node of an original.

use std::{
    collections::HashMap,
    io::{self, BufReader},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skep_host::disk;
use skep_model::volume::standby::check_pause;
use skep_proto::skep::{
    CommitPoint, PointSource, SourceCall, StandbyAnswer, StandbyPoint, source_call::Step,
};
use skep_proto_internal::inventory::CallReports;
use tonic::Status;

use super::{
    places::{Places, check_id, unknown_step},
    round::Round,
    store::Store,
};
use crate::{
    driver::blocking,
    session::{Pipes as _, Session},
    volumes::Volumes,
};

/// The last round of each standby, by its ID. They outlive a session, so an election costs no hashes.
#[derive(Clone, Default)]
pub(crate) struct Rounds(Arc<Mutex<HashMap<String, Round>>>);

/// The originals of this node, for one session.
pub(crate) struct Source<S> {
    pub volumes: Volumes,

    pub rounds: Rounds,
    pub session: S,
    pub places: Places,
}

impl<S: Session> Source<S> {
    pub async fn answer(
        &self,
        call: SourceCall,
        reports: &mut CallReports,
    ) -> Result<StandbyAnswer, Status> {
        let (standby_id, mut answer) = (check_id(call.standby_id)?, StandbyAnswer::default());
        let (round_id, step) = (
            check_id(call.round_id)?,
            call.step.ok_or_else(unknown_step)?,
        );
        // A step that fails or is cancelled drops the round, because the standby may lack what it has sent.
        let last = self.rounds.0.lock().remove(&standby_id);
        let round = match (step, last) {
            (Step::Open(open), last) => {
                let dirs = self.dirs(&open.sources).await?;
                let (round, known) = Round::open(round_id, open.sources, dirs, last);
                answer.point = known.map(|id| StandbyPoint {
                    id,
                    ..Default::default()
                });
                let (empty, volumes, round) =
                    blocking(move || Ok((round.empty()?, round.reports()?, round))).await?;
                (answer.empty, reports.volumes) = (empty, volumes);
                round
            }
            (step, Some(round)) if round.id == round_id => {
                let is_export = matches!(step, Step::CopyHere(_));
                let round = self.step(&standby_id, round, step, &mut answer).await?;
                if is_export {
                    return Ok(answer);
                }
                round
            }
            _ => {
                return Err(Status::aborted(
                    "this volume sync was cancelled because another sync has started",
                ));
            }
        };
        let mut rounds = self.rounds.0.lock();
        if !standby_id.starts_with(Places::TEMPORARY) {
            // These are of standbys that were replaced.
            rounds.retain(|id, other| {
                id.starts_with(Places::TEMPORARY)
                    || !other
                        .sources
                        .iter()
                        .any(|source| round.sources.contains(source))
            });
        }
        rounds.insert(standby_id, round);
        Ok(answer)
    }

    async fn step(
        &self,
        standby_id: &str,
        mut round: Round,
        step: Step,
        answer: &mut StandbyAnswer,
    ) -> Result<Round, Status> {
        match step {
            Step::Learn(pipe) => {
                let learn = move |input: &mut dyn io::Read| {
                    round
                        .learn(&pipe.volume, BufReader::new(input))
                        .map(|()| round)
                };
                self.session.read(pipe.transfer_id, learn).await
            }
            Step::SendChanges(pipe) => {
                let send = move |out: &mut dyn io::Write| {
                    round.send_changes(&pipe.volume, out).map(|()| round)
                };
                self.session.write(pipe.transfer_id, send).await
            }
            Step::SendFrozen(pipe) => {
                let send = move |out: &mut dyn io::Write| {
                    io::copy(&mut round.take_spool(&pipe.volume)?, out).map(|_| round)
                };
                self.session.write(pipe.transfer_id, send).await
            }
            Step::Freeze(budget) => {
                let (round, commit) = self.freeze(standby_id, round, budget).await?;
                (answer.point, answer.empty) = (commit.point, commit.empty);
                Ok(round)
            }
            Step::CopyHere(budget) => {
                let dir = self.places.standby(standby_id);
                let (round, store) = blocking(move || {
                    disk::create_dir(&dir)?;
                    let store = Store::lock(dir)?;
                    store.begin(&round.id)?;
                    round.copy_changes(&store).map(|()| (round, store))
                })
                .await?;
                let (mut round, commit) = self.freeze(standby_id, round, budget).await?;
                answer.point.clone_from(&commit.point);
                blocking(move || {
                    for source in round.sources.clone() {
                        let spool = round.take_spool(&source.name)?;
                        store.store(&round.id, &source.name, spool)?;
                    }
                    store.commit(&round.id, &commit).map(|()| round)
                })
                .await
            }
            _ => Err(unknown_step()),
        }
    }

    /// Returns the directories of volumes, if they have the content that the leader expects.
    async fn dirs(&self, sources: &[PointSource]) -> Result<Vec<PathBuf>, Status> {
        let mut dirs = Vec::new();
        for source in sources {
            dirs.push(
                self.volumes
                    .original(&source.name, source.generation)
                    .await?,
            );
        }
        Ok(dirs)
    }

    async fn freeze(
        &self,
        standby_id: &str,
        mut round: Round,
        budget: skep_proto::Duration,
    ) -> Result<(Round, CommitPoint), Status> {
        let budget = Duration::try_from(budget).unwrap_or_default();
        check_pause(budget).map_err(Status::invalid_argument)?;
        let names = Vec::from_iter(round.originals.iter().map(|source| source.name.clone()));
        let mut uploads = Vec::new();
        for name in &names {
            uploads.push(self.volumes.upload_lock(name).lock_owned().await);
        }
        let writers = self.volumes.writers(&names);
        let active = writers
            .iter()
            .filter(|(_, is_active)| **is_active)
            .map(|(id, _)| id.clone());
        let active = Vec::from_iter(active);
        let (pause, spools) = (self.session.pause(active).await?, self.places.spools());
        let standby_id = standby_id.to_owned();
        let (round, commit) = blocking(move || {
            let _uploads = uploads;
            let commit = round.freeze(pause, budget, &spools)?;
            round.append_descriptions(&standby_id, &commit.empty)?;
            Ok((round, commit))
        })
        .await?;
        if self
            .volumes
            .writers(&names)
            .keys()
            .any(|id| !writers.contains_key(id))
        {
            return Err(Status::aborted(
                "a task that writes to the volume started during the sync",
            ));
        }
        self.dirs(&round.originals).await?;
        for name in &names {
            self.volumes.remember(name).await;
        }
        Ok((round, commit))
    }
}
