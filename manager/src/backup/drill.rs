//! Turns the state of a backup into that of a [drill](skep_model::drill).

use skep_model::{
    drill::{BACKUP_TIME, DRILL},
    labels::{AFFINITIES, CONSTRAINTS, FAILOVER, Labels, STANDBY},
    placement::NOWHERE,
    resource::Kind as _,
    schedule::is_scheduled,
};
use skep_proto::{
    Timestamp,
    skep::ScheduleRecord,
    v1::{NodeStatus, StoreSnapshot, TaskSpec, node_status::State},
};
use skep_security::RootCa;

use crate::new_cluster::new_cluster;

/// The constraints that a drill keeps. Its servers need not meet any other.
const KEPT: [&str; 3] = ["node.role==manager", "node.role!=worker", NOWHERE];

/// Gives the cluster a new identity, and lets its services run on any one server.
pub(super) fn convert(store: &mut StoreSnapshot, id: &str, ca: &RootCa, time: Timestamp) {
    for cluster in &mut store.clusters {
        let new = new_cluster(id, ca);
        let original = std::mem::replace(&mut cluster.id, new.id.clone());
        let spec = cluster.spec_mut();
        // This also drops the addresses of external CAs.
        spec.ca_config.clone_from(&new.spec().ca_config);
        spec.task_defaults = None;
        let time = Timestamp { nanos: 0, ..time }.to_string();
        let labels = &mut spec.annotations_mut().labels;
        labels.extend([(DRILL.to_owned(), original), (BACKUP_TIME.to_owned(), time)]);
        cluster.root_ca = new.root_ca;
        cluster.network_bootstrap_keys = new.network_bootstrap_keys;
    }
    // Nothing can contact a node whose addresses it does not know.
    for node in &mut store.nodes {
        node.status = Some(NodeStatus {
            state: State::Down.into(),
            ..NodeStatus::default()
        });
        let labels = &mut node.spec_mut().annotations_mut().labels;
        labels.retain(|name, _| !name.starts_with("skep."));
    }
    // The backup job itself has usually been running at the time of the backup.
    let jobs = store.services.iter().filter(|one| is_scheduled(one.spec()));
    let jobs = Vec::from_iter(jobs.map(|job| job.id.clone()));
    store.tasks.retain(|task| !jobs.contains(&task.service_id));
    store
        .resources
        .retain(|one| one.kind != ScheduleRecord::NAME);
    for service in &mut store.services {
        for spec in service.spec.iter_mut().chain(&mut service.previous_spec) {
            relax_labels(&mut spec.annotations_mut().labels);
            relax(spec.task_mut());
        }
    }
    for task in &mut store.tasks {
        relax_labels(&mut task.service_annotations_mut().labels);
        relax(task.spec_mut());
        task.log_driver = None;
    }
}

fn relax_labels(labels: &mut Labels) {
    for name in [
        CONSTRAINTS.name,
        AFFINITIES.name,
        STANDBY.name,
        FAILOVER.name,
    ] {
        labels.remove(name);
    }
}

fn relax(task: &mut TaskSpec) {
    if let Some(placement) = &mut task.placement {
        let constraints = &mut placement.constraints;
        constraints.retain(|text| KEPT.contains(&&*text.replace(' ', "").to_lowercase()));
        placement.max_replicas = 0;
    }
    if let Some(resources) = &mut task.resources {
        resources.reservations = None;
    }
    task.log_driver = None;
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use skep_model::{drill, labels::ADDRESS};
    use skep_proto::v1::{ExternalCa, Node, Placement, Service};

    use super::*;

    #[test]
    fn a_drill_keeps_no_key_and_no_address_of_its_original() {
        let [old, new] = [(); 2].map(|()| RootCa::generate().unwrap());
        let (mut cluster, mut node) = (new_cluster("production", &old), Node::default());
        let config = cluster.spec_mut().ca_config.get_or_insert_default();
        config.external_cas.push(ExternalCa {
            url: "https://203.0.113.7".into(),
            ..ExternalCa::default()
        });
        node.status.get_or_insert_default().addr = "203.0.113.7".into();
        let labels = &mut node.spec_mut().annotations_mut().labels;
        labels.insert(ADDRESS.name.into(), "203.0.113.7".into());
        let token = cluster.root_ca().join_tokens().manager.clone();
        let mut store = StoreSnapshot {
            clusters: vec![cluster],
            nodes: vec![node],
            ..StoreSnapshot::default()
        };
        convert(&mut store, "rehearsal", &new, Timestamp::default());
        let cluster = &store.clusters[0];
        assert_eq!(
            (&*cluster.id, drill::original(cluster)),
            ("rehearsal", Some("production"))
        );
        let stored = store.encode_to_vec();
        for secret in [old.key_pem().unwrap(), token.as_bytes(), b"203.0.113.7"] {
            assert!(!stored.windows(secret.len()).any(|part| part == secret));
        }
    }

    #[test]
    fn services_fit_on_one_server_and_stopped_ones_stay_stopped() {
        let mut service = Service::default();
        service.spec_mut().task_mut().placement = Some(Placement {
            constraints: ["node.hostname==a", "node.role == manager", NOWHERE]
                .map(String::from)
                .into(),
            max_replicas: 1,
            ..Placement::default()
        });
        let mut store = StoreSnapshot {
            services: vec![service],
            ..StoreSnapshot::default()
        };
        convert(
            &mut store,
            "id",
            &RootCa::generate().unwrap(),
            Timestamp::default(),
        );
        let placement = store.services[0].spec().task().placement.clone().unwrap();
        assert_eq!(placement.constraints, ["node.role == manager", NOWHERE]);
        assert_eq!(placement.max_replicas, 0);
    }
}
