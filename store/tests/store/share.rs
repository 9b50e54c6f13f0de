//! Tasks share their equal parts in memory, whichever way they came into the store, and have the bytes of the wire type.

use std::{
    collections::HashSet,
    pin::pin,
    task::{Context, Waker},
};

use prost::Message as _;
use skep_proto::{
    Shared, Timestamp,
    v1::{self, StoreSnapshot, TaskSpec, Version},
};
use skep_store::{
    By, Error, Image, Snapshot, Store, Task, Tx, testing::ManualLog, testing::sample,
};

/// The number of tasks in the first two services of the sample.
const TASKS: u64 = 200;

/// A leader and a follower with the same log.
struct Pair {
    leader: Store,
    follower: Store,
    log: ManualLog,
}

impl Pair {
    fn new() -> Self {
        let [leader, follower] = [0, 1].map(|_| Store::new(Timestamp::default));
        let log = ManualLog::default();
        leader.lead(1, std::sync::Arc::new(log.clone()));
        Self {
            leader,
            follower,
            log,
        }
    }

    fn write(&self, transaction: impl FnOnce(&mut Tx) -> Result<(), Error>) {
        let mut write = pin!(self.leader.update(transaction));
        let mut context = Context::from_waker(Waker::noop());
        assert!(write.as_mut().poll(&mut context).is_pending());
        let entries = self.log.take(self.leader.snapshot().index(), 1);
        self.leader.apply(&entries).unwrap();
        self.follower.apply(&entries).unwrap();
        assert!(write.as_mut().poll(&mut context).is_ready());
    }

    /// Returns how many different specs each store has in memory for this service.
    fn copies(&self, service: &str) -> [usize; 2] {
        [&self.leader, &self.follower].map(|store| copies(&store.snapshot(), By::service(service)))
    }
}

fn copies(snapshot: &Snapshot, by: By<'_>) -> usize {
    let specs = snapshot
        .find::<Task>(by)
        .filter_map(|task| task.spec.as_ref());
    specs
        .map(|spec| std::ptr::from_ref::<TaskSpec>(spec))
        .collect::<HashSet<_>>()
        .len()
}

/// A task of the sample with a newer spec.
fn updated(number: u64) -> Task {
    let mut task = sample::task(number);
    task.id = sample::id(TASKS + number);
    task.spec_version = Some(Version { index: 99 });
    task.spec_mut().force_update = 1;
    task
}

#[test]
fn tasks_that_are_created_share_their_service_s_spec() {
    let pair = Pair::new();
    for number in (0..TASKS).rev() {
        pair.write(|tx| tx.create(sample::task(number)).map(drop));
    }
    for number in [0, TASKS - 1] {
        assert_eq!(pair.copies(&sample::service_of(number)), [1, 1]);
    }
}

#[test]
fn an_update_keeps_the_spec_unless_it_differs() {
    let pair = Pair::new();
    pair.write(|tx| (0..2).try_for_each(|n| tx.create(sample::task(n)).map(drop)));
    let service = sample::service_of(0);
    let change = |change: &dyn Fn(&mut Task)| {
        pair.write(|tx| {
            let mut task = Task::clone(tx.get(&sample::id(0)).unwrap());
            // This spec is equal, but has a separate allocation.
            task.spec = Some(Shared::from(task.spec().clone()));
            change(&mut task);
            tx.update(task).map(drop)
        });
    };
    change(&|task| task.status_mut().message = "stopped".to_owned());
    assert_eq!(pair.copies(&service), [1, 1]);
    change(&|task| task.spec_mut().force_update = 7);
    assert_eq!(pair.copies(&service), [2, 2]);
    for store in [&pair.leader, &pair.follower] {
        let seen = [0, 1].map(|n| {
            let snapshot = store.snapshot();
            snapshot
                .get::<Task>(&sample::id(n))
                .unwrap()
                .spec()
                .force_update
        });
        assert_eq!(seen, [7, 0]);
    }
}

#[test]
fn a_new_spec_is_shared_while_it_spreads() {
    let tasks = TASKS / 2;
    // The tasks are updated once in slot order, and once in mixed order.
    for step in [1, 37] {
        let pair = Pair::new();
        for number in 0..tasks {
            pair.write(|tx| tx.create(sample::task(number)).map(drop));
        }
        for number in 0..tasks {
            pair.write(|tx| tx.create(updated(number * step % tasks)).map(drop));
        }
        assert_eq!(pair.copies(&sample::service_of(0)), [2, 2]);
    }
}

#[test]
fn what_is_read_from_a_snapshot_is_shared() {
    let tasks = (0..TASKS).map(sample::task);
    let wire = StoreSnapshot {
        tasks: tasks
            .chain((0..TASKS).map(updated))
            .map(Into::into)
            .collect(),
        ..Default::default()
    };
    let images = [
        Image::decode(&wire.encode_to_vec()).unwrap(),
        Image::from(wire.clone()),
    ];
    for image in images {
        let store = Store::new(Timestamp::default);
        store.restore(1, image);
        let snapshot = store.snapshot();
        assert_eq!(
            copies(&snapshot, By::All),
            2,
            "both services have the same two specs"
        );
        let mut stored = snapshot.to_wire().tasks;
        let mut expected = wire.tasks.clone();
        for tasks in [&mut stored, &mut expected] {
            tasks.sort_by(|a, b| a.id.cmp(&b.id));
        }
        assert_eq!(stored, expected);
    }
}

#[test]
fn labels_and_networks_are_shared_too() {
    let pair = Pair::new();
    pair.write(|tx| (0..2).try_for_each(|n| tx.create(sample::connected_task(n)).map(drop)));
    for store in [&pair.leader, &pair.follower] {
        let snapshot = store.snapshot();
        let [a, b] = [0, 1].map(|n| snapshot.get::<Task>(&sample::id(n)).unwrap());
        assert!(std::ptr::eq(
            a.service_annotations(),
            b.service_annotations()
        ));
        assert_eq!(a.networks.len(), 2);
        for (a, b) in a.networks.iter().zip(&b.networks) {
            let (network, other) = (a.network.as_ref().unwrap(), b.network.as_ref().unwrap());
            assert!(network.is_shared_with(other));
            assert_ne!(a.addresses, b.addresses);
        }
    }
}

#[test]
fn a_stored_task_has_the_bytes_of_the_wire_type() {
    let mut full = sample::connected_task(0).to_wire();
    full.annotations_mut().name = "own".to_owned();
    full.endpoint
        .get_or_insert_default()
        .ports
        .push(v1::PortConfig::default());
    full.log_driver.get_or_insert_default().name = "none".to_owned();
    full.assigned_generic_resources
        .push(v1::GenericResource::default());
    full.job_iteration = Some(Version { index: 3 });
    full.volumes.push(v1::VolumeAttachment::default());
    full.networks[0]
        .driver_attachment_opts
        .insert("key".to_owned(), "value".to_owned());
    let bare = v1::Task {
        networks: vec![v1::NetworkAttachment::default()],
        ..Default::default()
    };
    for task in [full, bare] {
        assert_eq!(
            Task::from(task.clone()).encode_to_vec(),
            task.encode_to_vec()
        );
        let wire = StoreSnapshot {
            tasks: vec![task],
            ..Default::default()
        };
        let store = Store::new(Timestamp::default);
        store.restore(1, Image::decode(&wire.encode_to_vec()).unwrap());
        assert_eq!(store.snapshot().to_bytes(), wire.encode_to_vec());
        assert_eq!(store.snapshot().to_wire(), wire);
    }
}
