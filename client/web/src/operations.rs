//! Runs the changes of stacks apart from the requests, so that they go on if the browser leaves.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use http::StatusCode;
use serde::Serialize;
use skep_client::Client;
use skep_stack::Event;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    error::Error,
    stack_change::{Change, Request},
    view::{short, unix_now},
};

/// The maximum number of stacks whose last operation is kept.
const MAX_OPERATIONS: usize = 64;

/// The maximum number of notes of an operation.
const MAX_NOTES: usize = 100;

/// The last operation of each stack. Dropping this ends those that run.
#[derive(Default)]
pub struct Operations(Mutex<Table>);

#[derive(Default)]
struct Table {
    by_stack: BTreeMap<String, watch::Receiver<Operation>>,
    tasks: JoinSet<()>,
}

/// The progress of a change.
#[derive(Clone, Serialize)]
pub struct Operation {
    #[serde(flatten)]
    change: Change,
    started: i64,
    /// `None` while it runs.
    ended: Option<i64>,
    error: Option<String>,
    /// The states of the services, by name.
    services: BTreeMap<String, String>,
    /// Warnings, and the last lines of failed tasks.
    notes: Vec<String>,
}

impl Operations {
    /// Starts a change for `user`.
    pub fn start(&self, client: Client, request: Request, user: String) -> Result<(), Error> {
        let mut table = self.table();
        while table.tasks.try_join_next().is_some() {}
        table.make_room(&request.stack)?;
        let (sender, receiver) = watch::channel(Operation::new(request.change));
        table.by_stack.insert(request.stack.clone(), receiver);
        table.tasks.spawn(Box::pin(async move {
            let report = &mut |event| sender.send_modify(|operation| operation.note(event));
            let result = request.apply(&client, user, report).await;
            sender.send_modify(|operation| {
                operation.ended = Some(unix_now());
                operation.error = result.err().map(|error| error.message().to_owned());
            });
        }));
        Ok(())
    }

    /// Returns the operations by stack.
    pub fn all(&self) -> BTreeMap<String, Operation> {
        let table = self.table();
        let all = table.by_stack.iter();
        all.map(|(stack, operation)| (stack.clone(), operation.borrow().clone()))
            .collect()
    }

    /// Returns the stacks whose operations have not ended.
    pub fn running(&self) -> Vec<String> {
        let mut all = self.all();
        all.retain(|_, operation| operation.ended.is_none());
        all.into_keys().collect()
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // A poisoned lock is safe to use, because each change of the table is a single step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn make_room(&mut self, stack: &str) -> Result<(), Error> {
        let runs = |operation: &watch::Receiver<Operation>| operation.borrow().ended.is_none();
        if self.by_stack.get(stack).is_some_and(runs) {
            let busy = "The last change of this stack has not ended yet.";
            return Err(Error::new(StatusCode::CONFLICT, busy));
        }
        if self.by_stack.len() >= MAX_OPERATIONS {
            self.by_stack.retain(|_, operation| runs(operation));
        }
        let full = "Too many stacks are being changed. Try again later.";
        match self.by_stack.len() < MAX_OPERATIONS {
            true => Ok(()),
            false => Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, full)),
        }
    }
}

impl Operation {
    fn new(change: Change) -> Self {
        Self {
            change,
            started: unix_now(),
            ended: None,
            error: None,
            services: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    fn note(&mut self, event: Event) {
        match event {
            Event::Progress { service, text } => _ = self.services.insert(service, short(&text)),
            Event::Locked(user) => self.add(&format!(
                "{user} has locked the stack; checking whether that command still runs"
            )),
            Event::Point(volume) => self.add(&format!(
                "Taking a recovery point of {volume} on its standby."
            )),
            Event::Note(text) | Event::Warning(text) => self.add(&text),
            Event::Log { service, lines, .. } => {
                self.add(&format!("The last lines of {service}:"));
                lines.iter().for_each(|line| self.add(line));
            }
        }
    }

    fn add(&mut self, note: &str) {
        if self.notes.len() >= MAX_NOTES {
            self.notes.remove(0);
        }
        self.notes.push(short(note));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_has_one_operation_at_a_time_and_only_ended_ones_make_room() {
        let mut table = Table::default();
        let senders = Vec::from_iter((0..MAX_OPERATIONS).map(|number| {
            let (sender, receiver) = watch::channel(Operation::new(Change::Restart));
            table.make_room(&number.to_string()).unwrap();
            table.by_stack.insert(number.to_string(), receiver);
            sender
        }));
        assert!(table.make_room("new").is_err());
        senders[0].send_modify(|operation| operation.ended = Some(1));
        assert!(table.make_room("new").is_ok());
        assert!(table.make_room("1").is_err());
        assert_eq!(table.by_stack.len(), MAX_OPERATIONS - 1);
    }
}
