//! The share of a network that one stack may use.
//!
//! A stack must leave addresses free in proportion to those that it has. So large stacks reach their limit first, and
//! small ones can still start and update their services.

use std::{collections::HashMap, sync::Arc};

use skep_model::{https, labels::STACK};
use skep_proto::v1::Annotations;
use skep_store::{By, Snapshot, Task};

use super::holdings::is_using;
use crate::{
    facts::{created_at, status_at},
    slot_id::SlotId,
};

/// The name of a stack. All services without a stack share the empty name.
pub(super) type Stack = Arc<str>;

/// Returns the stack of a service.
pub(super) fn stack_of(service: &Annotations) -> Stack {
    let stack = service.labels.get(STACK);
    stack.map_or_else(Stack::default, |stack| stack.as_str().into())
}

/// The purpose of an address. It decides how many addresses must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// A task that was waiting while its predecessor ended, or the proxy, which serves all stacks.
    Guaranteed,
    /// Any other task that replaces one. A stack at its limit can therefore still update and restart its tasks.
    Replacement,
    /// A virtual IP, or the first task of a slot.
    Addition,
}

impl Need {
    /// Returns the need of a new task for an address in a network.
    pub fn of(snapshot: &Snapshot, task: &Task, network_id: &str) -> Self {
        if https::is_proxy(task.service_annotations()) {
            return Self::Guaranteed;
        }
        let predecessors = in_slot(snapshot, task).filter(|other| {
            let mut networks = other.networks.iter();
            !other.node_id.is_empty() && networks.any(|own| own.network_id() == network_id)
        });
        match predecessors.max_by_key(|other| (is_using(other), status_at(other))) {
            Some(last) if !is_using(last) && status_at(last) >= created_at(task) => {
                Self::Guaranteed
            }
            Some(_) => Self::Replacement,
            None => Self::Addition,
        }
    }

    /// Returns the number of addresses that a stack with `held` addresses must leave free.
    pub fn reserve(self, held: u64) -> u64 {
        match self {
            Self::Guaranteed => 0,
            Self::Replacement => held / 8,
            Self::Addition => held / 4,
        }
    }
}

/// Returns the other tasks in the slot of a task.
pub(super) fn in_slot<'a>(
    snapshot: &'a Snapshot,
    task: &'a Task,
) -> impl Iterator<Item = &'a Task> {
    let by = match SlotId::of(snapshot, task) {
        SlotId::Number(number) => By::slot(&task.service_id, number),
        SlotId::Node(_) => By::node(&task.node_id),
    };
    let tasks = snapshot.find::<Task>(by).map(|other| &**other);
    tasks.filter(move |other| {
        !task.service_id.is_empty() && other.service_id == task.service_id && other.id != task.id
    })
}

/// The number of addresses that each stack has in one network.
#[derive(Debug, Default)]
pub(super) struct Shares(HashMap<Stack, Share>);

#[derive(Debug, Default)]
struct Share {
    all: u64,
    /// The addresses of tasks that are not on a node.
    unplaced: u64,
}

impl Shares {
    pub fn hold(&mut self, stack: &Stack, is_unplaced: bool) {
        let share = self.0.entry(stack.clone()).or_default();
        share.all += 1;
        share.unplaced += u64::from(is_unplaced);
    }

    pub fn release(&mut self, stack: &str, is_unplaced: bool) {
        if let Some(share) = self.0.get_mut(stack) {
            share.all -= 1;
            share.unplaced -= u64::from(is_unplaced);
            if share.all == 0 {
                self.0.remove(stack);
            }
        }
    }

    /// Returns the number of addresses that count towards the limit of a stack. The only stack in a network may fill it,
    /// but not with tasks that have no node.
    pub fn counted(&self, stack: &str) -> u64 {
        let mut stacks = self.0.keys();
        let has_others = stacks.any(|other| !other.is_empty() && **other != *stack);
        let share = self.0.get(stack);
        share.map_or(0, |share| {
            if has_others {
                share.all
            } else {
                share.unplaced
            }
        })
    }
}
