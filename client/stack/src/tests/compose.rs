//! The rules of Compose on a cluster with three nodes.

use skep_model::{
    ability::{self, Ability},
    features,
    labels::{NEAR, TOGETHER},
    service::container,
    upload::{self, Mode},
};
use skep_proto::{
    skep::{ImageFacts, LocalVolume, StoredVolume, UploadChanges, VolumeRecord},
    v1::{Node, NodeRole, ServiceSpec, node_status::State as NodeState},
};
use skep_proto_internal::inventory::Inventory;

use super::*;
use crate::{
    Switch, one_off,
    rules::{self, Findings, Obstacle, Questions, Scanned, Wishes},
};

fn node(id: &str, abilities: &[Ability]) -> Node {
    let mut node = Node {
        id: id.to_owned(),
        ..Default::default()
    };
    node.status_mut().set_state(NodeState::Ready);
    let description = node.description.get_or_insert_default();
    description.hostname = id.to_owned();
    let labels = &mut description.engine.get_or_insert_default().labels;
    labels.insert(features::FEATURES.to_owned(), features::of_this_version());
    ability::report(description, abilities.iter().copied());
    node
}

/// The world outside of the cluster's store.
#[derive(Default)]
pub(super) struct World {
    pub wishes: Wishes,
    /// The digest of all tags.
    pub digest: String,
    /// The nodes that have files in each volume and directory.
    pub holders: &'static [&'static str],
    /// The volumes that are on another node instead.
    pub holder_of: BTreeMap<&'static str, &'static str>,
    pub inventory: Inventory,
    pub changes: UploadChanges,
}

impl Cluster {
    pub(super) fn with_nodes(mut self) -> Self {
        let mut host = Network::default();
        host.spec_mut().annotations_mut().name = "host".to_owned();
        self.0.networks.push(host);
        self.0.nodes = ["n1", "n2", "n3"].map(|id| node(id, &Ability::ALL)).into();
        self
    }

    pub(super) fn record(&mut self, name: &str, node_id: &str) {
        let (name, node_id) = (name.to_owned(), node_id.to_owned());
        self.0.volumes.push(VolumeRecord {
            name,
            node_id,
            ..Default::default()
        });
        self.0.sort();
    }

    /// Plans a deploy. The image `db` has a volume at `/data`, and `web` a health check.
    pub(super) fn ruled(&self, file: &str, world: &World) -> Result<Plan, Error> {
        let (state, mut stack) = (&self.0, self.convert(file));
        rules::settle(state, &mut stack, &world.wishes);
        let (questions, mut findings) = (
            Questions::of(state, &stack, &world.wishes),
            Findings::default(),
        );
        for image in questions.images.into_keys() {
            let facts = ImageFacts {
                digest: world.digest.clone(),
                volumes: Vec::from_iter(image.starts_with("db").then(|| "/data".to_owned())),
                has_health_check: image.starts_with("web"),
                exposed_ports: Vec::from_iter(
                    image.starts_with("web").then(|| "3000/tcp".to_owned()),
                ),
                ..Default::default()
            };
            findings.images.insert(image, Ok(facts));
        }
        let copy = |id: &&str| LocalVolume {
            node_id: (*id).to_owned(),
            stored: Some(StoredVolume::default()),
            ..Default::default()
        };
        let copies = Vec::from_iter(world.holders.iter().map(copy));
        findings.account.0 = world.inventory.clone();
        for name in questions.places {
            let own = world.holder_of.get(&*name).map(|id| vec![copy(id)]);
            let found = own.unwrap_or_else(|| copies.clone()).into_iter();
            findings
                .account
                .0
                .volumes
                .extend(found.map(|copy| LocalVolume {
                    name: name.clone(),
                    ..copy
                }));
        }
        let uploads = questions.uploads.into_iter();
        findings
            .uploads
            .extend(uploads.map(|request| (request.volume, Ok(world.changes.clone()))));
        let extras = rules::complete(state, &mut stack, &world.wishes, &findings)?;
        let choices = Choices {
            force: world.wishes.force,
            ..Default::default()
        };
        let mut plan = Plan::new(state, stack.spec, stack.payloads, choices)?;
        plan.include(extras);
        Ok(plan)
    }

    pub(super) fn deploy(&mut self, file: &str, world: &World) -> Plan {
        let plan = self.ruled(file, world).unwrap();
        self.apply(&plan, Outcome::Done);
        plan
    }
}

fn first(file: &str) -> Plan {
    Cluster::new().with_nodes().deploy(file, &World::default())
}

fn sources(spec: &ServiceSpec) -> Vec<&str> {
    let mounts = &container(spec.task()).unwrap().mounts;
    mounts.iter().map(|mount| &*mount.source).collect()
}

pub(super) fn homes(plan: &Plan) -> String {
    plan.homes
        .iter()
        .map(|home| format!("{} on {}", home.name, home.node_id))
        .collect()
}

const ANONYMOUS: &str = "shop_db.data.{{.Task.Slot}}";

#[test]
fn a_volume_of_an_image_is_kept_unless_a_mount_has_its_data() {
    for (mounts, expected) in [
        ("", &[ANONYMOUS][..]),
        ("/data", &[ANONYMOUS]),
        ("named:/data", &["shop_named"]),
        ("named:/data/inner", &["shop_named", ANONYMOUS]),
        ("/srv/db:/data/", &["/srv/db"]),
    ] {
        let plan = first(&format!(
            "services: {{db: {{image: db, volumes: [{mounts}]}}}}\nvolumes: {{named: }}"
        ));
        assert_eq!(sources(&plan.steps[0].spec), expected, "{mounts}");
    }
}

#[test]
fn an_earlier_stack_gets_the_rules_with_its_next_change_and_keeps_them_in_a_rollback() {
    let file = "services: {db: {image: 'db:1', volumes: [/cache]}, web: {image: 'web:1'}}";
    let mut cluster = Cluster::after(&[file]).with_nodes();
    for _ in 0..2 {
        assert!(cluster.deploy(file, &World::default()).changes_nothing());
    }
    let plan = cluster.deploy(&file.replace("db:1", "db:2"), &World::default());
    assert_eq!(plan.steps[1].action, Action::Keep);
    let back = rollback::rollback(&cluster, None).unwrap();
    for db in [&plan.steps[0].spec, &back.steps[0].spec] {
        assert!(skep_model::compose::follows(db.task()));
        assert_eq!(sources(db), ["shop_db.cache.{{.Task.Slot}}", ANONYMOUS]);
    }
}

#[test]
fn a_stack_keeps_the_rules_of_swarm_if_a_node_would_ignore_the_others() {
    let stuck = || Some(Obstacle::Service("shop_db".to_owned()));
    for (deploy, role, expected) in [
        ("", NodeRole::Worker, None),
        ("mode: global", NodeRole::Worker, stuck()),
        (
            "placement: {constraints: [node.id==old]}",
            NodeRole::Worker,
            stuck(),
        ),
        (
            "",
            NodeRole::Manager,
            Some(Obstacle::Manager("old".to_owned())),
        ),
    ] {
        let (mut cluster, mut old) = (
            Cluster::new().with_nodes(),
            node("old", &[Ability::VolumeOptions]),
        );
        old.set_role(role);
        old.description
            .get_or_insert_default()
            .engine
            .as_mut()
            .unwrap()
            .labels
            .remove(features::FEATURES);
        cluster.0.nodes.push(old);
        let stack = cluster.convert(&format!(
            "services: {{db: {{image: db, deploy: {{{deploy}}}}}}}"
        ));
        assert_eq!(rules::obstacle(&cluster.0, &stack), expected, "{deploy}");
    }
}

#[test]
fn only_pull_follows_a_tag_and_a_rollback_returns_to_the_digest() {
    let (file, mut cluster) = ("services: {web: {image: web}}", Cluster::new().with_nodes());
    let digest = |letter: &str| format!("sha256:{}", letter.repeat(64));
    let image = |plan: &Plan| container(plan.steps[0].spec.task()).unwrap().image.clone();
    for (letter, pull, expected) in [
        ("a", false, Some("web".to_owned())),
        ("a", true, None),
        ("b", false, None),
        ("b", true, Some(format!("web@{}", digest("b")))),
        ("c", false, None),
    ] {
        let wishes = Wishes {
            pull,
            ..Default::default()
        };
        let plan = cluster.deploy(
            file,
            &World {
                wishes,
                digest: digest(letter),
                ..Default::default()
            },
        );
        assert_eq!(
            (!plan.changes_nothing()).then(|| image(&plan)),
            expected,
            "{letter} {pull}"
        );
    }
    assert_eq!(
        image(&rollback::rollback(&cluster, Some(1)).unwrap()),
        format!("web@{}", digest("a"))
    );
}

#[test]
fn only_a_service_without_data_runs_twice_and_returns_by_itself() {
    for (settings, expected) in [
        ("image: web", "StartFirst Rollback"),
        ("image: app", "StopFirst Rollback"),
        ("image: app, healthcheck: {test: x}", "StartFirst Rollback"),
        (
            "image: web, healthcheck: {disable: true}",
            "StopFirst Rollback",
        ),
        (
            "image: web, volumes: ['/srv/a:/a:ro', '/var/log:/log']",
            "StartFirst Rollback",
        ),
        ("image: web, volumes: ['/srv/a:/a']", "StopFirst Pause"),
        ("image: db, healthcheck: {test: x}", "StopFirst Pause"),
        (
            "image: web, ports: [{target: 1, published: 1, mode: host}]",
            "StopFirst Rollback",
        ),
        ("image: web, network_mode: host", "StopFirst Rollback"),
        (
            "image: web, deploy: {update_config: {order: stop-first}}",
            "StopFirst Rollback",
        ),
        (
            "image: web, deploy: {update_config: {failure_action: continue}}",
            "StartFirst Continue",
        ),
    ] {
        let plan = first(&format!("services: {{one: {{{settings}}}}}"));
        let update = plan.steps[0].spec.update.unwrap_or_default();
        assert_eq!(
            format!("{:?} {:?}", update.order(), update.failure_action()),
            expected,
            "{settings}"
        );
        assert_eq!(
            plan.doubled.len() == 1,
            expected.starts_with("StartFirst"),
            "{settings}"
        );
    }
}

fn has_canary(plan: &Plan) -> bool {
    let labels = &plan.steps[0].spec.annotations().labels;
    skep_model::labels::CANARY.get(labels) == Some(true)
}

#[test]
fn stateless_services_that_start_first_get_canary_updates_unless_their_file_sets_the_pace() {
    for (update, more, expected) in [
        ("", "", true),
        ("order: start-first, monitor: 20s", "", true),
        ("parallelism: 1", "", false),
        ("delay: 0s", "", false),
        ("order: stop-first", "", false),
        ("order: start-first", "volumes: ['/data']", false),
        ("order: start-first", "network_mode: host", false),
    ] {
        let settings = format!("image: web, deploy: {{update_config: {{{update}}}}}, {more}");
        let plan = first(&format!("services: {{one: {{{settings}}}}}"));
        assert_eq!(has_canary(&plan), expected, "{settings}");
    }
}

#[test]
fn a_service_of_an_earlier_release_gets_canary_updates_with_its_next_change() {
    let file = |value: &str| format!("services: {{one: {{image: web, environment: [A={value}]}}}}");
    let mut cluster = Cluster::new().with_nodes();
    let mut plan = first(&file("1"));
    let labels = &mut plan.steps[0].spec.annotations_mut().labels;
    labels.remove(skep_model::labels::CANARY.name);
    cluster.apply(&plan, Outcome::Done);
    let plan = |cluster: &Cluster, value| cluster.ruled(&file(value), &World::default()).unwrap();
    let unchanged = plan(&cluster, "1");
    assert!(unchanged.changes_nothing() && !has_canary(&unchanged));
    let changed = plan(&cluster, "2");
    assert!(has_canary(&changed));
    cluster.apply(&changed, Outcome::Done);
    assert!(plan(&cluster, "2").is_done(&cluster.0));
}

#[test]
fn services_that_share_data_get_one_node() {
    let file = |placement: &str| {
        format!(
            "services:
              app: {{image: app, volumes: ['bb:/b'], deploy: {{placement: {{{placement}}}}}}}
              backup: {{image: app, volumes: ['aa:/a:ro', 'bb:/b:ro']}}
              other: {{image: app, volumes: ['cc:/c']}}
              pg: {{image: app, volumes: ['aa:/a']}}\nvolumes: {{aa: , bb: , cc: }}"
        )
    };
    let near = |plan: &Plan| {
        Vec::from_iter(plan.steps.iter().map(|step| {
            NEAR.get(&step.spec.annotations().labels)
                .unwrap_or_default()
        }))
        .join(" ")
    };
    let mut cluster = Cluster::new().with_nodes();
    let plan = cluster
        .ruled(&file("constraints: [node.id==n3]"), &World::default())
        .unwrap();
    assert_eq!(
        [near(&plan), homes(&plan)],
        ["shop_aa shop_aa  shop_aa", "shop_aa on n3"]
    );
    cluster.record("shop_bb", "n2");
    assert_eq!(
        near(&cluster.ruled(&file(""), &World::default()).unwrap()),
        "shop_bb shop_bb  shop_bb"
    );
    cluster.record("shop_aa", "n1");
    let error = cluster
        .ruled(&file(""), &World::default())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("run `swarmctl volume move shop_bb --to n1`"),
        "{error}"
    );
}

#[test]
fn replicas_that_the_file_spreads_get_a_warning() {
    for (placement, is_spread) in [
        ("", false),
        ("max_replicas_per_node: 1", true),
        ("max_replicas_per_node: 2", false),
    ] {
        let plan = first(&format!(
            "services: {{app: {{image: app, volumes: ['/srv/a:/a'], deploy: {{replicas: 2, placement: {{{placement}}}}}}}}}"
        ));
        let is_apart = TOGETHER.get(&plan.steps[0].spec.annotations().labels) == Some(false);
        assert_eq!(
            [
                is_apart,
                plan.warnings.concat().contains("spreads the replicas")
            ],
            [is_spread; 2]
        );
    }
}

#[test]
fn a_directory_is_followed_only_while_it_holds_no_data() {
    let file = "services: {app: {image: app, volumes: ['./conf:/conf']}}";
    // The letters stand for files, a database, a request, and a conflict.
    let world = |id: &str| World {
        wishes: Wishes {
            sources: vec![Scanned {
                id: id.replace(['r', 'c'], ""),
                has_content: !id.is_empty(),
                has_database: id.contains('d'),
                is_requested: id.contains('r'),
                ..Default::default()
            }],
            ..Default::default()
        },
        changes: UploadChanges {
            conflicts: Vec::from_iter(id.contains('c').then(|| "a".to_owned())),
            ..Default::default()
        },
        ..Default::default()
    };
    for (earlier, now, expected) in [
        (None, "f1", Ok((Mode::Follow, "f1"))),
        (None, "", Ok((Mode::Once, ""))),
        (None, "d1", Ok((Mode::Once, ""))),
        (None, "d1r", Ok((Mode::Once, "d1"))),
        (Some("f1"), "f2", Ok((Mode::Follow, "f2"))),
        (
            Some("f1"),
            "f2c",
            Err("both you and the service have changed"),
        ),
        (Some("f1"), "f2cr", Ok((Mode::Follow, "f2"))),
        (Some("f1"), "", Ok((Mode::Follow, "f1"))),
        (Some("f1"), "d2", Ok((Mode::Follow, "f1"))),
        (Some(""), "f2", Ok((Mode::Once, ""))),
        (Some("d1r"), "d1r", Ok((Mode::Once, "d1"))),
        (Some("d1r"), "d2r", Err("swarmctl volume import")),
    ] {
        let mut cluster = Cluster::new().with_nodes();
        if let Some(earlier) = earlier {
            cluster.deploy(file, &world(earlier));
            cluster.record("shop_local.conf", "n1");
        }
        match (cluster.ruled(file, &world(now)), expected) {
            (Ok(plan), Ok(expected)) => {
                let (_, upload) = upload::of_task(plan.steps[0].spec.task()).next().unwrap();
                assert_eq!((upload.mode, &*upload.id), expected, "{earlier:?} {now}");
            }
            (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
            (found, _) => panic!("{earlier:?} {now}: {found:?}"),
        }
    }
}

#[test]
fn a_network_has_room_for_its_tasks() {
    let file = |replicas: u32| format!("services: {{app: {{image: app, scale: {replicas}}}}}");
    for (replicas, expected) in [(100, ""), (300, "0.0.0.0/22")] {
        let ipam = first(&file(replicas)).networks[0]
            .ipam
            .clone()
            .unwrap_or_default();
        assert_eq!(
            String::from_iter(ipam.configs.into_iter().map(|config| config.subnet)),
            expected
        );
    }
}

#[test]
fn a_named_service_brings_its_jobs_and_its_missing_dependencies() {
    let file = "services:
      cache: {image: app}
      migrate: {image: app}
      other: {image: app}
      web: {image: app, depends_on: {cache: {condition: service_started}, migrate: {condition: service_completed_successfully}}}";
    let mut cluster = Cluster::new().with_nodes();
    for expected in ["shop_cache shop_migrate shop_web", "shop_migrate shop_web"] {
        let names =
            crate::selection::select(&cluster.0, &cluster.convert(file), ["shop_web".to_owned()]);
        assert_eq!(Vec::from_iter(names).join(" "), expected);
        cluster.deploy(file, &World::default());
    }
}

#[test]
fn a_stopped_service_starts_as_it_was_and_can_run_a_command_on_its_data() {
    for deploy in [
        "replicas: 3",
        "mode: global, placement: {constraints: [node.id!=n1]}",
    ] {
        let plan = first(&format!(
            "services: {{db: {{image: db, ports: ['1:1'], deploy: {{{deploy}}}}}}}"
        ));
        let spec = &plan.steps[0].spec;
        let stopped = Switch::Stop.apply(spec).unwrap();
        assert_eq!(
            [Switch::Stop.apply(&stopped), Switch::Start.apply(spec)],
            [None, None]
        );
        assert_eq!(Switch::Start.apply(&stopped).as_ref(), Some(spec));
        let job = one_off::spec(&stopped, "x");
        assert_eq!(
            (sources(&job), &job.endpoint),
            (vec!["shop_db.data.1"], &None)
        );
        assert_eq!(job.task().placement, spec.task().placement);
    }
}

#[test]
fn a_name_of_another_stack_in_a_shared_network_gets_a_warning() {
    let mut cluster =
        Cluster::after(&["services: {db: {image: app}}\nnetworks: {default: {name: proxy}}"])
            .with_nodes();
    let blog = cluster.0.services[0].spec_mut().annotations_mut();
    (blog.name, blog.labels) = ("blog_db".to_owned(), Default::default());
    for (networks, is_warned) in [("default", false), ("default, proxy", true)] {
        let file = format!(
            "services: {{db: {{image: app}}, web: {{image: app, networks: [{networks}]}}}}\nnetworks: {{proxy: {{external: true}}}}"
        );
        let warnings = cluster.ruled(&file, &World::default()).unwrap().warnings;
        assert_eq!(
            warnings
                .concat()
                .contains("db is also a name of blog_db in the network proxy"),
            is_warned
        );
    }
}

#[test]
fn a_renamed_service_learns_where_its_anonymous_data_is() {
    let mut cluster = Cluster::new().with_nodes();
    cluster.deploy("services: {db: {image: db}}", &World::default());
    let plan = cluster.deploy("services: {pg: {image: db}}", &World::default());
    assert!(plan.warnings.concat().contains(
        "export shop_db.data.1 shop_db.data.1.tar` and `swarmctl volume import shop_pg.data.1 "
    ));
}

#[test]
fn a_service_with_data_that_becomes_global_gets_one_warning() {
    let mut cluster = Cluster::new().with_nodes();
    cluster.record("/srv/a", "n2");
    for is_warned in [true, false] {
        let file = "services: {app: {image: app, volumes: ['/srv/a:/a'], deploy: {mode: global}}}";
        let warnings = cluster.deploy(file, &World::default()).warnings;
        assert_eq!(
            warnings.concat().contains("only n2 has the data"),
            is_warned
        );
    }
}

#[test]
fn two_tasks_never_share_a_writable_directory_of_settings() {
    for (mode, expected) in [("rw", "StopFirst Rollback"), ("ro", "StartFirst Rollback")] {
        let mut world = World::default();
        world.wishes.sources.push(Scanned {
            has_content: true,
            ..Default::default()
        });
        let file = format!("services: {{web: {{image: web, volumes: ['./conf:/conf:{mode}']}}}}");
        let plan = Cluster::new().with_nodes().deploy(&file, &world);
        let update = plan.steps[0].spec.update.unwrap_or_default();
        assert_eq!(
            format!("{:?} {:?}", update.order(), update.failure_action()),
            expected
        );
    }
}
