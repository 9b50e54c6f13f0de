//! A cluster of three managers and one stock engine of each version.

use std::sync::Arc;

use skep_agent::executor::docker::{self, DockerExecutor};
use skep_proto::v1::{
    ContainerSpec, Node, Service, ServiceSpec, Task, node_spec::Availability, node_status::State,
    task_spec::Runtime,
};
use skep_tests::{
    cluster::{Cluster, eventually, spec},
    engines::{Engine, Lab, engine_versions},
};

pub struct Fixture {
    // These fields are dropped in this order.
    pub engines: Vec<Engine>,
    pub cluster: Cluster,
    pub lab: Lab,
}

impl Fixture {
    /// Starts the cluster with an engine of each version. Its managers run no tasks. Returns `None` if this machine
    /// cannot run stock engines.
    pub async fn start() -> Option<Self> {
        Self::with_engines(1).await
    }

    /// Starts the cluster with at least `count` engines. Several have the same version if there are too few versions.
    pub async fn with_engines(count: usize) -> Option<Self> {
        let lab = Lab::open()?;
        let ips = [1, 2, 3].map(|number| lab.manager_ip(number));
        let cluster = Cluster::at(&ips).await;
        for manager in cluster.managers() {
            cluster
                .set_availability(&manager, Availability::Drain)
                .await;
        }
        let object = cluster.object().await;
        let token = &object.root_ca().join_tokens().worker;
        // A follower forwards this call to the leader.
        let follower = cluster.follower().await;
        let versions = engine_versions();
        let count = count.max(versions.len());
        let engines: Vec<_> = versions
            .iter()
            .cycle()
            .take(count)
            .map(|version| {
                let engine = lab.engine(version);
                engine.join(token, &cluster.addr(&follower));
                engine
            })
            .collect();
        for engine in &engines {
            cluster.node_is(engine.name(), State::Ready).await;
        }
        Some(Self {
            engines,
            cluster,
            lab,
        })
    }

    /// Adds the Skep worker `worker-1`. It runs its tasks on an engine that is not in a swarm. Returns this engine.
    pub async fn drive(&mut self) -> Engine {
        let driven = self.lab.engine(&engine_versions()[0]);
        let engine = docker::Engine::connect(&driven.host()).await.unwrap();
        let executor = DockerExecutor::new(engine).await.unwrap();
        self.cluster.run_by(Arc::new(executor));
        self.cluster.add("worker-1", false).await;
        self.cluster.node_is("worker-1", State::Ready).await;
        driven
    }

    /// Returns the node object of an engine.
    pub async fn node(&self, engine: &Engine) -> Node {
        self.cluster.node_object(engine.name()).await
    }

    /// Creates a service of containers that only sleep.
    pub async fn sleepers(
        &self,
        name: &str,
        replicas: u64,
        change: impl Fn(&mut ServiceSpec),
    ) -> Service {
        let mut spec = spec(name, replicas, &["sleep", "100000"]);
        let container = container(&mut spec);
        container.image = self.lab.image().to_owned();
        container.stop_grace_period = Some(Default::default());
        change(&mut spec);
        self.cluster.create_service(spec).await
    }

    /// Waits until a service has exactly `count` running tasks and `count` running containers.
    pub async fn runs(&self, service: &Service, count: usize) -> Vec<Task> {
        let tasks = self.cluster.running(&service.id, count).await;
        eventually(&format!("{count} containers"), async || {
            let running: usize = self
                .engines
                .iter()
                .map(|engine| engine.containers_of(&service.id).len())
                .sum();
            (running == count).then_some(())
        })
        .await;
        tasks
    }

    /// Returns all containers of a service with their start times.
    pub fn containers(&self, service: &Service) -> Vec<String> {
        self.engines
            .iter()
            .flat_map(|engine| engine.containers_of(&service.id))
            .collect()
    }
}

/// Returns the container spec of a service.
pub fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    match &mut spec.task_mut().runtime {
        Some(Runtime::Container(container)) => container,
        other => panic!("not a container: {other:?}"),
    }
}
