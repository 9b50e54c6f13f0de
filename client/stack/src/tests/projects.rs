//! Deploys beside a project of Docker Compose on the node `n2`.

use skep_model::service::container;
use skep_proto_internal::adoption::{
    AdoptionJournal, ComposeContainer, ComposeMount, ComposePort, ComposeProject, DataTransfer,
    FindProjectResponse, adoption_journal::Phase, compose_mount::Kind, data_transfer::Stage,
};

use super::{compose::World, planner::Laptop, *};
use crate::{
    adoption::{
        Adoption, search,
        switch::{Restart, check_return},
    },
    planner::{DeployOptions, Planned},
    rules::Scanned,
};

/// Reads `SOURCE:TARGET[:ro]`. A source without a slash is a volume.
fn mount(text: &str) -> ComposeMount {
    let parts = Vec::from_iter(text.split(':'));
    let is_bind = parts[0].starts_with('/');
    ComposeMount {
        kind: if is_bind { Kind::Bind } else { Kind::Volume }.into(),
        name: if is_bind { "" } else { parts[0] }.to_owned(),
        source: if is_bind {
            parts[0].to_owned()
        } else {
            format!("/docker/{}", parts[0])
        },
        target: parts[1].to_owned(),
        is_writable: parts.len() == 2,
    }
}

fn project(mounts: &str, is_running: bool) -> ComposeProject {
    let container = ComposeContainer {
        name: "shop-app-1".into(),
        service: "app".into(),
        number: 1,
        image: "docker.io/library/db:1".into(),
        digest: format!("sha256:{}", "a".repeat(64)),
        mounts: mounts.split_whitespace().map(mount).collect(),
        is_running,
        ..Default::default()
    };
    ComposeProject {
        node_id: "n2".into(),
        directory: "/srv/shop".into(),
        containers: vec![container],
        ..Default::default()
    }
}

fn adopt(project: ComposeProject, settings: &str) -> Result<Planned, Error> {
    let file = format!("services: {{app: {{{settings}}}}}\nvolumes: {{data: {{}}}}");
    let choices = DeployOptions {
        adoption: Some(Adoption {
            project,
            ..Default::default()
        }),
        ..Default::default()
    };
    Cluster::new().with_nodes().plan_from(
        Laptop::new(&[("compose.yaml", &file)]),
        Default::default(),
        &choices,
    )
}

#[test]
fn each_mount_with_data_finds_its_place_or_stops_the_adoption() {
    for (old, new, expected) in [
        ("shop_data:/d", "data:/d", Ok("/docker/shop_data>shop_data")),
        ("abc:/anonymous", "", Ok("/docker/abc>shop_app.anonymous.1")),
        (
            "/srv/shop/data:/d",
            "./data:/d",
            Ok("/srv/shop/data>shop_local.data"),
        ),
        (
            "/srv/shop/data:/d /srv/shop/data/db:/db:ro",
            "./data:/d, './data/db:/db:ro'",
            Ok("/srv/shop/data>shop_local.data"),
        ),
        (
            "/srv/shop/data:/d",
            "data:/d",
            Ok("/srv/shop/data>shop_data"),
        ),
        (
            "/mnt/db:/d /var/run/docker.sock:/s /srv/shop/conf:/c:ro",
            "/mnt/db:/d",
            Ok(""),
        ),
        ("/srv/shop/data:/d", "", Err("would not get that data")),
        (
            "/mnt/db:/d",
            "/mnt/other:/d",
            Err("would not get that data"),
        ),
        (
            "abc:/d/inner /srv/shop/data:/d",
            "./data:/d",
            Err("abc at /d/inner"),
        ),
        (
            "/srv/shop/a:/a /srv/shop/b:/b",
            "data:/a, data:/b",
            Err("use the same mounts"),
        ),
        (
            "/srv/shop/data:/d /srv/shop/data/x:/x",
            "./data:/d, /srv/shop/data/x:/x",
            Err("by its absolute path"),
        ),
    ] {
        match (
            adopt(
                project(old, true),
                &format!("image: 'db:1', volumes: [{new}]"),
            ),
            expected,
        ) {
            (Ok(planned), Ok(expected)) => {
                let transfers = planned.takeover.unwrap().transfers.into_iter();
                let transfers = Vec::from_iter(
                    transfers.map(|transfer| format!("{}>{}", transfer.source, transfer.volume)),
                );
                assert_eq!(transfers.join(" "), expected);
                assert!(
                    !planned.plan.homes.is_empty()
                        && planned.plan.homes.iter().all(|home| home.node_id == "n2"),
                    "{old}"
                );
            }
            (Err(error), Err(expected)) => {
                assert!(error.to_string().contains(expected), "{old}: {error}")
            }
            (found, _) => panic!("{old}: {:?}", found.map(|planned| planned.takeover)),
        }
    }
}

#[test]
fn the_stack_keeps_the_image_variables_and_node_of_a_container() {
    for (image, is_kept) in [("db:1", true), ("db:2", false)] {
        let planned = adopt(project("", true), &format!("image: '{image}'")).unwrap();
        assert_eq!(
            container(planned.plan.steps[0].spec.task())
                .unwrap()
                .image
                .contains('@'),
            is_kept
        );
        assert_eq!(planned.takeover.unwrap().keeps_images, is_kept);
    }
    for (entries, losses) in [("'KEY={{a}}', NEW=1", 0), ("KEY=b", 1), ("NEW=1", 1)] {
        let mut old = project("", true);
        old.containers[0].environment = [("KEY".to_owned(), "{{a}}".to_owned())].into();
        assert_eq!(
            adopt(old, &format!("image: a, environment: [{entries}]"))
                .unwrap()
                .losses
                .len(),
            losses,
            "{entries}"
        );
    }
    let error = adopt(project("", true), "image: a, network_mode: host").unwrap_err();
    assert!(error.to_string().contains("node.hostname == n2"), "{error}");
}

#[test]
fn another_port_a_lost_label_an_older_image_and_a_missing_file_need_consent() {
    let losses = |old: ComposeProject, settings: &str| {
        let losses = adopt(old, settings).unwrap().losses.into_iter();
        String::from_iter(losses.map(|loss| loss.text))
    };
    for (addresses, ports, is_loss) in [
        (&[""][..], "'80:3000'", false),
        (&["0.0.0.0", "::"], "'80:80'", false),
        (&["0.0.0.0"], "'0.0.0.0:80:80'", false),
        (&["::1"], "'[::1]:80:80'", false),
        (&["127.0.0.1"], "'127.0.0.1:80:80', 90", false),
        (&["127.0.0.1"], "'80:80'", true),
        (&[""], "'127.0.0.1:80:80'", true),
        (&[""], "'80:80/udp'", true),
        (&[""], "", true),
        (&[], "'80:80'", true),
    ] {
        let mut old = project("", true);
        old.containers[0].ports = Vec::from_iter(addresses.iter().map(|address| ComposePort {
            address: (*address).into(),
            published: 80,
            protocol: "tcp".into(),
        }));
        let found = losses(old, &format!("image: a, ports: [{ports}]"));
        assert_eq!(
            found.contains("would publish"),
            is_loss,
            "{addresses:?} {ports}: {found}"
        );
    }
    for (image, is_loss) in [
        ("db:1.25.4", true),
        ("db:v1.9-alpine", true),
        ("db:1.25", false),
        ("db:1.100", false),
        ("db:latest", false),
        ("other:1.0", false),
    ] {
        let mut old = project("", true);
        old.containers[0].image = "db:1.25.5".into();
        let found = losses(old, &format!("image: '{image}'"));
        assert_eq!(found.contains("the newer db:1.25.5"), is_loss, "{image}");
    }
    for (settings, is_loss) in [
        ("labels: {auth: '{{a}}', new: b}", false),
        ("deploy: {labels: {auth: '{{a}}'}}", false),
        ("labels: {}", true),
    ] {
        let mut old = project("", true);
        old.containers[0].labels = [("auth".to_owned(), "{{a}}".to_owned())].into();
        let found = losses(old, &format!("image: a, {settings}"));
        assert_eq!(found.contains("the labels auth"), is_loss, "{settings}");
    }
    let mut old = project("", true);
    old.files = vec!["/srv/shop/compose.yaml".into()];
    assert_eq!(losses(old.clone(), "image: a"), "");
    old.files.push("/srv/shop/compose.override.yaml".into());
    assert!(losses(old, "image: a").contains("compose.override.yaml"));
}

#[test]
fn another_command_needs_consent_and_is_not_shown() {
    for (settings, lost) in [
        ("entrypoint: /start, command: --requirepass beeswax", None),
        (
            "entrypoint: /start, command: --requirepass",
            Some("command"),
        ),
        ("entrypoint: /start", Some("command")),
        ("command: [--requirepass, beeswax]", Some("entrypoint")),
    ] {
        let mut old = project("", true);
        old.containers[0].entrypoint = vec!["/start".into()];
        old.containers[0].command = vec!["--requirepass".into(), "beeswax".into()];
        let losses = adopt(old, &format!("image: a, {settings}")).unwrap().losses;
        let text = String::from_iter(losses.into_iter().map(|loss| loss.text));
        let is_named = lost.map_or(text.is_empty(), |name| text.contains(name));
        assert!(is_named && !text.contains("beeswax"), "{settings}: {text}");
    }
    let added = adopt(project("", true), "image: a, command: serve").unwrap();
    assert!(added.losses.is_empty());
}

#[test]
fn another_user_and_a_lost_neighbour_need_consent() {
    let mut old = project("", true);
    old.containers[0].user = "70".into();
    let losses = |old: &ComposeProject, settings| adopt(old.clone(), settings).unwrap().losses;
    assert!(losses(&old, "image: a, user: '70'").is_empty());
    assert_eq!(losses(&old, "image: a").len(), 1);
    old.containers[0].neighbours = [("traefik".to_owned(), "proxy".to_owned())].into();
    let found = losses(&old, "image: a, user: '70'");
    assert!(
        found
            .iter()
            .any(|loss| loss.text.contains("traefik in proxy"))
    );
}

#[test]
fn a_project_blocks_a_new_stack_unless_it_has_been_replaced() {
    let found = |is_running, phase: Option<Phase>| {
        let journal = phase.map(|phase| AdoptionJournal {
            phase: phase.into(),
            ..Default::default()
        });
        FindProjectResponse {
            projects: vec![ComposeProject {
                journal,
                ..project("", is_running)
            }],
            ..Default::default()
        }
    };
    // The last two columns tell whether a plain deploy goes on, and whether `--adopt` adopts.
    for (is_running, phase, has_volumes, passes, adopts) in [
        (true, None, false, false, true),
        (false, None, false, false, true),
        (false, None, true, true, true),
        (true, None, true, false, true),
        (false, Some(Phase::Stopping), true, false, true),
        (false, Some(Phase::Switched), true, false, true),
        (false, Some(Phase::Done), false, true, false),
        (true, Some(Phase::Done), true, false, true),
    ] {
        let mut state = Cluster::new().with_nodes().0;
        state
            .labelled
            .extend(has_volumes.then(|| "shop_data".to_owned()));
        let found = found(is_running, phase);
        assert_eq!(
            search::check_absent(&state, &found).is_ok(),
            passes,
            "{found:?}"
        );
        assert_eq!(
            search::choose(&state, found.clone()).unwrap().is_some(),
            adopts,
            "{found:?}"
        );
    }
    let existing = Cluster::after(&["services: {app: {image: a}}"]).0;
    assert!(search::choose(&existing, found(true, None)).is_err());
    assert!(search::choose(&existing, FindProjectResponse::default()).is_err());
}

#[test]
fn a_hand_back_refuses_data_that_has_moved_or_that_others_use() {
    let project = project("/srv/shop/data:/d /mnt/files:/f shop_db:/db", false);
    let transfer = |volume: &str, stage: Stage| DataTransfer {
        volume: volume.into(),
        stage: stage.into(),
        ..Default::default()
    };
    let journal = AdoptionJournal {
        containers: project.containers.clone(),
        transfers: vec![
            transfer("shop_data", Stage::InVolume),
            transfer("shop_db", Stage::InPlace),
        ],
        ..Default::default()
    };
    // The volume or directory that is on another node, and the volume that another stack mounts.
    for (moved, shared, remedy) in [
        ("", "other", None),
        ("", "db", None),
        ("shop_data", "other", Some("volume move shop_data --to n2")),
        (
            "/mnt/files",
            "other",
            Some("volume use /mnt/files --node n2"),
        ),
        ("", "data", Some("remove that mount")),
    ] {
        let file = format!(
            "services: {{backup: {{image: a, volumes: ['{shared}:/d']}}}}\nvolumes: {{{shared}: {{}}}}"
        );
        let mut cluster = Cluster::after(&[&file]).with_nodes();
        cluster.0.services[0]
            .spec_mut()
            .annotations_mut()
            .labels
            .clear();
        for name in ["shop_data", "shop_db", "/mnt/files"] {
            cluster.record(name, if name == moved { "n1" } else { "n2" });
        }
        let errors = check_return(&cluster.0, &project, &journal, Restart::Always).join("\n");
        assert!(
            remedy.map_or(errors.is_empty(), |text| errors.contains(text)),
            "{moved} {shared}: {errors}"
        );
    }
    let (state, removed) = (Cluster::new().0, ComposeProject::default());
    assert!(check_return(&state, &removed, &journal, Restart::Never).is_empty());
    let errors = check_return(&state, &removed, &journal, Restart::IfSafe);
    assert!(errors[0].contains("--force-recreate"), "{errors:?}");
}

#[test]
fn the_expiry_of_a_failed_preview_passes_to_no_other_stack() {
    for adoption in [None, Some(Adoption::default())] {
        let mut cluster = Cluster::new().with_nodes();
        cluster.0.expiry = Some(Default::default());
        let laptop = Laptop::new(&[("compose.yaml", "services: {app: {image: a}}")]);
        let choices = DeployOptions {
            adoption,
            ..Default::default()
        };
        let error = cluster
            .plan_from(laptop, Default::default(), &choices)
            .map(drop)
            .unwrap_err();
        assert!(
            error.to_string().contains("stack expire shop --never"),
            "{error}"
        );
    }
}

#[test]
fn a_volume_that_compose_has_left_stops_a_deploy_that_lacks_the_other_data() {
    let file = "services: {app: {image: a, volumes: ['db:/db', './data:/d']}}\nvolumes: {db: {}}";
    for (holders, has_content, no_adopt, passes) in [
        (&["n2"][..], false, false, false),
        (&["n2"], true, false, true),
        (&["n2"], false, true, true),
        (&[], false, false, true),
    ] {
        let mut world = World {
            holders,
            ..Default::default()
        };
        world.wishes.no_adopt = no_adopt;
        world.wishes.sources = vec![Scanned {
            id: if has_content { "a" } else { "" }.to_owned(),
            has_content,
            ..Default::default()
        }];
        match Cluster::new().with_nodes().ruled(file, &world) {
            Ok(_) => assert!(passes),
            Err(error) => assert!(
                !passes && error.to_string().contains("docker compose create"),
                "{error}"
            ),
        }
    }
}

#[test]
fn after_a_hand_back_neither_a_deploy_nor_a_rollback_starts_without_the_data() {
    let mut cluster =
        Cluster::after(&["services: {app: {image: a}}", "services: {app: {image: b}}"]);
    cluster.0.history[0].spec = None;
    cluster.0.history[0].error = crate::history::HAND_BACK.to_owned();
    assert!(crate::history::earlier(&cluster.0, None).is_err());
    cluster.0.services.clear();
    assert!(search::check_absent(&cluster.0, &FindProjectResponse::default()).is_ok());
    cluster.0.history.pop();
    assert!(search::check_absent(&cluster.0, &FindProjectResponse::default()).is_err());
    assert!(crate::history::earlier(&cluster.0, Some(1)).is_err());
}
