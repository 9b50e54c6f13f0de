//! The memory that the store uses, counted by the allocator.
#![allow(clippy::unwrap_used)] // A test that cannot go on should stop.

use std::alloc::System;

use cap::Cap;
use skep_proto::Timestamp;
use skep_store::{Image, Store, Task, testing::sample};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

const TASKS: u64 = 20_000;

/// The largest memory use of a task in bytes.
const BOUND: u64 = 1024;

#[test]
fn a_task_does_not_pay_for_its_networks_and_labels() {
    let store = Store::new(Timestamp::default);
    let mut wire = Vec::new();
    for number in 0..TASKS {
        prost::encoding::message::encode(4, &sample::connected_task(number), &mut wire);
    }
    let before = ALLOCATOR.allocated();
    store.restore(1, Image::decode(&wire).unwrap());
    let stored = (ALLOCATOR.allocated() - before) as u64 / TASKS;
    eprintln!(
        "{} bytes in a snapshot, {stored} in the store",
        wire.len() as u64 / TASKS
    );
    assert_eq!(store.snapshot().count::<Task>() as u64, TASKS);
    assert!(stored <= BOUND, "{stored} bytes");
}
