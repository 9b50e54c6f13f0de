//! The changes between two snapshots, whose trees share most of their nodes.

use std::collections::BTreeMap;

use proptest::prelude::*;
use skep_proto::Timestamp;
use skep_store::{Error, Kind, Snapshot, Store, Task, testing::leading};

use crate::{futures, task};

const TASKS: u32 = 3000;

/// Creates or updates the tasks with these numbers, or removes them.
fn write(store: &Store, numbers: impl Iterator<Item = u32>, removes: bool) {
    let written = store.update(|tx| {
        for id in numbers.map(|number| format!("{number:04}")) {
            match tx.get::<Task>(&id).map(|stored| Task::clone(stored)) {
                Some(_) if removes => drop(tx.remove::<Task>(&id)?),
                Some(stored) => drop(tx.update(stored)?),
                None => drop(tx.create(task(&id, "n"))?),
            }
        }
        Ok::<_, Error>(())
    });
    futures(async { written.await.unwrap() });
}

fn tasks(snapshot: &Snapshot) -> BTreeMap<String, Task> {
    let all = snapshot.all::<Task>();
    all.map(|task| (task.id.clone(), Task::clone(task)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn the_changes_lead_from_the_earlier_snapshot_to_the_later_one(
        ranges in prop::collection::vec((0..TASKS, prop_oneof![1..3_u32, 1..300_u32], any::<bool>()), 1..12),
    ) {
        let store = leading(Timestamp::default);
        write(&store, (0..TASKS).step_by(2), false);
        let earlier = store.snapshot();
        for (first, count, removes) in ranges {
            write(&store, first..first + count, removes);
        }
        let mut found = tasks(&earlier);
        for change in store.snapshot().changes_since(&earlier.baseline(&[Kind::Task])) {
            let id = change.object().id().to_owned();
            match change.current::<Task>() {
                Some(task) => found.insert(id, Task::clone(task)),
                None => found.remove(&id),
            };
        }
        prop_assert!(found == tasks(&store.snapshot()));
        prop_assert_eq!(store.snapshot().changes_since(&earlier.baseline(&[Kind::Node])), []);
    }
}
