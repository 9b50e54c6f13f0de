//! Features of the API that are not implemented yet. Such requests are refused with the name of the
//! field.

use skep_proto::v1::{
    Cluster, ClusterSpec, ContainerSpec, KeyRotation, Mount, ServiceSpec, mount, task_spec::Runtime,
};

use super::ApiError;

/// Creates the error for a missing feature. `what` begins the sentence that ends with "not
/// supported yet".
pub(super) fn refuse(what: &str) -> ApiError {
    ApiError::unimplemented(format!("{what} not supported yet"))
}

/// Fails with the first feature in the list that the request uses.
fn refuse_any(asked: &[(bool, &str)]) -> Result<(), ApiError> {
    match asked.iter().find(|(asked, _)| *asked) {
        Some((_, what)) => Err(refuse(what)),
        None => Ok(()),
    }
}

/// Fails if a service uses a missing feature.
pub(super) fn service(spec: &ServiceSpec) -> Result<(), ApiError> {
    match &spec.task().runtime {
        Some(Runtime::Container(spec)) => container(spec),
        Some(Runtime::Generic(_)) => Err(refuse("TaskSpec: the generic runtime is")),
        Some(Runtime::Attachment(_)) | None => Ok(()),
    }
}

fn container(spec: &ContainerSpec) -> Result<(), ApiError> {
    let of_cluster = |mount: &Mount| mount.r#type() == mount::Type::Cluster;
    refuse_any(&[(
        spec.mounts.iter().any(of_cluster),
        "ContainerSpec: mounts of cluster volumes are",
    )])
}

/// Fails if an update of `stored` to `spec` uses a missing feature.
pub(super) fn cluster(
    stored: &Cluster,
    spec: &ClusterSpec,
    rotation: &KeyRotation,
) -> Result<(), ApiError> {
    let (old, new) = (stored.spec(), spec);
    let rotates_tokens = rotation.worker_join_token || rotation.manager_join_token;
    refuse_any(&[
        (
            new.raft().keep_old_snapshots != old.raft().keep_old_snapshots
                && new.raft().keep_old_snapshots > 0,
            "RaftConfig: keeping old snapshots is",
        ),
        (
            rotates_tokens && stored.fips,
            "KeyRotation: rotating the join tokens of a cluster in FIPS mode is",
        ),
    ])
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::*;

    use super::*;
    use crate::control::testing::{service_spec, text};

    #[test]
    fn a_service_of_containers_is_supported() {
        assert_eq!(text(service(&service_spec("web"))), "");
        let mut full = service_spec("web");
        full.update = Some(UpdateConfig::default());
        full.rollback = Some(UpdateConfig::default());
        full.endpoint = Some(EndpointSpec {
            ports: vec![PortConfig::default()],
            ..Default::default()
        });
        full.task_mut().networks = vec![NetworkAttachmentConfig::default()];
        full.task_mut().placement = Some(Placement {
            constraints: vec!["node.role==worker".into()],
            platforms: vec![Platform::default()],
            max_replicas: 2,
            preferences: vec![PlacementPreference::default()],
        });
        full.task_mut().resources = Some(ResourceRequirements {
            reservations: Some(Resources {
                generic: vec![GenericResource::default()],
                ..Default::default()
            }),
            ..Default::default()
        });
        full.task_mut().resource_references = vec![ResourceReference::default()];
        let Some(Runtime::Container(container)) = &mut full.task_mut().runtime else {
            panic!("not a container: {full:?}");
        };
        container.secrets = vec![SecretReference::default()];
        container.configs = vec![ConfigReference::default()];
        container.mounts = vec![Mount::default()];
        container.healthcheck = Some(HealthConfig::default());
        assert_eq!(text(service(&full)), "");
    }

    #[test]
    fn what_a_service_cannot_have_yet_is_named() {
        let check = |change: fn(&mut ServiceSpec), expected: &str| {
            let mut spec = service_spec("web");
            change(&mut spec);
            let error = service(&spec).unwrap_err();
            assert_eq!(error, ApiError::Unimplemented(expected.to_owned()));
        };
        fn container(spec: &mut ServiceSpec, change: impl FnOnce(&mut ContainerSpec)) {
            match &mut spec.task_mut().runtime {
                Some(task_spec::Runtime::Container(container)) => change(container),
                other => panic!("not a container: {other:?}"),
            }
        }
        check(
            |s| {
                s.task_mut().runtime = Some(Runtime::Generic(Default::default()));
            },
            "TaskSpec: the generic runtime is not supported yet",
        );
        check(
            |s| {
                container(s, |c| {
                    c.mounts = vec![Mount {
                        r#type: mount::Type::Cluster.into(),
                        ..Default::default()
                    }];
                });
            },
            "ContainerSpec: mounts of cluster volumes are not supported yet",
        );
    }

    #[test]
    fn what_a_cluster_cannot_change_yet_is_named() {
        let check = |change: fn(&mut Cluster, &mut ClusterSpec, &mut KeyRotation),
                     expected: &str| {
            let mut stored = Cluster::default();
            let mut spec = ClusterSpec::default();
            let mut rotation = KeyRotation::default();
            change(&mut stored, &mut spec, &mut rotation);
            assert_eq!(text(cluster(&stored, &spec, &rotation)), expected);
        };
        check(|_, _, _| {}, "");
        check(|_, _, rotation| rotation.worker_join_token = true, "");
        check(
            |_, spec, _| spec.raft_mut().keep_old_snapshots = 1,
            "RaftConfig: keeping old snapshots is not supported yet",
        );
        check(
            |stored, spec, _| {
                stored.spec_mut().raft_mut().keep_old_snapshots = 1;
                spec.raft_mut().keep_old_snapshots = 0;
            },
            "",
        );
        check(
            |_, spec, rotation| {
                spec.encryption_config_mut().auto_lock_managers = true;
                rotation.manager_unlock_key = true;
            },
            "",
        );
        check(
            |stored, _, rotation| {
                stored.fips = true;
                rotation.manager_join_token = true;
            },
            "KeyRotation: rotating the join tokens of a cluster in FIPS mode is not supported yet",
        );
    }
}
