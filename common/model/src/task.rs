//! The names of tasks.

use skep_proto::v1::Task;

/// The parts of a task that its names consist of.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Names<'a> {
    pub id: &'a str,
    /// The name in the task's own annotations.
    pub own: &'a str,
    pub service: &'a str,
    pub service_id: &'a str,
    pub slot: u64,
    pub node_id: &'a str,
}

impl<'a> Names<'a> {
    fn of(task: &'a Task) -> Self {
        Self {
            id: &task.id,
            own: &task.annotations().name,
            service: &task.service_annotations().name,
            service_id: &task.service_id,
            slot: task.slot,
            node_id: &task.node_id,
        }
    }

    /// See [`name`].
    pub fn full(self) -> String {
        let Self { service, id, .. } = self;
        match (self.own, self.slot) {
            ("", 0) => format!("{service}.{}.{id}", self.node_id),
            ("", slot) => format!("{service}.{slot}.{id}"),
            (own, _) => own.to_owned(),
        }
    }

    /// See [`short_name`].
    pub fn short(self) -> String {
        match (self.own, self.service) {
            ("", "") => slot_name(self.service_id, self.slot, self.node_id),
            ("", service) => slot_name(service, self.slot, self.node_id),
            (own, _) => own.to_owned(),
        }
    }
}

/// Returns the unique name of a task: `SERVICE.SLOT.ID`. Its container has this name too.
pub fn name(task: &Task) -> String {
    Names::of(task).full()
}

/// Returns the name that a task shares with the other tasks of its slot: `SERVICE.SLOT`. In a global service, the ID of
/// the node is the slot.
pub fn short_name(task: &Task) -> String {
    Names::of(task).short()
}

/// Returns the name of a slot. `node` counts only if the slot has no number.
pub fn slot_name(service: &str, slot: u64, node: &str) -> String {
    match (slot, node) {
        (0, "") => service.to_owned(),
        (0, node) => format!("{service}.{node}"),
        (slot, _) => format!("{service}.{slot}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_named_after_its_slot_unless_it_has_a_name() {
        let mut task = Task {
            id: "t1".to_owned(),
            service_id: "s1".to_owned(),
            node_id: "n1".to_owned(),
            ..Task::default()
        };
        assert_eq!(short_name(&task), "s1.n1");
        task.service_annotations_mut().name = "web".to_owned();
        task.slot = 2;
        assert_eq!([short_name(&task), name(&task)], ["web.2", "web.2.t1"]);
        task.annotations_mut().name = "own".to_owned();
        assert_eq!([short_name(&task), name(&task)], ["own", "own"]);
    }
}
