//! The data that an expiry deletes, and that a copy replaces.

use skep_proto_internal::expiry::StackExpiry;

use super::{compose::World, *};
use crate::{data_copy, expiry};

const FILE: &str = "
    services: {app: {image: db, volumes: [data:/d, wal:/w, fixed:/f, theirs:/t, /opt/files:/o]}}
    volumes: {data: {}, wal: {}, fixed: {name: fixed}, theirs: {external: true, name: shop_theirs}}";

fn shop() -> Cluster {
    let mut cluster = Cluster::new().with_nodes();
    for name in
        "shop_data shop_data.before-copy-1 shop_wal shop_app.data.1 fixed shop_theirs /opt/files"
            .split(' ')
    {
        cluster.record(name, "n1");
    }
    cluster.deploy(FILE, &World::default());
    cluster
}

#[test]
fn an_expiry_deletes_only_what_its_stack_has_created_and_no_other_uses() {
    let mut cluster = shop();
    let purged = |cluster: &Cluster, older: &[&str]| {
        let expiry = StackExpiry {
            older_volumes: older.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        let purge = expiry::purge(&cluster.0, &expiry);
        (
            Vec::from_iter(purge.volumes.into_iter().map(|copy| copy.name)).join(" "),
            purge.variables,
        )
    };
    assert_eq!(
        purged(&cluster, &[]),
        (
            "shop_app.data.1 shop_data shop_data.before-copy-1 shop_wal".to_owned(),
            false
        )
    );
    assert_eq!(
        purged(&cluster, &["shop_wal"]),
        (
            "shop_app.data.1 shop_data shop_data.before-copy-1".to_owned(),
            false
        )
    );
    let mut other = cluster.0.services[0].clone();
    other.spec_mut().annotations_mut().labels.clear();
    cluster.0.services.push(other);
    assert_eq!(
        purged(&cluster, &[]),
        ("shop_data.before-copy-1".to_owned(), false)
    );
}

#[test]
fn only_a_new_stack_can_get_an_expiry() {
    let mut cluster = shop();
    assert!(expiry::check(&Cluster::new().with_nodes().0).is_ok());
    assert!(expiry::check(&cluster.0).is_err());
    cluster.0.services.clear();
    assert!(expiry::check(&cluster.0).is_err(), "it has a history");
    cluster.0.expiry = Some(StackExpiry::default());
    assert!(expiry::check(&cluster.0).is_ok());
}

#[test]
fn a_copy_pairs_the_volumes_of_both_stacks_and_names_the_others() {
    let (source, mut target) = (shop(), Cluster::new().with_nodes());
    "staging".clone_into(&mut target.0.stack);
    assert!(
        data_copy::plan(&source.0, &target.0)
            .unwrap_err()
            .to_string()
            .contains("deploy it first")
    );
    let file = "
        name: staging
        services: {app: {image: db, volumes: [data:/d, fixed:/f]}}
        volumes: {data: {}, fixed: {name: fixed}}";
    for name in ["staging_data", "staging_app.data.1", "staging_wal", "fixed"] {
        target.record(name, "n2");
    }
    target.deploy(file, &World::default());
    let copy = data_copy::plan(&source.0, &target.0).unwrap();
    let pairs = Vec::from_iter(copy.sources.iter().map(|(to, from)| format!("{from} {to}")));
    assert_eq!(
        pairs,
        [
            "shop_app.data.1 staging_app.data.1",
            "shop_data staging_data"
        ]
    );
    let left = Vec::from_iter(
        copy.warnings
            .iter()
            .filter_map(|text| text.split(' ').next()),
    );
    assert_eq!(left, ["/opt/files", "fixed", "shop_theirs", "shop_wal"]);
    assert!(data_copy::plan(&source.0, &source.0).is_err());
}

#[test]
fn the_variables_of_an_expired_stack_stay_with_any_of_its_data() {
    for (mount, are_deleted) in [
        ("data:/d", true),
        ("/anonymous", true),
        ("wal:/d", false),
        ("/opt/files:/d:ro", true),
        ("/opt/files:/d", false),
        ("fixed:/d", false),
        ("theirs:/d", false),
    ] {
        let (mut cluster, volumes) = (
            Cluster::new().with_nodes(),
            FILE.lines().last().unwrap().trim(),
        );
        for name in ["shop_data", "fixed", "shop_theirs", "/opt/files"] {
            cluster.record(name, "n1");
        }
        cluster.deploy(
            &format!("services: {{app: {{image: a, volumes: ['{mount}']}}}}\n{volumes}"),
            &World::default(),
        );
        // A repeated removal finds only the history.
        cluster.0.services.clear();
        let expiry = StackExpiry {
            older_volumes: Vec::from_iter(mount.starts_with("wal").then(|| "shop_wal".to_owned())),
            ..Default::default()
        };
        assert_eq!(
            expiry::purge(&cluster.0, &expiry).variables,
            are_deleted,
            "{mount}"
        );
    }
}

#[test]
fn the_earlier_content_of_a_directory_is_not_mounted_inside_it() {
    let file = "services: {app: {image: a, volumes: ['./data:/d']}}";
    let mut cluster = Cluster::new().with_nodes();
    for suffix in ["", ".before-copy-1", ".before-failover-1"] {
        cluster.record(&format!("shop_local.data{suffix}"), "n1");
    }
    let stack = cluster.convert(file);
    let task = stack.spec.services[0].spec().task();
    let mounts = &skep_model::service::container(task).unwrap().mounts;
    let sources = Vec::from_iter(mounts.iter().map(|mount| &*mount.source));
    assert_eq!(sources, ["shop_local.data"]);
}
