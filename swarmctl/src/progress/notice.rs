//! Explains what a service waits for, and what would help. Users see this text when nothing has changed for
//! some time.

use std::time::Duration;

use skep_client::{
    Progress,
    convergence::{Slot, Stage},
};
use skep_model::{quorum::Obstacle, reason};
use skep_proto::v1::{Service, TaskState, task_spec::Runtime};

use super::text;
use crate::{output::one_line, spec::PROCESS_IMAGE};

/// The time without progress after which the notice is shown.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// Returns two or three sentences about the waiting tasks. Returns `None` if no task waits, or if there was
/// progress lately.
pub(super) fn notice(progress: &Progress) -> Option<String> {
    if progress.stage != Stage::Tasks || progress.unchanged_for < NOTICE_AFTER {
        return None;
    }
    let (reason, help) = match progress.wanted {
        0 => no_node(progress),
        _ => quorum(progress).or_else(|| waiting_tasks(progress))?,
    };
    let text = format!(
        "still waiting for {reason}. {help} Ctrl-C stops waiting and leaves the service as it is."
    );
    Some(text.replace("  ", " "))
}

/// Returns why a global service has no tasks, and advice.
fn no_node(progress: &Progress) -> (String, String) {
    let reason = progress.slots.first().and_then(text::error);
    (
        reason.unwrap_or_else(|| reason::Notice::NoNodeForService.to_string()),
        "Change a node or the service.".to_owned(),
    )
}

/// Returns the member for which the update waits, and advice. The error of a new task tells more.
fn quorum(progress: &Progress) -> Option<(String, String)> {
    let status = progress.service.update_status.as_ref()?;
    let reason = reason::Notice::Waits.rest(&status.message)?;
    let help = format!("If that lasts, {}.", Obstacle::REMEDY);
    let has_error = progress.slots.iter().any(|slot| slot.error.is_some());
    (!has_error).then(|| (one_line(reason), help))
}

/// Returns what the tasks wait for, and advice.
fn waiting_tasks(progress: &Progress) -> Option<(String, String)> {
    let is_waiting = |slot: &&Slot| !matches!(slot.state, TaskState::Running | TaskState::Complete);
    let waiting: Vec<_> = progress.slots.iter().filter(is_waiting).collect();
    let with_error = waiting.iter().find(|slot| slot.error.is_some());
    let first = with_error.or(waiting.first())?;
    let tasks = match waiting.len() {
        1 => "1 task".to_owned(),
        count => format!("{count} tasks"),
    };
    let error = text::error(first);
    let help = match &error {
        Some(error) => help(&progress.service, error),
        None if first.state == TaskState::Preparing => {
            "Pulling an image may take minutes.".to_owned()
        }
        None => String::new(),
    };
    let reason = error.unwrap_or_else(|| text::state(first));
    Some((format!("{tasks}: {reason}"), help))
}

/// Returns advice for `reason`, the text with which the scheduler or a node explains a waiting task.
fn help(service: &Service, reason: &str) -> String {
    let spec = service.spec();
    let (task, name) = (spec.task(), &spec.annotations().name);
    let image = match &task.runtime {
        Some(Runtime::Container(container)) => container.image.as_str(),
        _ => "",
    };
    let has = |text: &str| reason.contains(text);
    if has("host-mode port already in use") {
        "A node can give a port to one task only: run fewer replicas, add nodes, or leave out \
         `published=`, so that each task gets a free port."
            .to_owned()
    } else if has("scheduling constraints not satisfied") {
        let constraints = task.placement.iter().flat_map(|it| &it.constraints);
        let constraints: Vec<_> = constraints.map(String::as_str).collect();
        format!(
            "No free node satisfies {}: label one with `swarmctl node update --label-add`, or change the \
             constraints.",
            constraints.join(" and ")
        )
    } else if has("insufficient resources") {
        "Reserve less for each task, run fewer replicas, or add nodes.".to_owned()
    } else if has("no executor for the image") && image == PROCESS_IMAGE {
        "Host commands run on nodes with `swarmd --executor process`.".to_owned()
    } else if has("no executor for the image") {
        format!(
            "Images run on nodes with a Docker engine. If {image:?} is a command of the host, write it \
             after `--`."
        )
    } else if has("max replicas per node") {
        "Raise --replicas-max-per-node, run fewer replicas, or add nodes.".to_owned()
    } else if has("not available for new tasks") {
        "`swarmctl node ls` shows which nodes are down, paused or drained.".to_owned()
    } else {
        format!("`swarmctl service ps {name}` and `swarmctl service logs {name}` show details.")
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::ContainerSpec;

    use super::*;

    fn slot(state: TaskState, error: &str) -> Slot {
        Slot {
            name: "1/2".to_owned(),
            state,
            error: Some(error.to_owned()).filter(|error| !error.is_empty()),
        }
    }

    fn told(service: &Service, slots: &[Slot]) -> String {
        let progress = Progress {
            service: service.clone(),
            wanted: 3,
            slots: slots.to_vec(),
            unchanged_for: NOTICE_AFTER,
            ..Default::default()
        };
        notice(&progress).unwrap_or_default()
    }

    fn service(image: &str) -> Service {
        let mut service = Service::default();
        service.spec_mut().annotations_mut().name = "web".to_owned();
        let container = ContainerSpec {
            image: image.to_owned(),
            ..Default::default()
        };
        service.spec_mut().task_mut().runtime = Some(Runtime::Container(container));
        service
    }

    #[test]
    fn the_notice_has_the_reason_and_advice() {
        let web = service("nginx");
        let running = slot(TaskState::Running, "");
        assert_eq!(told(&web, std::slice::from_ref(&running)), "");
        let taken = "no suitable node (host-mode port already in use on 1 node)";
        let pending = slot(TaskState::Pending, taken);
        let told_of_port = told(&web, &[running, pending.clone(), pending]);
        assert!(
            told_of_port.starts_with(&format!("still waiting for 2 tasks: {taken}. A node can"))
                && told_of_port.contains("fewer replicas")
                && told_of_port.contains("Ctrl-C"),
            "{told_of_port}"
        );
        let pulling = told(&web, &[slot(TaskState::Preparing, "")]);
        assert!(pulling.contains("1 task: preparing. Pulling"), "{pulling}");
        let starting = told(&web, &[slot(TaskState::Starting, "")]);
        assert!(starting.contains("starting. Ctrl-C"), "{starting}");
    }

    #[test]
    fn a_command_that_was_taken_for_an_image_is_recognised() {
        let reason = "no suitable node (no executor for the image on 2 nodes)";
        let pending = [slot(TaskState::Pending, reason)];
        let image = told(&service("sleep"), &pending);
        assert!(image.contains("\"sleep\" is a command"), "{image}");
        let process = told(&service(PROCESS_IMAGE), &pending);
        assert!(process.contains("--executor process"), "{process}");
    }

    #[test]
    fn a_global_service_without_nodes_waits_for_one() {
        let mut progress = Progress {
            unchanged_for: NOTICE_AFTER,
            ..Default::default()
        };
        let unknown = notice(&progress).unwrap();
        assert!(unknown.contains("can run its tasks. Change"), "{unknown}");
        progress.slots = vec![slot(TaskState::Pending, "a node (a: drained)")];
        let drained = notice(&progress).unwrap();
        assert!(drained.contains("for a node (a: drained)."), "{drained}");
        progress.unchanged_for = Duration::ZERO;
        assert_eq!(notice(&progress), None);
    }
}
