//! The names of tasks.

use skep_proto::v1::Task;

/// Returns the unique name of a task: `SERVICE.SLOT.ID`. Its container has this name too.
pub fn name(task: &Task) -> String {
    let (service, id) = (&task.service_annotations().name, &task.id);
    match (task.annotations().name.as_str(), task.slot) {
        ("", 0) => format!("{service}.{}.{id}", task.node_id),
        ("", slot) => format!("{service}.{slot}.{id}"),
        (own, _) => own.to_owned(),
    }
}

/// Returns the name that a task shares with the other tasks of its slot: `SERVICE.SLOT`. In a global service, the ID of
/// the node is the slot.
pub fn short_name(task: &Task) -> String {
    if !task.annotations().name.is_empty() {
        return task.annotations().name.clone();
    }
    let service = match task.service_annotations().name.as_str() {
        "" => &task.service_id,
        name => name,
    };
    slot_name(service, task.slot, &task.node_id)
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
