//! Overlay networks between stock engines. No manager runs on the host of an engine.
//!
//! The services use DNS round robin, because many kernels do not have IPVS, which virtual IP addresses need. The module
//! `mesh` tests those.

use std::{collections::BTreeSet, time::Duration};

use skep_proto::v1::{
    EndpointSpec, GlobalService, Network, NetworkAttachmentConfig, Service, ServiceSpec, Task,
    endpoint_spec::ResolutionMode, node_status::State, service_spec::Mode,
};
use skep_tests::{cluster::eventually, engines::Engine};

use crate::fixture::{Fixture, container};

/// The number of times that the same stack is created and removed.
const ROUNDS: usize = 100;

/// A web server that answers with the name of its task.
const SERVE: &str = "echo $NAME >/index.html && exec busybox httpd -f -p 80 -h /";

impl Fixture {
    /// Creates a service of web servers in a network. It has one task on each engine.
    async fn servers(&self, name: &str, network: &Network) -> Service {
        self.servers_by(name, network, |_| ()).await
    }

    /// Creates a service of web servers in a network. `adapt` changes its spec.
    pub async fn servers_by(
        &self,
        name: &str,
        network: &Network,
        adapt: fn(&mut ServiceSpec),
    ) -> Service {
        let change = |spec: &mut ServiceSpec| {
            let container = container(spec);
            container.command = ["sh", "-c", SERVE].map(str::to_owned).into();
            container.env = vec!["NAME={{.Task.Name}}".to_owned()];
            spec.task_mut().networks = vec![NetworkAttachmentConfig {
                target: network.id.clone(),
                ..Default::default()
            }];
            spec.endpoint = Some(EndpointSpec {
                mode: ResolutionMode::Dnsrr.into(),
                ..Default::default()
            });
            adapt(spec);
        };
        self.sleepers(name, self.engines.len() as u64, change).await
    }

    /// Waits until every container of `client` finds exactly the tasks of `server` by name, and reaches each of them.
    pub async fn reaches(&self, client: &Service, server: &Service, tasks: &[Task]) {
        let mut count = 0;
        for engine in &self.engines {
            for container in engine.containers_of(&client.id) {
                let container = container.split(' ').next().unwrap();
                finds(engine, container, server, tasks).await;
                count += 1;
            }
        }
        assert!(count > 0, "there is no client");
    }
}

/// Waits until a container finds exactly these tasks of a service by name, and reaches each of them.
async fn finds(engine: &Engine, container: &str, server: &Service, tasks: &[Task]) {
    let name = &server.spec().annotations().name;
    let addresses: BTreeSet<_> = tasks.iter().map(address).collect();
    for name in [format!("tasks.{name}"), name.clone()] {
        eventually(
            &format!("{name} at {addresses:?} in {}", engine.name()),
            async || (resolve(engine, container, &name) == addresses).then_some(()),
        )
        .await;
    }
    for task in tasks {
        let url = format!("http://{}/", address(task));
        let answer = eventually(&format!("an answer of {url}"), async || {
            // The time limit of `wget` itself crashes a static busybox.
            let get = format!("exec {container} busybox timeout 5 busybox wget -qO- {url}");
            let get: Vec<_> = get.split(' ').collect();
            engine.try_docker(&get).ok()
        })
        .await;
        let slot = match task.slot {
            0 => task.node_id.clone(),
            slot => slot.to_string(),
        };
        assert_eq!(answer, format!("{name}.{slot}.{}", task.id));
    }
}

/// Returns the address of a task in its only network.
fn address(task: &Task) -> String {
    let [attachment] = &task.networks[..] else {
        panic!("not one network: {task:?}");
    };
    let (address, _) = attachment.addresses[0].split_once('/').unwrap();
    address.to_owned()
}

/// Returns the addresses that a container finds for a name.
fn resolve(engine: &Engine, container: &str, name: &str) -> BTreeSet<String> {
    let lookup = ["exec", container, "busybox", "nslookup", "-type=a", name];
    let answer = engine.try_docker(&lookup).unwrap_or_default();
    // The first lines name the server. Then there are lines like `Address: 10.0.1.5`.
    let found = answer.split("Name:").skip(1);
    found
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("Address"))
        .filter_map(|line| line.split_once(": "))
        .filter_map(|(_, address)| address.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; the full run of CI includes it"]
async fn services_find_each_other_by_name_on_all_engines() {
    let Some(mut fixture) = Fixture::with_engines(2).await else {
        return;
    };
    let each = fixture.engines.len();
    let front = fixture.cluster.create_network("front").await;
    let web = fixture.servers("web", &front).await;
    let api = fixture.servers("api", &front).await;
    let (webs, apis) = (
        fixture.runs(&web, each).await,
        fixture.runs(&api, each).await,
    );
    let nodes: BTreeSet<_> = webs.iter().map(|task| &task.node_id).collect();
    assert_eq!(nodes.len(), each, "there is one task on each engine");
    fixture.reaches(&api, &web, &webs).await;
    fixture.reaches(&web, &api, &apis).await;

    fixture.cluster.scale(&web.id, 2 * each as u64).await;
    let webs = fixture.runs(&web, 2 * each).await;
    fixture.reaches(&api, &web, &webs).await;

    let change = |spec: &mut ServiceSpec| {
        container(spec).env.push("COLOUR=blue".to_owned());
    };
    let old: BTreeSet<_> = webs.iter().map(|task| task.id.clone()).collect();
    fixture.cluster.update(&web.id, change).await;
    eventually("tasks of the new spec", async || {
        let tasks = fixture.cluster.running(&web.id, 2 * each).await;
        (!tasks.iter().any(|task| old.contains(&task.id))).then_some(())
    })
    .await;
    let webs = fixture.runs(&web, 2 * each).await;
    fixture.reaches(&api, &web, &webs).await;

    // The next leader must give new tasks addresses that are free.
    let leader = fixture.cluster.leader().await;
    fixture.cluster.kill(&leader).await;
    fixture.cluster.scale(&web.id, 3 * each as u64).await;
    let webs = fixture.runs(&web, 3 * each).await;
    fixture.reaches(&api, &web, &webs).await;
    fixture.cluster.restart(&leader).await;

    // A restarted engine must find the others again through a manager.
    fixture.engines[0].restart();
    let name = fixture.engines[0].name();
    fixture.cluster.node_is(name, State::Ready).await;
    let node_id = fixture.engines[0].node_id();
    let has_ended =
        |task: &Task| task.node_id == node_id && webs.iter().any(|old| old.id == task.id);
    let webs = eventually("successors of the engine's tasks", async || {
        let tasks = fixture.runs(&web, 3 * each).await;
        (!tasks.iter().any(has_ended)).then_some(tasks)
    })
    .await;
    let everywhere = |spec: &mut ServiceSpec| spec.mode = Some(Mode::Global(GlobalService {}));
    let probe = fixture.servers_by("probe", &front, everywhere).await;
    fixture.runs(&probe, each).await;
    fixture.reaches(&probe, &web, &webs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_without_a_service_use_attachable_networks() {
    let Some(fixture) = Fixture::with_engines(2).await else {
        return;
    };
    let each = fixture.engines.len();
    let front = fixture.cluster.create_network("front").await;
    let web = fixture.servers("web", &front).await;
    let webs = fixture.runs(&web, each).await;
    let image = fixture.lab.image();
    for engine in &fixture.engines {
        let probe = engine.docker(&[
            "run",
            "--detach",
            "--network",
            "front",
            image,
            "sleep",
            "100000",
        ]);
        finds(engine, &probe, &web, &webs).await;
        engine.docker(&["rm", "--force", &probe]);
    }
    // The cluster forgets the attachments, so the network can be removed after its service.
    fixture.cluster.remove_service(&web.id).await;
    eventually("no attachment", async || {
        let tasks = fixture.cluster.tasks_in(&front.id).await;
        tasks.is_empty().then_some(())
    })
    .await;
    fixture.cluster.remove_network(&front.id).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; the full run of CI includes it"]
async fn r69_names_resolve_again_after_the_link_of_an_engine_was_cut() {
    let Some(fixture) = Fixture::with_engines(2).await else {
        return;
    };
    let each = fixture.engines.len();
    let front = fixture.cluster.create_network("front").await;
    let everywhere = |spec: &mut ServiceSpec| spec.mode = Some(Mode::Global(GlobalService {}));
    let web = fixture.servers_by("web", &front, everywhere).await;
    let api = fixture.servers_by("api", &front, everywhere).await;
    let webs = fixture.runs(&web, each).await;
    fixture.runs(&api, each).await;
    fixture.reaches(&api, &web, &webs).await;

    let cut = &fixture.engines[0];
    cut.cut();
    // The sleep sets the duration of the outage.
    tokio::time::sleep(Duration::from_secs(30)).await;
    cut.heal();
    fixture.cluster.node_is(cut.name(), State::Ready).await;
    let webs = fixture.runs(&web, each).await;
    fixture.runs(&api, each).await;
    fixture.reaches(&api, &web, &webs).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; the full run of CI includes it"]
async fn r70_a_stack_can_be_removed_and_created_again_at_once() {
    let Some(fixture) = Fixture::with_engines(2).await else {
        return;
    };
    let each = fixture.engines.len();
    for round in 0..ROUNDS {
        let front = fixture.cluster.create_network("front").await;
        let web = fixture.servers("web", &front).await;
        let api = fixture.servers("api", &front).await;
        // Most rounds end while the engines still create the network, some when everything runs.
        if round % 20 == 0 || round == ROUNDS - 1 {
            let webs = fixture.runs(&web, each).await;
            fixture.runs(&api, each).await;
            fixture.reaches(&api, &web, &webs).await;
        }
        for service in [&web, &api] {
            fixture.cluster.remove_service(&service.id).await;
        }
        fixture.cluster.remove_network(&front.id).await;
    }
    assert_eq!(
        fixture.cluster.networks().await,
        ["bridge", "host", "ingress"]
    );
    for engine in &fixture.engines {
        eventually("an engine without containers and networks", async || {
            let containers = engine.docker(&["ps", "--all", "--quiet"]);
            let networks = engine.docker(&["network", "ls", "--format", "{{.Name}}"]);
            let is_left = |name: &str| name == "front";
            (containers.is_empty() && !networks.lines().any(is_left)).then_some(())
        })
        .await;
    }
}
