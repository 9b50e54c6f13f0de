//! Counts the desired, running and completed tasks of services.

use skep_proto::v1::{
    ListServiceStatusesRequest, ListServiceStatusesResponse, Node, Service, TaskState,
    list_service_statuses_response::ServiceStatus, node_status::State, service_spec::Mode,
};
use skep_store::{By, Snapshot, Task};

use crate::control::{ApiError, Control};

/// Returns one status for each ID, in the order of the request. IDs without a service have one too.
pub async fn statuses(
    control: &Control,
    request: ListServiceStatusesRequest,
) -> Result<ListServiceStatusesResponse, ApiError> {
    let snapshot = control.store.snapshot();
    let statuses = request
        .services
        .into_iter()
        .map(|id| status(&snapshot, id))
        .collect();
    Ok(ListServiceStatusesResponse { statuses })
}

/// Counts the tasks that a service should have, and those that it has. The service does not have to exist.
pub(crate) fn status(snapshot: &Snapshot, service_id: String) -> ServiceStatus {
    let service = snapshot.get::<Service>(&service_id);
    let mode = service.and_then(|service| service.spec().mode);
    let iteration = service
        .and_then(|service| service.job_status.as_ref())
        .map(|job| job.job_iteration().index);
    let (wished, global) = match mode {
        Some(Mode::Replicated(replicated)) => (replicated.replicas, false),
        Some(Mode::ReplicatedJob(job)) => (job.max_concurrent, false),
        Some(Mode::Global(_) | Mode::GlobalJob(_)) => (0, true),
        None => (0, false),
    };
    let mut status = ServiceStatus {
        desired_tasks: wished,
        ..Default::default()
    };
    for task in snapshot.find::<Task>(By::service(&service_id)) {
        let state = task.status().state();
        if global && wants_to_run(task) {
            status.desired_tasks += 1;
        }
        if state == TaskState::Running && !is_node_down(snapshot, task) {
            status.running_tasks += 1;
        }
        let current = iteration.is_some()
            && task.job_iteration.as_ref().map(|version| version.index) == iteration;
        if state == TaskState::Complete && current {
            status.completed_tasks += 1;
        }
    }
    status.service_id = service_id;
    status
}

/// Whether the node of a task is down. The state of such a task is unknown, and it may have a replacement already.
fn is_node_down(snapshot: &Snapshot, task: &Task) -> bool {
    let node = snapshot.get::<Node>(&task.node_id);
    node.is_some_and(|node| node.status().state() == State::Down)
}

fn wants_to_run(task: &Task) -> bool {
    match task.desired_state() {
        TaskState::Running => true,
        TaskState::Complete => task.status().state() != TaskState::Complete,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        GlobalJob, GlobalService, JobStatus, NodeStatus, ReplicatedJob, ReplicatedService,
        TaskStatus, Version, control_server::Control as _,
    };

    use super::*;
    use crate::control::testing::*;

    #[tokio::test]
    async fn statuses_count_tasks() {
        use TaskState::{Complete, Failed, Running, Shutdown};
        let swarm = Swarm::new();
        let put_service = async |id: &str, mode: Mode, iteration: Option<u64>| {
            let mut spec = service_spec(id);
            spec.mode = Some(mode);
            swarm
                .put(Service {
                    id: id.into(),
                    spec: Some(spec),
                    job_status: iteration.map(|index| JobStatus {
                        job_iteration: Some(Version { index }),
                        last_execution: None,
                    }),
                    ..Default::default()
                })
                .await;
        };
        put_service(
            "web",
            Mode::Replicated(ReplicatedService { replicas: 5 }),
            None,
        )
        .await;
        put_service("all", Mode::Global(GlobalService {}), None).await;
        let job = ReplicatedJob {
            max_concurrent: 2,
            total_completions: 9,
        };
        put_service("job", Mode::ReplicatedJob(job), Some(1)).await;
        put_service("alljob", Mode::GlobalJob(GlobalJob {}), Some(0)).await;
        let tasks = [
            ("web", Running, Running, None),
            ("web", Running, Failed, None),
            ("web", Shutdown, Running, None),
            ("all", Running, Running, None),
            ("all", Running, TaskState::New, None),
            ("all", Shutdown, Shutdown, None),
            ("job", Complete, Running, Some(1)),
            ("job", Complete, Complete, Some(1)),
            ("job", Complete, Complete, Some(0)),
            ("alljob", Complete, Complete, Some(0)),
            ("alljob", Complete, Running, Some(0)),
            ("gone", Running, Running, None),
        ];
        for (n, (service_id, desired, state, iteration)) in tasks.into_iter().enumerate() {
            swarm
                .put(Task {
                    id: format!("t{n}"),
                    service_id: service_id.into(),
                    desired_state: desired.into(),
                    status: Some(TaskStatus {
                        state: state.into(),
                        ..Default::default()
                    }),
                    job_iteration: iteration.map(|index| Version { index }),
                    ..Default::default()
                })
                .await;
        }
        let ids = ["web", "all", "job", "alljob", "gone", "nobody"];
        let request = ListServiceStatusesRequest {
            services: ids.iter().map(|&id| id.to_owned()).collect(),
        };
        let statuses: Vec<_> = reply(swarm.control.list_service_statuses(ask(request)).await)
            .statuses
            .into_iter()
            .map(|s| {
                (
                    s.service_id,
                    s.desired_tasks,
                    s.running_tasks,
                    s.completed_tasks,
                )
            })
            .collect();
        let expected = [
            ("web", 5, 2, 0),
            ("all", 2, 1, 0),
            ("job", 2, 1, 1),
            ("alljob", 1, 1, 1),
            ("gone", 0, 1, 0),
            ("nobody", 0, 0, 0),
        ]
        .map(|(id, desired, running, completed)| (id.to_owned(), desired, running, completed));
        assert_eq!(statuses, expected);
    }

    #[tokio::test]
    async fn n05_tasks_on_dead_nodes_do_not_count_as_running() {
        use TaskState::{Pending, Running, Shutdown};
        let swarm = Swarm::new();
        for (id, state) in [("up", State::Ready), ("dead", State::Down)] {
            let status = NodeStatus {
                state: state.into(),
                ..Default::default()
            };
            swarm
                .put(Node {
                    id: id.into(),
                    status: Some(status),
                    ..Default::default()
                })
                .await;
        }
        for (id, replicas) in [("pinned", 1), ("spread", 2)] {
            let mut spec = service_spec(id);
            spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
            swarm
                .put(Service {
                    id: id.into(),
                    spec: Some(spec),
                    ..Default::default()
                })
                .await;
        }
        // The store keeps the last state that the unreachable node reported.
        let tasks = [
            ("pinned", "dead", Shutdown, Running),
            ("pinned", "", Running, Pending),
            ("spread", "up", Running, Running),
            ("spread", "dead", Shutdown, Running),
            ("spread", "up", Running, Running),
        ];
        for (n, (service_id, node_id, desired, state)) in tasks.into_iter().enumerate() {
            swarm
                .put(Task {
                    id: format!("t{n}"),
                    service_id: service_id.into(),
                    node_id: node_id.into(),
                    desired_state: desired.into(),
                    status: Some(TaskStatus {
                        state: state.into(),
                        ..Default::default()
                    }),
                    ..Default::default()
                })
                .await;
        }
        let request = ListServiceStatusesRequest {
            services: vec!["pinned".to_owned(), "spread".to_owned()],
        };
        let reply = reply(swarm.control.list_service_statuses(ask(request)).await);
        let counts = reply.statuses.iter();
        let counts: Vec<_> = counts.map(|s| (s.running_tasks, s.desired_tasks)).collect();
        assert_eq!(counts, [(0, 1), (2, 2)]);
    }
}
