//! Runs a scheduled job at the request of a user.

use skep_model::{
    drill,
    labels::{RESTORED, SCHEDULE},
    schedule::is_scheduled,
};
use skep_orchestrator::schedules;
use skep_proto::{
    skep::{JobRun, RunJobRequest, RunJobResponse, jobs_server::Jobs},
    v1::{Cluster, Service},
};
use skep_store::{By, Tx};
use tonic::{Request, Response, Status};

use super::{ApiError, Control, require, stored};

#[tonic::async_trait]
impl Jobs for Control {
    async fn run_job(
        &self,
        request: Request<RunJobRequest>,
    ) -> Result<Response<RunJobResponse>, Status> {
        let request = request.into_inner();
        require(&request.service_id)?;
        let run = Some(self.store.update(|tx| run_in(tx, &request)).await?);
        Ok(Response::new(RunJobResponse { run }))
    }
}

fn run_in(tx: &mut Tx, request: &RunJobRequest) -> Result<JobRun, ApiError> {
    let service = stored::<Service>(tx, &request.service_id)?;
    let name = &service.spec().annotations().name;
    let refuse = |text| Err(ApiError::FailedPrecondition(text));
    if !is_scheduled(service.spec()) {
        return refuse(format!(
            "service {name} has no schedule; `swarmctl service update --force {name}` runs its tasks again"
        ));
    }
    if let Some(why) = SCHEDULE.problem(&service.spec().annotations().labels) {
        return refuse(format!(
            "correct the label {SCHEDULE} of the service {name} first: {why}"
        ));
    }
    let is_restored = |it: &Cluster| it.spec().annotations().labels.contains_key(RESTORED);
    if tx.find::<Cluster>(By::All).any(|it| is_restored(it)) {
        return refuse(
            "jobs are paused because the cluster was restored from a backup; run `swarmctl \
             cluster resume`"
                .to_owned(),
        );
    }
    if tx
        .find::<Cluster>(By::All)
        .any(|cluster| drill::original(cluster).is_some())
    {
        return refuse("this cluster is a drill, which runs no cron job".to_owned());
    }
    schedules::check_writable(tx, &service)?;
    if !request.replace && schedules::is_running(tx, &service) {
        return refuse(format!(
            "the last run of {name} has not ended; wait for it, or stop it with --replace"
        ));
    }
    let now = tx.now();
    let service = schedules::store(tx, service, true, now.into(), Tx::update)?;
    Ok(JobRun {
        iteration: service.job_status.unwrap_or_default().job_iteration().index,
        started_at: Some(now),
        ..JobRun::default()
    })
}

#[cfg(test)]
mod tests;
