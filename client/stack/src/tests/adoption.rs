//! The first deploy over a stack of `docker stack deploy`, which ignores some settings of the file.

use super::*;

const PLAIN: &str = "services: {db: {image: db:1}}";
const FILE: &str = "services: {db: {image: db:1, shm_size: 1g}}";

/// Returns a cluster on which Docker's client has deployed [`FILE`].
fn of_docker() -> Cluster {
    let mut cluster = Cluster::new();
    let mut stack = cluster.convert(FILE);
    let service = &mut stack.spec.services[0];
    service.spec = Some(service.docker_spec.take().unwrap());
    let plan = Plan::new(&cluster.0, stack.spec, stack.payloads, Choices::default());
    cluster.apply(&plan.unwrap(), Outcome::Done);
    cluster.0.history.clear();
    cluster
}

#[test]
fn a_running_service_gets_the_ignored_settings_only_with_its_next_change() {
    let adopted = || {
        let mut cluster = of_docker();
        let plan = cluster.plan(FILE, Choices::default()).unwrap();
        cluster.apply(&plan, Outcome::Done);
        cluster
    };
    let changed = FILE.replace("db:1", "db:2");
    let larger = FILE.replace("1g", "2g");
    for (cluster, file, force, expected) in [
        (of_docker(), FILE, false, "db Keep"),
        (adopted(), FILE, false, "db Keep"),
        (adopted(), FILE, true, r#"db Update(["forced"])"#),
        (
            adopted(),
            &changed,
            false,
            r#"db Update(["image", "labels"])"#,
        ),
        (adopted(), &larger, false, r#"db Update(["labels"])"#),
        // The user has just added the setting.
        (
            Cluster::after(&[PLAIN]),
            FILE,
            false,
            r#"db Update(["labels"])"#,
        ),
    ] {
        let plan = cluster
            .plan(
                file,
                Choices {
                    force,
                    ..Default::default()
                },
            )
            .unwrap();
        assert_eq!(actions(&plan), [expected], "{file}");
        let is_warned = plan.warnings.concat().contains("keeps running without");
        assert_eq!(is_warned, expected == "db Keep", "{file}");
    }
}

#[test]
fn a_digest_that_docker_has_found_stays_until_the_file_names_another_image() {
    let mut cluster = Cluster::after(&[PLAIN]);
    let task = cluster.0.services[0].spec_mut().task_mut();
    let Some(skep_proto::v1::task_spec::Runtime::Container(container)) = &mut task.runtime else {
        panic!("{task:?}");
    };
    container.image = format!("db:1@sha256:{}", "a".repeat(64));
    for (file, expected) in [
        (PLAIN, "db Keep"),
        (&PLAIN.replace("db:1", "db:2"), r#"db Update(["image"])"#),
    ] {
        assert_eq!(
            actions(&cluster.plan(file, Choices::default()).unwrap()),
            [expected]
        );
    }
}
