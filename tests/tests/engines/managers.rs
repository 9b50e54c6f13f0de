//! Stock engines as managers, together with our managers.

use std::time::{Duration, Instant};

use skep_client::{
    Access, Caller, Client,
    keys::{self, Key, Kind as KeyKind},
    resources::{self, Kind},
};
use skep_proto::{
    skep::grant::Role,
    v1::{CreateServiceRequest, ListServicesRequest, node_status::State, task_spec::Runtime},
};
use skep_tests::{
    cluster::eventually,
    engines::{Engine, engine_versions},
    users::{Port, connect, user},
};
use tonic::Code;

use crate::fixture::Fixture;

#[derive(Clone, PartialEq, prost::Message)]
struct Note {
    #[prost(uint32, tag = "1")]
    count: u32,
}

impl Kind for Note {
    const NAME: &str = "skep.note";
    const VERSION: u32 = 1;
}

impl Fixture {
    /// Connects to one of our managers as a member of the team of `stack`.
    async fn team(&self, manager: &str, stack: &str, is_read_only: bool) -> Client {
        let caller = Caller {
            name: "test".to_owned(),
            access: Access {
                is_read_only,
                stack: Some(stack.to_owned()),
            },
        };
        let socket = self.cluster.state_dir(manager).join("s.sock");
        Client::connect_as(&socket, &caller).await.unwrap()
    }

    /// Raises the count of the note of the stack `shop`, and returns it.
    async fn count(&self, manager: &str) -> u32 {
        let socket = self.cluster.state_dir(manager).join("s.sock");
        let client = Client::connect(&socket).await.unwrap();
        let note = resources::change(&client, "a", Some("shop"), |it: &mut Note| it.count += 1);
        note.await.unwrap().count
    }

    /// Promotes all engines to managers.
    async fn promote(&self) {
        let ours = self.cluster.managers().len();
        for engine in &self.engines {
            self.cluster.promote(engine.name()).await;
        }
        self.cluster.voters_are(ours + self.engines.len()).await;
    }

    /// Waits until there are `count` managers.
    async fn managers_are(&self, count: usize) {
        eventually(&format!("{count} managers"), async || {
            let nodes = self.cluster.node_objects().await.ok()?;
            let managers = nodes.iter().filter(|node| node.manager_status.is_some());
            (managers.count() == count).then_some(())
        })
        .await;
    }

    /// Creates a service with `docker service create` on an engine, and waits until it runs.
    async fn create_by(&self, engine: &Engine, name: &str) {
        let create = "service create --detach --no-resolve-image --replicas 2 --name";
        let mut words: Vec<_> = create.split(' ').collect();
        words.extend([name, self.lab.image(), "sleep", "100000"]);
        eventually("a leader that accepts a new service", async || {
            // An earlier call may have created the service although it has returned an error.
            let made = engine.try_docker(&words);
            let there = |text: &String| text.contains("already exists");
            (made.is_ok() || made.as_ref().is_err_and(there)).then_some(())
        })
        .await;
        let filter = format!("name={name}");
        let list = [
            "service",
            "ls",
            "--filter",
            &filter,
            "--format",
            "{{.Replicas}}",
        ];
        eventually("a service that runs", async || {
            (engine.try_docker(&list).ok()? == "2/2").then_some(())
        })
        .await;
    }
}

/// Returns the number of managers that an engine knows, and the host name of the leader.
fn managers(engine: &Engine) -> Option<(usize, String)> {
    let format = "{{.Hostname}} {{.ManagerStatus}}";
    let listed = engine
        .try_docker(&["node", "ls", "--format", format])
        .ok()?;
    let managers: Vec<_> = listed
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, status)| !status.is_empty())
        .collect();
    let leader = managers.iter().find(|(_, status)| *status == "Leader")?.0;
    Some((managers.len(), leader.to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn engines_become_managers_and_workers_again() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    // An election among stock managers takes ten seconds. With this heartbeat period, no node gets the state DOWN in
    // this time.
    fixture.cluster.set_heartbeat(Duration::from_secs(30)).await;
    let each = fixture.engines.len();
    let still = fixture.sleepers("still", each as u64, |_| ()).await;
    fixture.runs(&still, each).await;
    let containers = fixture.containers(&still);
    // The first log entries are removed, so new managers need a snapshot.
    fixture.cluster.set_snapshots(10, 2).await;
    for number in 0..30 {
        fixture
            .cluster
            .create_config(&format!("c{number}"), 10)
            .await;
    }
    fixture.promote().await;
    for engine in &fixture.engines {
        eventually("all managers", async || {
            (managers(engine)?.0 == 3 + each).then_some(())
        })
        .await;
        fixture
            .create_by(engine, &format!("by-{}", engine.name()))
            .await;
    }

    let leader = fixture.cluster.leader().await;
    let killed = Instant::now();
    fixture.cluster.kill(&leader).await;
    // The vote of an engine is needed. Engines ignore ordinary candidates for ten seconds.
    fixture.cluster.leader().await;
    assert!(
        killed.elapsed() < Duration::from_secs(8),
        "{:?}",
        killed.elapsed()
    );
    let more = fixture.sleepers("more", each as u64, |_| ()).await;
    fixture.runs(&more, each).await;
    for engine in &fixture.engines {
        fixture
            .create_by(engine, &format!("again-by-{}", engine.name()))
            .await;
    }
    fixture.cluster.restart(&leader).await;
    // From now on, the leader can be an engine.
    fixture.managers_are(3 + each).await;

    for engine in &fixture.engines {
        fixture.cluster.demote(engine.name()).await;
    }
    fixture.managers_are(3).await;
    for engine in &fixture.engines {
        let format = "{{.Swarm.ControlAvailable}} {{.Swarm.LocalNodeState}}";
        eventually("the engine to be an active worker", async || {
            let info = engine.try_docker(&["info", "--format", format]).ok()?;
            (info == "false active").then_some(())
        })
        .await;
        fixture.cluster.node_is(engine.name(), State::Ready).await;
    }
    assert_eq!(fixture.containers(&still), containers);
    let last = fixture.sleepers("last", each as u64, |_| ()).await;
    fixture.runs(&last, each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_leads_and_a_manager_of_ours_follows_and_leads_again() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    fixture.cluster.set_heartbeat(Duration::from_secs(30)).await;
    while fixture.engines.len() < 2 {
        let engine = fixture.lab.engine(&engine_versions()[0]);
        let object = fixture.cluster.object().await;
        let token = &object.root_ca().join_tokens().worker;
        engine.join(token, &fixture.cluster.addr("manager-1"));
        fixture.cluster.node_is(engine.name(), State::Ready).await;
        fixture.engines.push(engine);
    }
    let still = fixture.sleepers("still", 2, |_| ()).await;
    fixture.runs(&still, 2).await;
    let containers = fixture.containers(&still);
    // The engines get the note in a snapshot.
    assert_eq!(fixture.count("manager-1").await, 1);
    fixture.cluster.set_snapshots(10, 2).await;
    for number in 0..30 {
        fixture
            .cluster
            .create_config(&format!("c{number}"), 10)
            .await;
    }
    fixture.promote().await;
    let ours = fixture.cluster.leader().await;
    for name in fixture.cluster.managers() {
        if name != ours {
            fixture.cluster.demote(&name).await;
            fixture.cluster.steps_down(&name).await;
        }
    }
    fixture.cluster.voters_are(3).await;

    fixture.cluster.kill(&ours).await;
    let leader = eventually("an engine that leads", async || {
        let leader = managers(&fixture.engines[0])?.1;
        fixture
            .engines
            .iter()
            .position(|engine| engine.name() == leader)
    })
    .await;
    let (leader, other) = (&fixture.engines[leader], &fixture.engines[1 - leader]);
    fixture.create_by(leader, "under-an-engine").await;

    fixture.cluster.restart(&ours).await;
    let leader_id = leader.node_id();
    eventually("the restarted manager to catch up", async || {
        let status = fixture.cluster.node(&ours).manager()?.status();
        let led_by = status.borrow().leader.clone()?.node_id;
        let mut control = fixture.cluster.control_of(&ours).await;
        let services = control.list_services(ListServicesRequest::default());
        let services = services.await.ok()?.into_inner().services;
        let mut names = services
            .iter()
            .map(|service| &service.spec().annotations().name);
        (led_by == leader_id && names.any(|name| name == "under-an-engine")).then_some(())
    })
    .await;

    // The leader knows no limits, so our manager applies them.
    assert_eq!(fixture.count(&ours).await, 2);
    let reader = fixture.team(&ours, "shop", true).await;
    assert_eq!(resources::list::<Note>(&reader).await.unwrap().len(), 1);
    resources::remove::<Note>(&reader, "a").await.unwrap_err();
    let stranger = fixture.team(&ours, "other", false).await;
    assert_eq!(resources::list::<Note>(&stranger).await.unwrap(), []);
    let services = stranger
        .control()
        .list_services(ListServicesRequest::default())
        .await;
    assert_eq!(services.unwrap().into_inner().services, []);

    let port = Port::open(&fixture.cluster, &ours).await;
    let invitation = port
        .add("alice", user(Role::Deployer, "shop"), KeyKind::Invitation)
        .await;
    let key = Key::generate();
    let (key, _) = eventually("a login", async || {
        keys::log_in(&invitation, key.clone()).await.ok()
    })
    .await;
    let mut control = connect(&key).await.control();
    let mut create = async |image: &str| {
        let mut spec = skep_tests::cluster::spec("shop_web", 0, &[]);
        if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
            image.clone_into(&mut container.image);
        }
        control
            .create_service(CreateServiceRequest { spec: Some(spec) })
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    assert_eq!(create("process").await, Err(Code::PermissionDenied));
    // An image that a node has under this ID could belong to another stack.
    assert_eq!(
        create(fixture.lab.image()).await,
        Err(Code::PermissionDenied)
    );
    assert_eq!(create("web:1").await, Ok(()));
    let services = control.list_services(ListServicesRequest::default()).await;
    assert_eq!(services.unwrap().into_inner().services.len(), 1);

    // The remaining managers elect a new leader. This is usually ours, because it starts elections more often.
    for _ in 0..5 {
        let status = fixture.cluster.node(&ours).manager().unwrap().status();
        if status.borrow().leading {
            break;
        }
        let led_by = status.borrow().leader.clone().map(|leader| leader.node_id);
        let engines = fixture.engines.iter();
        for engine in engines.filter(|engine| Some(engine.node_id()) == led_by) {
            engine.cut();
            eventually("another leader", async || {
                let leader = status.borrow().leader.clone()?.node_id;
                (Some(leader) != led_by).then_some(())
            })
            .await;
            engine.heal();
        }
    }
    eventually("the manager of ours as the leader", async || {
        let known = |engine| managers(engine).is_some_and(|(_, name)| name == ours);
        (known(leader) && known(other)).then_some(())
    })
    .await;
    fixture.create_by(leader, "under-ours").await;
    assert_eq!(fixture.count(&ours).await, 3);
    assert_eq!(fixture.containers(&still), containers);
}
