use skep_proto::{
    skep::{LocalVolume, StoredVolume, VolumeRecord},
    v1::{Driver, GlobalService, ReplicatedService, mount::Type},
};

use super::*;
use crate::labels::COMPOSE;

const DUMPING: &str = "dump=a restore=b";

/// Returns the service `shop_db` from words: mounts as `SOURCE:TARGET[:ro|:nfs]`, backup labels, and properties.
fn service(text: &str) -> Service {
    let (mut service, mut container) = (Service::default(), ContainerSpec::default());
    container.labels.insert(COMPOSE.name.into(), "true".into());
    let spec = service.spec_mut();
    spec.annotations_mut().name = "shop_db".into();
    spec.annotations_mut()
        .labels
        .insert(STACK.into(), "shop".into());
    for word in text.split_whitespace() {
        if let Some((name, value)) = word.split_once('=') {
            let labels = &mut spec.annotations_mut().labels;
            labels.insert(format!("skep.backup.{name}"), value.into());
        } else if let [source, target, options @ ..] = &Vec::from_iter(word.split(':'))[..] {
            let mut mount = Mount {
                source: source.to_string(),
                target: target.to_string(),
                readonly: options == ["ro"],
                ..Mount::default()
            };
            mount.set_type(match source.starts_with('/') {
                true => Type::Bind,
                false => Type::Volume,
            });
            if options == ["nfs"] {
                mount.volume_options.get_or_insert_default().driver_config = Some(Driver {
                    options: [("type".into(), "nfs".into())].into(),
                    ..Driver::default()
                });
            }
            container.mounts.push(mount);
        } else if word == "swarm" {
            container.labels.clear();
        } else if word == "global" {
            spec.mode = Some(Mode::Global(GlobalService {}));
        } else {
            let replicas = word.parse().unwrap();
            spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
        }
    }
    spec.task_mut().runtime = Some(Runtime::Container(container));
    service
}

#[test]
fn a_label_names_data_by_its_target_its_volume_or_its_host_path() {
    let (dumped, excluded) = (Treatment::Dumped("shop_db".into()), Treatment::Excluded);
    let node = Node {
        id: "n1".into(),
        ..Node::default()
    };
    for (text, name, expected) in [
        ("shop_rows:/data", "shop_rows", Some(&Treatment::Copied)),
        (
            "shop_rows:/data exclude=/data/",
            "shop_rows",
            Some(&excluded),
        ),
        ("shop_rows:/data exclude=rows", "shop_rows", Some(&excluded)),
        (
            "shop_rows:/data replaces=shop_rows",
            "shop_rows",
            Some(&dumped),
        ),
        ("a:/a b:/b replaces=/a", "b", Some(&Treatment::Copied)),
        ("/opt/db:/data", "/opt/db", None),
        (
            "/opt/db/:/data include=/opt/db",
            "/opt/db",
            Some(&Treatment::Copied),
        ),
        ("/opt/db:/data replaces=/data", "/opt/db", Some(&dumped)),
        (
            "3 pg{{.Task.Slot}}:/data exclude=/data",
            "pg3",
            Some(&excluded),
        ),
        (
            "global c{{.Node.ID}}:/data exclude=/data",
            "cn1",
            Some(&excluded),
        ),
        ("", "shop_rows.skep-restoring", Some(&excluded)),
        ("", "shop_local.restoring", Some(&Treatment::Copied)),
    ] {
        let coverage = Coverage::of(&[service(text)], std::slice::from_ref(&node));
        assert_eq!(coverage.treatment(name), expected, "{text}");
    }
}

#[test]
fn one_service_cannot_exclude_what_another_one_asks_for() {
    let mut services = ["/opt/db:/a exclude=/a", "/opt/db:/b include=/b"].map(service);
    for _ in 0..2 {
        assert!(Coverage::of(&services, &[]).covers("/opt/db"));
        services.reverse();
    }
}

#[test]
fn data_is_excluded_only_if_all_of_its_writers_say_so() {
    for (texts, is_covered) in [
        (["rows:/a", "rows:/b:ro exclude=/b"], true),
        (["rows:/a", "rows:/b exclude=/b"], true),
        (["rows:/a exclude=/a", "rows:/b exclude=/b"], false),
        (["rows:/a exclude=/a", "rows:/b:ro"], false),
    ] {
        let coverage = Coverage::of(&texts.map(service), &[]);
        assert_eq!(coverage.covers("rows"), is_covered, "{texts:?}");
    }
    let services = ["/opt/db:/a", "/opt/db:/b exclude=/b"].map(service);
    let gaps = Coverage::of(&services, &[]).gaps(&services, &Account::default());
    assert_eq!(gaps.len(), 1);
}

#[test]
fn writable_data_outside_the_backup_is_a_gap_until_a_label_names_it() {
    for (text, expected) in [
        ("rows:/data /opt/conf:/conf:ro /run/a.sock:/a.sock", None),
        ("/opt/db:/data", Some(Cause::NotIncluded)),
        ("/opt/db:/data include=/data", None),
        ("/opt/db:/data exclude=/opt/db", None),
        ("swarm /opt/db:/data", Some(Cause::NotTracked)),
        ("global /opt/db:/data", Some(Cause::NotTracked)),
        ("media:/data:nfs", Some(Cause::NotTracked)),
        ("media:/data:nfs exclude=media", None),
        ("swarm 2 own:/data", Some(Cause::PerNode)),
        ("swarm 2 own:/data exclude=own", None),
    ] {
        let (services, mut account) = ([service(text)], Account::default());
        account
            .0
            .volumes
            .extend(text.contains("own:").then(|| LocalVolume {
                name: "own".into(),
                record: Some(VolumeRecord::default()),
                users: vec!["shop_db".into()],
                ..LocalVolume::default()
            }));
        let gaps = Coverage::of(&services, &[]).gaps(&services, &account);
        let causes = Vec::from_iter(gaps.iter().map(|gap| gap.cause));
        assert_eq!(causes, Vec::from_iter(expected), "{text}");
        for gap in gaps {
            let followed = service(&format!("{text} exclude={}", gap.name));
            assert_eq!(problem(followed.spec()), None, "{}", gap.remedy());
        }
    }
}

#[test]
fn a_host_directory_with_files_stays_a_gap_after_its_service_is_removed() {
    for (name, empty, expected) in [
        ("/opt/db", false, Some(Cause::Unmounted)),
        ("/opt/db", true, None),
        ("rows", false, None),
    ] {
        let mut account = Account::default();
        account.0.volumes.push(LocalVolume {
            name: name.into(),
            main: true,
            record: Some(VolumeRecord {
                services: vec!["shop_db".into()],
                ..VolumeRecord::default()
            }),
            stored: Some(StoredVolume {
                empty,
                ..StoredVolume::default()
            }),
            ..LocalVolume::default()
        });
        let gaps = Coverage::default().gaps(&[], &account);
        assert_eq!(gaps.first().map(|gap| gap.cause), expected, "{name}");
    }
}

#[test]
fn labels_that_cannot_be_honoured_are_refused_with_a_remedy() {
    for (text, expected) in [
        (format!("a:/a {DUMPING} replaces=/a"), None),
        (format!("0 a:/a {DUMPING} replaces=/a"), None),
        (
            "a:/a dump=a&&b;c restore=d replaces=/a".to_owned(),
            Some("write ; or a new line"),
        ),
        (
            format!("a:/a {DUMPING}"),
            Some("set skep.backup.replaces too"),
        ),
        ("a:/a replaces=/a".into(), Some("set skep.backup.dump too")),
        (format!("2 a:/a {DUMPING} replaces=/a"), Some("one replica")),
        (
            format!("a:/a:nfs {DUMPING} replaces=/a"),
            Some("does not track /a"),
        ),
        (
            format!("a:/a {DUMPING} replaces=/a exclude=a"),
            Some("keep one"),
        ),
        (
            "a:/a b:/b exclude=/c".into(),
            Some("mounts no /c; use a path in the container (/a, /b)"),
        ),
        ("/opt/a:/a:ro include=/a".into(), Some("writable")),
        ("swarm /opt/a:/a include=/a".into(), Some("swarmctl deploy")),
    ] {
        let found = problem(service(&text).spec());
        assert_eq!(found.is_some(), expected.is_some(), "{text}: {found:?}");
        let mut both = found.iter().zip(expected);
        assert!(both.all(|(found, part)| found.contains(part)), "{found:?}");
    }
}
