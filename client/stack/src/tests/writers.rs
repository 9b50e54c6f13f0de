//! Changes that endanger the data in a volume.

use super::*;

fn file(service: &str, mount: &str, deploy: &str) -> String {
    format!(
        "services: {{{service}: {{image: db, volumes: ['{mount}'], deploy: {{{deploy}}}}}}}\nvolumes: {{data: , other: }}"
    )
}

#[test]
fn a_renamed_service_must_not_write_beside_its_old_self() {
    for (old, mount, deploy, prune, is_refused) in [
        ("", "data:/data", "", false, true),
        ("", "data:/data", "", true, false),
        ("", "data:/data:ro", "", false, false),
        ("", "other:/data", "", false, false),
        ("", "data:/data", "mode: replicated-job", false, false),
        ("", "data:/data", "replicas: 0", false, false),
        ("replicas: 0", "data:/data", "", false, false),
    ] {
        let cluster = Cluster::after(&[&file("db", "data:/data", old)]);
        let plan = cluster.plan(
            &file("postgres", mount, deploy),
            Choices {
                prune,
                ..Default::default()
            },
        );
        let error = plan.err().map(|error| error.to_string());
        let found = error.map(|text| text.contains("would both write to the volume shop_data"));
        assert_eq!(
            found,
            is_refused.then_some(true),
            "{old} {mount} {deploy} {prune}"
        );
    }
}

#[test]
fn a_service_that_leaves_its_volume_gets_a_warning() {
    for (mount, expected) in [
        ("data:/elsewhere", ""),
        (
            "other:/data",
            "shop_db gets the volume shop_other at /data; its data stays behind in shop_data. To carry it over, run `swarmctl volume export shop_data shop_data.tar` and `swarmctl volume import shop_other shop_data.tar` afterwards",
        ),
        (
            "other:/logs",
            "shop_db gets no named volume at /data; its data stays behind in shop_data",
        ),
    ] {
        let cluster = Cluster::after(&[&file("db", "data:/data", "")]);
        let plan = cluster
            .plan(&file("db", mount, ""), Choices::default())
            .unwrap();
        assert_eq!(plan.warnings.concat(), expected);
    }
}

#[test]
fn no_warning_advises_an_import_into_a_volume_with_data() {
    let mut cluster = Cluster::after(&[&file("db", "other:/data", "")]);
    cluster.record("shop_data", "n1");
    let plan = cluster.plan(&file("db", "data:/data", ""), Choices::default());
    let warnings = plan.unwrap().warnings.concat();
    assert!(
        warnings.contains("stays behind in shop_other") && !warnings.contains("import"),
        "{warnings}"
    );
}
