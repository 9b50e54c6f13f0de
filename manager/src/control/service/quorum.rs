//! The labels of [quorums](skep_model::quorum) on services.

use skep_model::{
    features::QUORUMS,
    labels::{IGNORE_QUORUM, QUORUM},
};
use skep_orchestrator::features::managers_without;
use skep_proto::v1::ServiceSpec;
use skep_store::{By, Tx};

use crate::control::ApiError;

/// Whether an update changes nothing but [`IGNORE_QUORUM`]. It then applies to the update that is in progress.
pub(super) fn is_waiver(spec: &ServiceSpec, stored: &ServiceSpec) -> bool {
    let (mut spec, mut stored) = (spec.clone(), stored.clone());
    end_waiver(&mut stored);
    end_waiver(&mut spec).is_some() && spec == stored
}

/// Removes [`IGNORE_QUORUM`], so that neither a later update nor a rollback has it. Returns its value.
pub(super) fn end_waiver(spec: &mut ServiceSpec) -> Option<String> {
    spec.annotations.as_mut()?.labels.remove(IGNORE_QUORUM.name)
}

/// Checks the labels of a new spec. Clients send the stored [`IGNORE_QUORUM`] back, so that is only removed.
pub(super) fn admit(
    tx: &Tx,
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), ApiError> {
    let stored = |label| stored?.annotations().labels.get(label);
    if end_waiver(spec).is_some_and(|members| stored(IGNORE_QUORUM.name) != Some(&members)) {
        return Err(ApiError::InvalidArgument(format!(
            "label {IGNORE_QUORUM}: it cannot be a part of another change; remove it, and use --ignore-quorum"
        )));
    }
    let is_new =
        spec.annotations().labels.contains_key(QUORUM.name) && stored(QUORUM.name).is_none();
    match is_new.then(|| managers_without(tx.find(By::All), QUORUMS)) {
        Some(Some(names)) => Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} would ignore the label {QUORUM}; upgrade all managers first"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use skep_model::features::FEATURES;
    use skep_proto::v1::{control_server::Control as _, update_service_request::Rollback, *};

    use super::*;
    use crate::control::testing::*;

    fn member() -> ServiceSpec {
        ServiceSpec {
            annotations: labelled("db", QUORUM.name, "db"),
            ..service_spec("db")
        }
    }

    async fn create(swarm: &Swarm, spec: ServiceSpec) -> Result<Service, String> {
        let request = ask(CreateServiceRequest { spec: Some(spec) });
        let created = swarm.control.create_service(request).await;
        let created = created.map_err(|status| status.message().to_owned())?;
        Ok(created.into_inner().service.unwrap())
    }

    async fn update(
        swarm: &Swarm,
        service: &Service,
        rollback: Rollback,
        change: impl FnOnce(&mut ServiceSpec),
    ) -> Result<Service, String> {
        let mut spec = service.spec().clone();
        change(&mut spec);
        let request = ask(UpdateServiceRequest {
            service_id: service.id.clone(),
            service_version: service.meta().version,
            spec: Some(spec),
            rollback: rollback.into(),
        });
        let updated = swarm.control.update_service(request).await;
        let updated = updated.map_err(|status| status.message().to_owned())?;
        Ok(updated.into_inner().service.unwrap())
    }

    fn waive(spec: &mut ServiceSpec) {
        let labels = &mut spec.annotations_mut().labels;
        labels.insert(IGNORE_QUORUM.to_string(), "db.1".to_owned());
    }

    fn force(spec: &mut ServiceSpec) {
        spec.task_mut().force_update += 1;
    }

    #[tokio::test]
    async fn a_waiver_joins_the_current_update_and_ends_with_it() {
        for next in [Rollback::None, Rollback::Previous] {
            let swarm = Swarm::new();
            let created = create(&swarm, member()).await.unwrap();
            let updated = update(&swarm, &created, Rollback::None, force)
                .await
                .unwrap();
            let both = |spec: &mut ServiceSpec| {
                force(spec);
                waive(spec);
            };
            let refused = update(&swarm, &updated, Rollback::None, both).await;
            assert!(refused.unwrap_err().contains("use --ignore-quorum"));

            let waived = update(&swarm, &updated, Rollback::None, waive)
                .await
                .unwrap();
            assert!(end_waiver(&mut waived.spec().clone()).is_some());
            assert_eq!(waived.spec_version, updated.spec_version);
            assert_eq!(waived.previous_spec, created.spec);

            let later = update(&swarm, &waived, next, force).await.unwrap();
            assert_eq!(later.spec().annotations, member().annotations);
            assert_eq!(later.previous_spec, updated.spec);
        }
    }

    #[tokio::test]
    async fn the_label_is_refused_on_jobs_and_large_services_and_beside_an_older_manager() {
        let (swarm, mut job) = (Swarm::new(), member());
        job.mode = Some(service_spec::Mode::GlobalJob(GlobalJob {}));
        assert!(
            create(&swarm, job)
                .await
                .unwrap_err()
                .contains("cannot be members")
        );

        let mut large = member();
        skep_model::service::scale(&mut large, 101).unwrap();
        assert!(
            create(&swarm, large)
                .await
                .unwrap_err()
                .contains("at most 100")
        );

        let mut old = Node {
            id: "old".to_owned(),
            role: NodeRole::Manager.into(),
            ..Node::default()
        };
        let labels = &mut old
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default()
            .labels;
        labels.insert(FEATURES.to_owned(), "modes".to_owned());
        swarm.put(old).await;
        let refusal = create(&swarm, member()).await.unwrap_err();
        assert!(refusal.contains("upgrade all managers"), "{refusal}");
    }
}
