//! Deploys on nodes that already have data.

use skep_proto::skep::{LocalVolume, StoredVolume};
use skep_proto_internal::inventory::{
    ForeignContainer, InventoryNode, VolumeReport, inventory_node,
};

use super::{
    compose::{World, homes},
    *,
};

#[test]
fn data_that_a_node_has_already_is_found() {
    for (source, holders, expected) in [
        ("old", &["n2"][..], Ok("old on n2")),
        ("/srv/db", &["n3"], Ok("/srv/db on n3")),
        ("/srv/db", &[], Ok("")),
        ("old", &[], Err(true)),
    ] {
        let file = format!(
            "services: {{app: {{image: app, volumes: ['{source}:/a']}}}}\nvolumes: {{old: {{external: true}}}}"
        );
        let plan = Cluster::new().with_nodes().ruled(
            &file,
            &World {
                holders,
                ..Default::default()
            },
        );
        let found = plan
            .map(|plan| homes(&plan))
            .map_err(|error| error.to_string().contains("swarmctl volume create old"));
        assert_eq!(found, expected.map(str::to_owned), "{source} {holders:?}");
    }
}

/// Returns the records that a first deploy creates, or its error.
fn placed(mount: &str, deploy: &str, world: &World) -> String {
    let file = format!(
        "services: {{app: {{image: app, volumes: ['{mount}'], deploy: {{{deploy}}}}}}}\nvolumes: {{own: , old: {{external: true}}}}"
    );
    let plan = Cluster::new().with_nodes().ruled(&file, world);
    plan.map_or_else(
        |error| error.to_string(),
        |plan| format!("[{}]", homes(&plan)),
    )
}

#[test]
fn a_first_deploy_runs_on_the_only_copy_or_names_all_candidates() {
    let (two, all) = (&["n2", "n3"][..], &["n1", "n2", "n3"][..]);
    let on_n3 = "placement: {constraints: [node.id==n3]}";
    for (mount, deploy, holders, expected) in [
        ("own:/a", "", &["n2"][..], "[shop_own on n2]"),
        ("own:/a", "", &[], "[]"),
        ("own:/a", on_n3, &["n2"], "[shop_own on n2]"),
        ("own:/a", on_n3, two, "[shop_own on n3]"),
        ("own:/a", "", two, "n2, n3 each have files in shop_own"),
        ("own:/a", "", all, "n1, n2, n3 each have"),
        ("old:/a", "", two, "n2, n3 each have"),
        ("/srv/db:/a", "", all, "n1, n2, n3 each have"),
        ("/srv/db:/a:ro", "", two, "[]"),
        ("/etc/ssl:/a", "", all, "[]"),
        ("own:/a", "mode: global", two, "[]"),
        (
            "own:/a",
            "replicas: 2, placement: {max_replicas_per_node: 1}",
            two,
            "[]",
        ),
    ] {
        let found = placed(
            mount,
            deploy,
            &World {
                holders,
                ..Default::default()
            },
        );
        assert!(
            found.contains(expected),
            "{mount} {deploy} {holders:?}: {found}"
        );
    }
}

#[test]
fn a_first_deploy_stops_for_an_unreachable_node_and_for_a_foreign_writer() {
    let mut world = World::default();
    world.inventory.nodes.push(InventoryNode {
        id: "n2".to_owned(),
        state: inventory_node::State::Unreachable.into(),
        ..Default::default()
    });
    assert!(placed("own:/a", "", &world).contains("n2 does not answer"));
    let container = ForeignContainer {
        name: "shop-app-1".to_owned(),
        ..Default::default()
    };
    world.inventory.volume_reports.push(VolumeReport {
        name: "shop_own".to_owned(),
        node_id: "n2".to_owned(),
        writers: vec![container],
        ..Default::default()
    });
    assert!(placed("own:/a", "", &world).contains("on n2, the container shop-app-1"));
    assert_eq!(placed("own:/a:ro", "", &world), "[]");
    assert_eq!(
        placed("own:/a", "placement: {constraints: [node.id==n3]}", &world),
        "[]"
    );
}

#[test]
fn a_record_without_files_does_not_hide_the_data_of_another_node() {
    let file = "services: {app: {image: app, volumes: ['own:/a']}}\nvolumes: {own: }";
    let stored = |empty| {
        Some(StoredVolume {
            empty,
            ..Default::default()
        })
    };
    for (stored, generation, is_refused) in [
        (None, 0, true),
        (stored(true), 0, true),
        (stored(true), 1, false),
        (stored(false), 0, false),
    ] {
        let mut cluster = Cluster::new().with_nodes();
        cluster.record("shop_own", "n1");
        cluster.0.volumes[0].generation = generation;
        let mut world = World {
            holders: &["n2"],
            ..Default::default()
        };
        world.inventory.volumes.push(LocalVolume {
            name: "shop_own".to_owned(),
            node_id: "n1".to_owned(),
            record: cluster.0.volumes.first().cloned(),
            stored,
            main: true,
            answered: true,
            ..Default::default()
        });
        let error = cluster.ruled(file, &world).err();
        assert_eq!(
            error.map(|error| error.to_string().contains("volume use shop_own --node n2")),
            is_refused.then_some(true)
        );
    }
}

#[test]
fn a_first_deploy_stops_for_a_volume_in_an_engine_that_runs_no_tasks() {
    let mut world = World::default();
    world.inventory.volume_reports.push(VolumeReport {
        name: "shop_own".to_owned(),
        node_id: "n2".to_owned(),
        engine_path: "/engine/own".to_owned(),
        ..Default::default()
    });
    assert!(placed("own:/a", "", &world).contains("Docker on n2 has files in shop_own"));
    assert_eq!(
        placed(
            "own:/a",
            "labels: {skep.volumes.start-empty: 'true'}",
            &world
        ),
        "[]"
    );
}

#[test]
fn a_first_deploy_stops_if_the_engine_has_changed_a_volume_after_its_import() {
    let file = "services: {app: {image: app, volumes: ['own:/a']}}\nvolumes: {own: }";
    for engine_is_newer in [false, true] {
        let (mut cluster, mut world) = (Cluster::new().with_nodes(), World::default());
        cluster.record("shop_own", "n1");
        world.inventory.volumes.push(LocalVolume {
            name: "shop_own".to_owned(),
            node_id: "n1".to_owned(),
            main: true,
            ..Default::default()
        });
        world.inventory.volume_reports.push(VolumeReport {
            name: "shop_own".to_owned(),
            node_id: "n1".to_owned(),
            engine_path: "/engine/own".to_owned(),
            engine_is_newer,
            ..Default::default()
        });
        let error = cluster.ruled(file, &world).err();
        assert_eq!(
            error.map(|error| error.to_string().contains("has changed since its import")),
            engine_is_newer.then_some(true)
        );
    }
}

#[test]
fn a_first_deploy_stops_if_shared_data_is_on_several_nodes() {
    let file = "services: {app: {image: app, volumes: ['aa:/a', 'bb:/b']}, pg: {image: app, volumes: ['aa:/a']}}\nvolumes: {aa: , bb: }";
    let world = World {
        holder_of: [("shop_aa", "n1"), ("shop_bb", "n2")].into(),
        ..Default::default()
    };
    let error = Cluster::new()
        .with_nodes()
        .ruled(file, &world)
        .unwrap_err()
        .to_string();
    assert!(error.contains("volume create shop_bb --node n2"), "{error}");
}

#[test]
fn a_deploy_tells_what_a_recorded_volume_lacks() {
    for (declared, is_missed, holder, expected) in [
        ("", false, None, "so it starts empty"),
        ("", true, None, "[]"),
        ("external: true", false, None, "no longer exists on n1"),
        (
            "",
            false,
            Some("n2"),
            "n2 has files in own that no task sees",
        ),
    ] {
        let file = format!(
            "services: {{app: {{image: app, volumes: ['own:/a']}}}}\nvolumes: {{own: {{name: own, {declared}}}}}"
        );
        let (mut cluster, mut world) = (Cluster::new().with_nodes(), World::default());
        cluster.record("own", "n1");
        world.holder_of.extend(holder.map(|id| ("own", id)));
        world.inventory.volumes.push(LocalVolume {
            name: "own".to_owned(),
            node_id: "n1".to_owned(),
            record: Some(Default::default()),
            stored: holder.map(|_| StoredVolume::default()),
            main: true,
            answered: true,
            ..Default::default()
        });
        world.inventory.volume_reports.push(VolumeReport {
            name: "own".to_owned(),
            node_id: "n1".to_owned(),
            is_missed,
            ..Default::default()
        });
        let told = cluster.ruled(&file, &world).map_or_else(
            |error| error.to_string(),
            |plan| format!("{:?}", plan.warnings),
        );
        assert!(told.contains(expected), "{told}");
    }
}
