//! Tests of the tables, with a store and without a network.

use skep_store::Task;
use std::collections::BTreeMap;

use proptest::prelude::*;
use skep_model::{executor, labels, overlay, table_digest::TableDigest};
use skep_proto::{
    skep::TableChanges,
    v1::{task_spec::Runtime, task_status::RuntimeStatus, *},
};
use skep_store::{Event, Object, Route, Store, Subscription, testing::leading};
use tokio::runtime;

use super::{
    catalog::Catalog,
    entries::{self, Managers},
    tables::{MAX_PENDING, Tables},
};

const NODES: [&str; 3] = ["n0", "n1", "n2"];
const NETWORKS: [&str; 3] = ["ingress", "open", "back"];

struct World {
    runtime: runtime::Runtime,
    store: Store,
    subscription: Subscription,
    tables: Tables,
}

impl Drop for World {
    fn drop(&mut self) {
        self.store.follow();
    }
}

impl World {
    fn new() -> Self {
        let store = leading(|| crate::time::now().into());
        let mut world = Self {
            runtime: runtime::Builder::new_current_thread().build().unwrap(),
            subscription: store.watch([Route::All]).1,
            store,
            tables: Tables::default(),
        };
        NETWORKS.iter().for_each(|id| world.put(network(id)));
        for id in NODES {
            world.put(node(id, overlay::PLUGIN, &["ingress"]));
            world.tables.open(id, None);
        }
        world
    }

    fn put<T: Object>(&self, mut object: T) {
        let write = self.store.update(|tx| match tx.get::<T>(object.id()) {
            Some(old) => {
                object.meta_mut().clone_from(old.meta());
                tx.update(object)
            }
            None => tx.create(object),
        });
        self.runtime.block_on(write).unwrap();
    }

    fn remove<T: Object>(&self, id: &str) {
        let _ = self
            .runtime
            .block_on(self.store.update(|tx| tx.remove::<T>(id)));
    }

    fn apply(&mut self) -> Vec<String> {
        let event = self.subscription.try_next();
        match event {
            None => Vec::new(),
            Some(Event::Commits(commits)) => self.tables.apply(&commits),
            Some(Event::Lagged(snapshot)) => self
                .tables
                .reset(Catalog::new(&snapshot, Managers::default())),
        }
    }

    fn take(&mut self, node: &str) -> TableChanges {
        self.apply();
        self.tables.take(node).unwrap_or_default()
    }

    fn fresh(&self, node: &str) -> TableChanges {
        let mut tables = Tables::default();
        tables.reset(Catalog::new(&self.store.snapshot(), Managers::default()));
        tables.open(node, None);
        tables.take(node).unwrap()
    }
}

fn network(id: &str) -> Network {
    let mut network = Network {
        id: id.to_owned(),
        ..Default::default()
    };
    let spec = network.spec_mut();
    spec.annotations_mut().name = id.to_owned();
    (spec.ingress, spec.attachable) = (id == "ingress", id == "open");
    let option = "com.docker.network.driver.overlay.vxlanid_list";
    network.driver_state = Some(Driver {
        name: "overlay".to_owned(),
        options: [(option.to_owned(), "4096".to_owned())].into(),
    });
    network
}

fn attachments(networks: &[&str]) -> Vec<NetworkAttachment> {
    let attach = |id: &&str| NetworkAttachment {
        network: Some(network(id)),
        addresses: vec!["10.0.0.3/24".to_owned()],
        ..Default::default()
    };
    networks.iter().map(attach).collect()
}

fn node(id: &str, driver: &str, networks: &[&str]) -> Node {
    let mut node = Node {
        id: id.to_owned(),
        attachments: attachments(networks),
        ..Default::default()
    };
    let executor = if id == "n0" { executor::OCI } else { "docker" };
    let plugins = [("Network", driver), (executor::PLUGIN, executor)];
    let plugins = plugins.map(|(kind, name)| PluginDescription {
        r#type: kind.to_owned(),
        name: name.to_owned(),
    });
    let description = node.description.get_or_insert_default();
    description.hostname = format!("host-{id}");
    description.engine.get_or_insert_default().plugins = plugins.into();
    node
}

fn service(id: &str, networks: &[&str]) -> Service {
    let mut service = Service {
        id: id.to_owned(),
        ..Default::default()
    };
    service.spec_mut().annotations_mut().name = id.to_owned();
    for &network in networks {
        let endpoint = service.endpoint.get_or_insert_default();
        endpoint.virtual_ips.push(endpoint::VirtualIp {
            network_id: network.to_owned(),
            addr: "10.0.0.2/24".to_owned(),
        });
        let config = NetworkAttachmentConfig {
            target: network.to_owned(),
            ..Default::default()
        };
        match network {
            "ingress" => endpoint.ports.push(PortConfig::default()),
            _ => service.spec_mut().task_mut().networks.push(config),
        }
    }
    service
}

fn task(id: &str, node: &str, state: TaskState, networks: &[&str]) -> Task {
    let mut task = Task {
        id: id.to_owned(),
        service_id: "web".to_owned(),
        slot: 1,
        node_id: node.to_owned(),
        networks: attachments(networks).into_iter().map(Into::into).collect(),
        desired_state: TaskState::Running.into(),
        ..Default::default()
    };
    task.service_annotations_mut().name = "web".to_owned();
    task.status_mut().set_state(state);
    task.status_mut().applied_at = Some(Default::default());
    task
}

/// A table as a node keeps it: the entries as text, by network, type and ID.
#[derive(Debug, Default, PartialEq)]
struct Table(BTreeMap<(String, &'static str, String), String>);

impl Table {
    fn apply(&mut self, changes: &TableChanges) {
        let is_removed = |id: &str| changes.networks.iter().any(|it| it.removed && it.id == id);
        self.0
            .retain(|key, _| !changes.complete && !is_removed(&key.0));
        macro_rules! apply {
            ($($list:ident by $owner:ident),*) => {$(
                for entry in &changes.$list {
                    let key = (entry.$owner.clone(), stringify!($list), entry.id.clone());
                    match entry.removed {
                        true => self.0.remove(&key),
                        false => self.0.insert(key, format!("{entry:?}")),
                    };
                }
            )*};
        }
        apply!(nodes by id, networks by id, services by network_id, endpoints by network_id);
    }
}

proptest! {
    #[test]
    fn changes_add_up_to_a_fresh_table(
        steps in prop::collection::vec(
            (0..16, 0..6_usize, 0..4_usize, prop::sample::subsequence(&NETWORKS[..], 0..=3)),
            0..120,
        ),
    ) {
        let mut world = World::new();
        let mut tables = NODES.map(|_| Table::default());
        let mut woken = NODES.map(str::to_owned).to_vec();
        for (action, n, variant, networks) in steps {
            let (node_id, service_id) = (NODES[n % 3], ["web", "db"][n % 2]);
            match action {
                0..=3 => {
                    let states = [TaskState::Pending, TaskState::Assigned, TaskState::Running, TaskState::Failed];
                    let task = task(&format!("t{n}"), node_id, states[variant], &networks);
                    world.put(Task { service_id: service_id.to_owned(), ..task });
                }
                4 => world.remove::<Task>(&format!("t{n}")),
                5 if variant == 0 => world.remove::<Service>(service_id),
                5 => world.put(service(service_id, &networks)),
                6 if variant == 0 => world.remove::<Node>(node_id),
                6 | 7 => {
                    let mut node = node(node_id, if variant == 1 { "overlay" } else { overlay::PLUGIN }, &networks);
                    node.status_mut().addr = format!("192.0.2.{variant}");
                    node.spec_mut().availability = if n < 3 { 0 } else { node_spec::Availability::Drain.into() };
                    world.put(node);
                }
                8 if variant == 0 => world.remove::<Network>(NETWORKS[n % 3]),
                8 => world.put(network(NETWORKS[n % 3])),
                9 => {
                    let mut cluster = Cluster { id: "c".to_owned(), vxlanudp_port: n.try_into().unwrap(), ..Default::default() };
                    let labels = [(labels::MIX.name, variant % 2 == 1), (labels::ENCRYPT.name, variant == 3)];
                    cluster.spec_mut().annotations_mut().labels = labels.map(|it| (it.0.to_owned(), it.1.to_string())).into();
                    world.put(cluster);
                }
                _ => {
                    woken.extend(world.apply());
                    if woken.iter().any(|id| id == node_id) {
                        woken.retain(|id| id != node_id);
                        tables[n % 3].apply(&world.take(node_id));
                    }
                    let mut fresh = Table::default();
                    fresh.apply(&world.fresh(node_id));
                    prop_assert_eq!(&tables[n % 3], &fresh);
                }
            }
        }
    }
}

#[test]
fn a_changed_task_is_one_entry_for_the_nodes_of_its_network() {
    let mut world = World::new();
    let mut task = task("t", "n0", TaskState::Running, &["back"]);
    task.set_desired_state(TaskState::Complete);
    world.put(task.clone());
    assert!(NODES.map(|id| world.take(id))[0].endpoints[0].serving);
    for n in 0..=MAX_PENDING {
        world.put(Task {
            id: format!("t{n}"),
            ..task.clone()
        });
        world.apply();
    }
    assert!(world.take("n0").complete, "a slow node starts again");
    task.status_mut().message = overlay::STOPPING.to_owned();
    world.put(task);
    assert_eq!(world.apply(), ["n0"]);
    let mut changes = world.take("n0");
    assert!(!changes.endpoints.pop().unwrap().serving);
    assert_eq!(changes, TableChanges::default());
}

#[test]
fn a_node_that_has_its_table_receives_only_later_changes() {
    let mut world = World::new();
    world.put(service("web", &["ingress", "back"]));
    let mut moving = task("t", "n1", TaskState::Running, &["ingress", "back"]);
    world.put(moving.clone());
    world.put(task("own", "n0", TaskState::Running, &["back"]));
    let mut whole = world.take("n0");
    whole.endpoints.reverse();
    let earlier = TableDigest::parse(&TableDigest::of(&whole).text());
    world.tables.open("n0", earlier);
    assert_eq!(world.take("n0"), TableChanges::default());

    moving.set_desired_state(TaskState::Shutdown);
    world.put(moving);
    let changes = world.take("n0");
    assert_eq!((changes.complete, changes.endpoints.len()), (false, 2));
    world.tables.open("n0", earlier);
    assert_eq!(world.take("n0"), world.fresh("n0"));
}

#[test]
fn ports_and_attachable_networks_of_engines_are_left_alone() {
    let world = World::new();
    world.put(node("e", "overlay", &["ingress"]));
    world.put(service("web", &["ingress", "open"]));
    for (node, networks, services) in [("n0", 2, 1), ("e", 0, 0), ("n1", 2, 1)] {
        // Between the tasks of a stop-first update, there is only one that has ended.
        for state in [TaskState::Running, TaskState::Shutdown] {
            world.put(task(
                &format!("on-{node}"),
                node,
                state,
                &["ingress", "open"],
            ));
            let table = world.fresh("n2");
            assert_eq!(
                (table.networks.len(), table.services.len()),
                (networks, services)
            );
            assert!(table.nodes.iter().all(|node| node.id != "e"));
        }
    }
}

#[test]
fn an_endpoint_has_the_names_of_its_container() {
    let world = World::new();
    let names = |node, runtime| {
        let mut task = task("t", node, TaskState::Running, &["back"]);
        task.spec_mut().runtime = Some(runtime);
        task.status_mut().runtime_status = Some(RuntimeStatus::Container(ContainerStatus {
            container_id: "0123456789abcdef".to_owned(),
            ..Default::default()
        }));
        entries::task(&world.store.snapshot(), &task.into())[0]
            .names
            .join(" ")
    };
    let named = |hostname: &str| {
        Runtime::Container(ContainerSpec {
            hostname: hostname.to_owned(),
            ..Default::default()
        })
    };
    assert_eq!(names("n0", named("")), "web.1.t t");
    assert_eq!(names("n1", named("")), "web.1.t 0123456789ab");
    assert_eq!(names("n1", named("{{.Node.Hostname}}")), "web.1.t host-n1");
    assert_eq!(
        names("n1", Runtime::Attachment(Default::default())),
        "0123456789abcdef"
    );
}

#[test]
fn a_manager_that_connects_to_itself_has_the_address_that_others_reach() {
    let world = World::new();
    let mut node = node("n0", overlay::PLUGIN, &[]);
    node.status_mut().addr = "127.0.0.1".to_owned();
    world.put(node);
    let address = |managers: &_| {
        entries::node(&world.store.snapshot(), managers, "n0")
            .unwrap()
            .address
    };
    let mut managers = Managers::default();
    assert_eq!(address(&managers), "127.0.0.1");
    managers.resolved.insert("n0".into(), [192, 0, 2, 1].into());
    assert_eq!(address(&managers), "192.0.2.1");
    managers
        .advertised
        .insert("n0".into(), [192, 0, 2, 2].into());
    assert_eq!(address(&managers), "192.0.2.2");
}
