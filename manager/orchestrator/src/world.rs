//! Helpers for tests with a simulated cluster.

mod objects;

use std::{sync::Arc, time::Duration};

use skep_model::{
    features::{CANARIES, FEATURES},
    labels::CANARY,
};
use skep_proto::v1::{
    Cluster, Node, ReplicatedService, Service, TaskState, node_spec::Availability, node_status,
    service_spec::Mode, update_status::UpdateState,
};
use skep_store::{By, Object, Store, Task};

use super::facts::{is_down, is_live, node_of, state};
use crate::{
    reconciler::{Trigger, View, Write},
    time::Time,
};

pub(super) use self::objects::container;
pub(super) use self::objects::{attach, image, network, node, service, service_of};
pub(super) use crate::simulation::Simulation as World;

/// The ID of the service that most tests use.
pub(super) const SERVICE: &str = "service";

/// The largest number of steps. If the cluster still changes after that, the test assumes that it never converges.
const STEPS: usize = 2000;

impl World {
    /// Creates a cluster with this number of ready nodes, named `n0`, `n1`, and so on.
    pub fn with_nodes(nodes: usize) -> Self {
        let empty = Store::new(Default::default).snapshot();
        let mut world = Self::new(&empty, Time::default() + Duration::from_secs(1000));
        let mut cluster = Cluster {
            id: "cluster".to_owned(),
            ..Cluster::default()
        };
        cluster.spec_mut().annotations_mut().name = "default".to_owned();
        cluster
            .spec_mut()
            .orchestration_mut()
            .task_history_retention_limit = 5;
        world.create(cluster);
        for n in 0..nodes {
            world.create(node(&format!("n{n}")));
        }
        world
    }

    /// Sets the clock forward. Nothing runs.
    pub fn advance(&mut self, by: Duration) {
        self.set_time(self.now() + by);
    }

    /// Sets the clock back.
    pub fn set_back(&mut self, by: Duration) {
        let since = self.now().saturating_since(Time::default());
        self.set_time(Time::default() + since.saturating_sub(by));
    }

    pub fn create<T: Object>(&mut self, object: T) {
        self.update(|tx| tx.create(object)).unwrap();
    }

    pub fn change<T: Object>(&mut self, id: &str, change: impl FnOnce(&mut T)) {
        self.update(|tx| {
            let mut object = T::clone(tx.get::<T>(id).unwrap());
            change(&mut object);
            tx.update(object)
        })
        .unwrap();
    }

    pub fn remove<T: Object>(&mut self, id: &str) {
        self.update(|tx| tx.remove::<T>(id)).unwrap();
    }

    /// Changes the service in the same way as `UpdateService`: with a new spec version and without
    /// an update status.
    pub fn update_service(&mut self, change: impl FnOnce(&mut Service)) {
        self.change::<Service>(SERVICE, |service| {
            service.previous_spec.clone_from(&service.spec);
            service.previous_spec_version = service.spec_version;
            service.spec_version = service.meta().version;
            service.update_status = None;
            change(service);
        });
    }

    pub fn scale(&mut self, replicas: u64) {
        self.update_service(|service| {
            service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService { replicas }));
        });
    }

    pub fn set_image(&mut self, image: &str) {
        self.update_service(|service| {
            service.spec_mut().task_mut().runtime = Some(container(image));
        });
    }

    /// Gives the service the label for canary updates, and the nodes their feature.
    pub fn use_canaries(&mut self) {
        let snapshot = self.snapshot();
        for node in snapshot.all::<Node>() {
            self.change::<Node>(&node.id, |node| {
                let description = node.description.get_or_insert_default();
                let labels = &mut description.engine.get_or_insert_default().labels;
                labels.insert(FEATURES.to_owned(), CANARIES.0.to_owned());
            });
        }
        self.update_service(|service| {
            let labels = &mut service.spec_mut().annotations_mut().labels;
            labels.insert(CANARY.name.to_owned(), "true".to_owned());
        });
    }

    pub fn node_state(&mut self, id: &str, state: node_status::State) {
        self.change::<Node>(id, |node| node.status_mut().set_state(state));
    }

    pub fn availability(&mut self, id: &str, availability: Availability) {
        self.change::<Node>(id, |node| node.spec_mut().set_availability(availability));
    }

    pub fn service(&self) -> Arc<Service> {
        self.snapshot().get::<Service>(SERVICE).unwrap().clone()
    }

    pub fn update_state(&self) -> UpdateState {
        let service = self.service();
        service
            .update_status
            .as_ref()
            .map_or(UpdateState::Unknown, |status| status.state())
    }

    /// Returns all tasks of the service, ordered by slot and age.
    pub fn tasks(&self) -> Vec<Arc<Task>> {
        let snapshot = self.snapshot();
        let mut tasks: Vec<_> = snapshot
            .find::<Task>(By::service(SERVICE))
            .cloned()
            .collect();
        tasks.sort_by_key(|task| (task.slot, super::facts::created_at(task), task.id.clone()));
        tasks
    }

    /// Returns the tasks of the service that are supposed to run, and do so on a node that is up.
    pub fn running(&self) -> Vec<Arc<Task>> {
        let snapshot = self.snapshot();
        let mut tasks = self.tasks();
        tasks.retain(|task| {
            is_live(task) && state(task) == TaskState::Running && !is_down(node_of(&snapshot, task))
        });
        tasks
    }

    /// Returns the slot, desired state and observed state of all tasks of the service.
    pub fn states(&self) -> Vec<(u64, TaskState, TaskState)> {
        let tasks = self.tasks();
        tasks
            .iter()
            .map(|task| (task.slot, task.desired_state(), state(task)))
            .collect()
    }

    /// Runs reconcilers and agents until nothing changes any more. Time does not pass.
    pub fn settle(&mut self) {
        self.settle_with(|_| {});
    }

    /// Like [`Self::settle`], and calls `look` after each step.
    pub fn settle_with(&mut self, mut look: impl FnMut(&Self)) {
        for _ in 0..STEPS {
            let decided = self.decide();
            let acted = self.act();
            look(self);
            if !decided && !acted {
                return;
            }
        }
        panic!("the cluster does not converge: {:?}", self.states());
    }

    /// Runs single steps until a condition is true. Time does not pass.
    pub fn until(&mut self, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..STEPS {
            if is_so(self) {
                return;
            }
            self.decide();
            self.act();
        }
        panic!("the condition was never met: {:?}", self.states());
    }

    /// Runs only the reconcilers until nothing changes any more.
    pub fn plan_only(&mut self) {
        let still = (0..STEPS).any(|_| !self.decide());
        assert!(still, "planning never ends: {:?}", self.states());
    }

    /// Lets `duration` pass. Reconcilers run at the times that they have requested.
    pub fn pass(&mut self, duration: Duration) {
        let end = self.now() + duration;
        loop {
            self.settle();
            let wake = self.next_wake().filter(|wake| *wake < end);
            let at = wake.unwrap_or(end);
            self.set_time(at);
            if wake.is_none() {
                self.settle();
                return;
            }
        }
    }

    /// Lets time pass until no reconciler requests another run, at most for an hour.
    pub fn rest(&mut self) {
        let start = self.now();
        self.settle();
        while let Some(wake) = self.next_wake() {
            assert!(
                wake < start + Duration::from_secs(3600),
                "the reconcilers are still active after an hour: {:?}",
                self.states()
            );
            self.set_time(wake);
            self.settle();
        }
    }

    /// Returns the writes that new reconcilers without any cache would propose now.
    pub fn fresh_writes(&self) -> Vec<Write> {
        let snapshot = self.snapshot();
        let view = View {
            snapshot: &snapshot,
            trigger: &Trigger::Resync,
            now: self.now(),
        };
        super::all()
            .iter_mut()
            .flat_map(|reconciler| reconciler.plan(&view).writes)
            .collect()
    }
}
