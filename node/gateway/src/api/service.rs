use super::{Map, NetworkAttachmentConfig, PortConfig, TaskSpec, Version};
use crate::json::{Ratio, object};

object! {
    /// A service: `GET /services/{id}`.
    Service {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: ServiceSpec,
        omit "PreviousSpec" previous_spec: Option<Box<ServiceSpec>>,
        always "Endpoint" endpoint: Endpoint,
        omit "UpdateStatus" update_status: Option<UpdateStatus>,
        omit "ServiceStatus" service_status: Option<ServiceStatus>,
        omit "JobStatus" job_status: Option<JobStatus>,
    }

    /// The body of `POST /services/create`.
    ServiceSpec {
        omit "Name" name: String,
        always "Labels" labels: Map,
        always "TaskTemplate" task_template: TaskSpec,
        always "Mode" mode: ServiceMode,
        omit "UpdateConfig" update_config: Option<UpdateConfig>,
        omit "RollbackConfig" rollback_config: Option<UpdateConfig>,
        omit "Networks" networks: Vec<NetworkAttachmentConfig>,
        omit "EndpointSpec" endpoint_spec: Option<EndpointSpec>,
    }

    /// The mode of a service. At most one field is set. The default is one replica.
    ServiceMode {
        omit "Replicated" replicated: Option<Replicated>,
        omit "Global" global: Option<Global>,
        omit "ReplicatedJob" replicated_job: Option<ReplicatedJob>,
        omit "GlobalJob" global_job: Option<Global>,
    }

    /// The mode that keeps a fixed number of tasks running.
    Replicated {
        omit "Replicas" replicas: Option<u64>,
    }

    /// The mode that runs one task on each node.
    Global {}

    /// The mode that runs a fixed number of tasks to completion.
    ReplicatedJob {
        omit "MaxConcurrent" max_concurrent: Option<u64>,
        omit "TotalCompletions" total_completions: Option<u64>,
    }

    /// The settings for replacing tasks in an update or a rollback.
    UpdateConfig {
        always "Parallelism" parallelism: u64,
        omit "Delay" delay: i64,
        omit "FailureAction" failure_action: String,
        omit "Monitor" monitor: i64,
        always "MaxFailureRatio" max_failure_ratio: Ratio,
        always "Order" order: String,
    }

    /// The progress of the latest update.
    UpdateStatus {
        omit "State" state: String,
        omit "StartedAt" started_at: Option<String>,
        omit "CompletedAt" completed_at: Option<String>,
        omit "Message" message: String,
    }

    /// The task counts of a service. They appear only in lists requested with `status=true`.
    ServiceStatus {
        always "RunningTasks" running_tasks: u64,
        always "DesiredTasks" desired_tasks: u64,
        always "CompletedTasks" completed_tasks: u64,
    }

    /// The iteration of a job.
    JobStatus {
        always "JobIteration" job_iteration: Version,
        always "LastExecution" last_execution: String,
    }

    /// The requested endpoint of a service.
    EndpointSpec {
        omit "Mode" mode: String,
        omit "Ports" ports: Vec<PortConfig>,
    }

    /// The allocated endpoint of a service.
    Endpoint {
        always "Spec" spec: EndpointSpec,
        omit "Ports" ports: Vec<PortConfig>,
        omit "VirtualIPs" virtual_ips: Vec<VirtualIp>,
    }

    /// The address of a service in one network, such as `10.0.1.2/24`.
    VirtualIp {
        omit "NetworkID" network_id: String,
        omit "Addr" addr: String,
    }
}
