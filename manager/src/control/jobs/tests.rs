use skep_model::{features::FEATURES, labels::SCHEDULE, resource};
use skep_proto::{
    skep::{ScheduleRecord, job_run::State},
    v1::{control_server::Control as _, update_service_request::Rollback, *},
    warnings,
};
use tonic::Code;

use super::*;
use crate::control::testing::*;

fn job(schedule: &str) -> CreateServiceRequest {
    let spec = Some(ServiceSpec {
        annotations: labelled("backup", SCHEDULE.name, schedule),
        mode: Some(service_spec::Mode::GlobalJob(GlobalJob {})),
        ..service_spec("")
    });
    CreateServiceRequest { spec }
}

async fn create(swarm: &Swarm) -> String {
    let created = reply(swarm.control.create_service(ask(job("@every 1h"))).await);
    created.service.unwrap().id
}

async fn update(swarm: &Swarm, id: &str, rollback: Rollback, change: fn(&mut ServiceSpec)) {
    let mut service = Service::clone(&swarm.stored::<Service>(id).unwrap());
    change(service.spec_mut());
    let request = UpdateServiceRequest {
        service_version: service.meta().version,
        service_id: service.id,
        spec: service.spec,
        rollback: rollback.into(),
    };
    reply(swarm.control.update_service(ask(request)).await);
}

async fn run(swarm: &Swarm, id: &str, replace: bool) -> Result<Response<RunJobResponse>, Status> {
    let service_id = id.to_owned();
    let request = RunJobRequest {
        service_id,
        replace,
    };
    swarm.control.run_job(ask(request)).await
}

fn record(swarm: &Swarm) -> Option<ScheduleRecord> {
    let snapshot = swarm.store.snapshot();
    let found = snapshot.all::<Resource>().next();
    found.map(|it| resource::read(it).unwrap())
}

fn iteration(swarm: &Swarm, id: &str) -> u64 {
    let status = swarm.stored::<Service>(id).unwrap().job_status;
    status.unwrap().job_iteration().index
}

#[tokio::test]
async fn only_a_forced_update_runs_a_scheduled_job() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let first = record(&swarm).unwrap();
    assert_eq!(first.next.unwrap().seconds, NOW.seconds + 3600);
    update(&swarm, &id, Rollback::None, |_| {}).await;
    assert_eq!((record(&swarm), iteration(&swarm, &id)), (Some(first), 0));

    let force = |spec: &mut ServiceSpec| spec.task_mut().force_update += 1;
    update(&swarm, &id, Rollback::None, force).await;
    assert_eq!(iteration(&swarm, &id), 1);
    // A deploy resets the counter, and the rollback raises it again.
    update(&swarm, &id, Rollback::None, |it| {
        it.task_mut().force_update = 0
    })
    .await;
    update(&swarm, &id, Rollback::Previous, force).await;
    assert_eq!(iteration(&swarm, &id), 1);
    let status = swarm.stored::<Service>(&id).unwrap().update_status.clone();
    let completed = update_status::UpdateState::RollbackCompleted;
    assert_eq!(status.unwrap().state(), completed);
}

#[tokio::test]
async fn a_job_that_loses_its_schedule_runs_like_any_other() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    update(&swarm, &id, Rollback::None, |it| {
        it.annotations_mut().labels.clear()
    })
    .await;
    assert_eq!((record(&swarm), iteration(&swarm, &id)), (None, 1));
    let (_, text) = refusal(run(&swarm, &id, false).await);
    assert!(text.contains("has no schedule"), "{text}");
}

#[tokio::test]
async fn a_run_on_request_keeps_the_spec_and_stops_another_only_if_asked_to() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let (before, next) = (
        swarm.stored::<Service>(&id).unwrap(),
        record(&swarm).unwrap().next,
    );
    assert_eq!(
        reply(run(&swarm, &id, false).await).run.unwrap().iteration,
        1
    );
    let (code, text) = refusal(run(&swarm, &id, false).await);
    assert!(
        code == Code::FailedPrecondition && text.contains("--replace"),
        "{text}"
    );
    reply(run(&swarm, &id, true).await);
    let record = record(&swarm).unwrap();
    let states = Vec::from_iter(record.runs.iter().map(JobRun::state));
    assert_eq!(
        (states, record.next),
        (vec![State::Replaced, State::Running], next)
    );
    let after = swarm.stored::<Service>(&id).unwrap();
    assert_eq!((&after.spec, &after.previous_spec), (&before.spec, &None));
}

#[tokio::test]
async fn a_job_with_a_newer_record_can_be_changed_but_not_run() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let newer = swarm.store.update(|tx| {
        let mut stored = Resource::clone(tx.find::<Resource>(By::All).next().unwrap());
        stored.payload.as_mut().unwrap().type_url.push('0');
        tx.update(stored)
    });
    let newer = newer.await.unwrap();
    update(&swarm, &id, Rollback::None, |spec| {
        spec.annotations = labelled("backup", SCHEDULE.name, "@daily");
    })
    .await;
    let mut service = Service::clone(&swarm.stored::<Service>(&id).unwrap());
    service.spec_mut().task_mut().force_update += 1;
    let forced = ask(UpdateServiceRequest {
        service_version: service.meta().version,
        service_id: service.id,
        spec: service.spec,
        ..Default::default()
    });
    for (code, text) in [
        refusal(run(&swarm, &id, true).await),
        refusal(swarm.control.update_service(forced).await),
    ] {
        assert_eq!(code, Code::FailedPrecondition);
        assert!(text.contains("a newer version of Skep"), "{text}");
    }
    assert_eq!(swarm.stored::<Resource>(&newer.id), Some(newer));
    assert_eq!(iteration(&swarm, &id), 0);
}

#[tokio::test]
async fn a_job_whose_stored_schedule_is_invalid_is_not_run() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let mut service = Service::clone(&swarm.stored::<Service>(&id).unwrap());
    service.spec_mut().annotations = labelled("backup", SCHEDULE.name, "0 3 mon * *");
    swarm.store.update(|tx| tx.update(service)).await.unwrap();
    let (code, text) = refusal(run(&swarm, &id, true).await);
    assert_eq!(code, Code::FailedPrecondition);
    assert!(text.contains("correct the label skep.schedule"), "{text}");
    assert_eq!(iteration(&swarm, &id), 0);
}

#[tokio::test]
async fn a_run_does_not_fail_a_deploy_but_another_change_does() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let read = |rollback: Rollback| {
        let service = swarm.stored::<Service>(&id).unwrap();
        UpdateServiceRequest {
            service_id: id.clone(),
            service_version: service.meta().version,
            spec: service.spec.clone(),
            rollback: rollback.into(),
        }
    };
    for other in [Rollback::None, Rollback::Previous] {
        let (first, before_run) = (read(other), read(Rollback::None));
        reply(run(&swarm, &id, true).await);
        let after_run = read(Rollback::None);
        reply(swarm.control.update_service(ask(first)).await);
        for stale in [before_run, after_run] {
            let (_, text) = refusal(swarm.control.update_service(ask(stale)).await);
            assert_eq!(text, "update out of sequence");
        }
    }
}

#[tokio::test]
async fn a_restored_cluster_runs_no_job_before_it_is_resumed() {
    let swarm = Swarm::new();
    let id = create(&swarm).await;
    let mut cluster = Cluster {
        id: "cluster".to_owned(),
        ..Cluster::default()
    };
    cluster.spec_mut().annotations = labelled("default", RESTORED, "then");
    swarm.put(cluster).await;
    let (_, text) = refusal(run(&swarm, &id, true).await);
    assert!(text.contains("cluster resume"), "{text}");
}

async fn with_manager(engine: EngineDescription) -> Swarm {
    let swarm = Swarm::new();
    let description = Some(NodeDescription {
        hostname: "other".to_owned(),
        engine: Some(engine),
        ..Default::default()
    });
    let node = Node {
        id: "n1".to_owned(),
        role: NodeRole::Manager.into(),
        description,
        ..Default::default()
    };
    swarm.put(node).await;
    swarm
}

#[tokio::test]
async fn a_schedule_is_refused_beside_an_older_manager() {
    let swarm = with_manager(EngineDescription {
        labels: [(FEATURES.to_owned(), "modes".to_owned())].into(),
        ..Default::default()
    })
    .await;
    let (_, text) = refusal(swarm.control.create_service(ask(job("@daily"))).await);
    assert!(
        text.contains("on other does not support cron jobs"),
        "{text}"
    );
}

#[tokio::test]
async fn a_schedule_gets_a_warning_beside_a_manager_of_docker() {
    let swarm = with_manager(EngineDescription {
        plugins: vec![PluginDescription {
            r#type: "Network".to_owned(),
            name: "overlay".to_owned(),
        }],
        ..Default::default()
    })
    .await;
    let created = swarm.control.create_service(ask(job("@daily"))).await;
    let text = warnings::read(created.unwrap().metadata()).concat();
    assert!(
        text.contains("skep.schedule is not supported by other"),
        "{text}"
    );
}
