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
            "shop_db gets the volume shop_other at /data; its data stays behind in shop_data. To carry it over, run `swarmctl volume export shop_data - | swarmctl volume import --yes shop_other -` afterwards",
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
