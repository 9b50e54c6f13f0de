//! The flags that `service create` and `service update` share.

mod capabilities;
mod container;
mod health;
mod log;
mod placement;
mod rollout;
mod schedule;

pub use container::ContainerFlags;
pub use health::HealthFlags;
pub use log::LogFlags;
pub use placement::{PlacementFlags, STRATEGIES};
pub use rollout::{RollbackFlags, UpdateFlags};
pub use schedule::ScheduleFlags;

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use skep_model::{
    labels::CANARY,
    service::{is_global, is_job, scale},
};
use skep_proto::v1::{
    ResourceRequirements, Resources, RestartPolicy, ServiceSpec, endpoint_spec::ResolutionMode,
    restart_policy::RestartCondition as WireCondition, service_spec::Mode,
};

use super::values;
use crate::{Error, spec::container};

/// Settings of a service. `None` means that the user did not give the flag.
#[derive(Debug, Clone, Default, Args)]
pub struct Settings {
    /// Number of tasks. For a job: number of tasks that must complete [default: 1]
    #[arg(long, value_name = "N")]
    pub replicas: Option<u64>,
    /// Maximum number of tasks of a replicated job that run at the same time [default: all]
    #[arg(long, value_name = "N")]
    pub max_concurrent: Option<u64>,
    /// The schedule of a job.
    #[command(flatten)]
    pub schedule: ScheduleFlags,
    /// The settings of its containers.
    #[command(flatten)]
    pub container: ContainerFlags,
    /// The health check of its containers.
    #[command(flatten)]
    pub health: HealthFlags,
    /// How the name of the service resolves in its networks [default: vip]
    #[arg(long, value_name = "MODE")]
    pub endpoint_mode: Option<EndpointMode>,
    /// Maximum number of tasks of this service on one node
    #[arg(long, value_name = "N")]
    pub replicas_max_per_node: Option<u64>,
    /// The placement rules in labels.
    #[command(flatten)]
    pub placement: PlacementFlags,
    /// When to restart a task that has ended [default: any]
    #[arg(long, value_name = "WHEN")]
    pub restart_condition: Option<RestartCondition>,
    /// Pause before a restart [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pub restart_delay: Option<Duration>,
    /// Maximum number of restarts [default: no limit]
    #[arg(long, value_name = "N")]
    pub restart_max_attempts: Option<u64>,
    /// Period in which restarts are counted for the maximum [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pub restart_window: Option<Duration>,
    /// CPUs reserved for each task, for example 0.5
    #[arg(long, alias = "cpu-reservation", value_name = "CPUS", value_parser = values::cpus)]
    pub reserve_cpu: Option<i64>,
    /// Memory reserved for each task, for example 64MiB
    #[arg(long, alias = "memory-reservation", value_name = "BYTES", value_parser = values::memory)]
    pub reserve_memory: Option<i64>,
    /// Maximum number of CPUs that a task may use
    #[arg(long, alias = "cpu-limit", value_name = "CPUS", value_parser = values::cpus)]
    pub limit_cpu: Option<i64>,
    /// Maximum memory that a task may use
    #[arg(long, alias = "memory-limit", value_name = "BYTES", value_parser = values::memory)]
    pub limit_memory: Option<i64>,
    /// Maximum sum of memory and swap that a task may use, -1 for no limit
    #[arg(long, value_name = "BYTES", value_parser = values::swap, allow_negative_numbers = true)]
    pub memory_swap: Option<i64>,
    /// Tendency of the kernel to swap out memory of a task
    #[arg(long, value_name = "0..100", value_parser = value_parser!(i64).range(0..=100))]
    pub memory_swappiness: Option<i64>,
    /// The log driver.
    #[command(flatten)]
    pub log: LogFlags,
    /// The settings for updates.
    #[command(flatten)]
    pub update: UpdateFlags,
    /// The settings for rollbacks.
    #[command(flatten)]
    pub rollback: RollbackFlags,
}

/// The way the name of a service resolves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EndpointMode {
    /// To a virtual IP address that spreads connections over the tasks
    Vip,
    /// To the addresses of the tasks (DNS round robin)
    Dnsrr,
}

/// The condition for restarting a task that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RestartCondition {
    /// Never
    None,
    /// After a failure
    #[value(alias = "failure")]
    OnFailure,
    /// Always
    Any,
}

impl Settings {
    /// Writes the given settings into `spec`. All others stay as they are.
    ///
    /// # Errors
    /// [`Error::Usage`] if a setting does not exist for this kind of service.
    pub fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        self.apply_mode(spec)?;
        self.apply_container(spec)?;
        if let Some(most) = self.replicas_max_per_node {
            spec.task_mut()
                .placement
                .get_or_insert_default()
                .max_replicas = most;
        }
        if let Some(mode) = self.endpoint_mode {
            spec.endpoint.get_or_insert_default().mode = match mode {
                EndpointMode::Vip => ResolutionMode::Vip,
                EndpointMode::Dnsrr => ResolutionMode::Dnsrr,
            }
            .into();
        }
        self.placement.apply(spec);
        self.schedule.apply(spec);
        self.apply_restart(spec);
        let reserve = (self.reserve_cpu, self.reserve_memory);
        apply_resources(spec, reserve, |resources| &mut resources.reservations);
        let limit = (self.limit_cpu, self.limit_memory);
        apply_resources(spec, limit, |resources| &mut resources.limits);
        self.apply_swap(spec);
        if self.log.is_said() {
            self.log.change(&mut spec.task_mut().log_driver);
        }
        self.update.apply(spec);
        if self.update.update_parallelism.is_some() {
            spec.annotations_mut().labels.remove(CANARY.name);
        }
        self.rollback.apply(spec);
        Ok(())
    }

    fn apply_mode(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        self.check_mode(spec)?;
        if let Some(replicas) = self.replicas {
            scale(spec, replicas).map_err(|why| Error::Usage(why.to_owned()))?;
        }
        if let (Some(Mode::ReplicatedJob(job)), Some(most)) = (&mut spec.mode, self.max_concurrent)
        {
            job.max_concurrent = most;
        }
        Ok(())
    }

    /// Fails if a setting does not exist for services of this mode.
    fn check_mode(&self, spec: &ServiceSpec) -> Result<(), Error> {
        let (is_global, is_job) = (is_global(spec), is_job(spec));
        let has_completions = matches!(spec.mode, Some(Mode::ReplicatedJob(_)));
        let mistakes = [
            (
                is_global && self.replicas_max_per_node.is_some(),
                "a global service has one task per node; leave out --replicas-max-per-node",
            ),
            (
                !has_completions && self.max_concurrent.is_some(),
                "--max-concurrent is only for services with the mode replicated-job",
            ),
            (
                is_job && !(self.update.is_empty() && self.rollback.is_empty()),
                "a job has no rolling updates; leave out the --update and --rollback flags",
            ),
        ];
        match mistakes.into_iter().find(|(is_made, _)| *is_made) {
            Some((_, text)) => Err(Error::Usage(text.to_owned())),
            None => Ok(()),
        }
    }

    fn apply_container(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        if !self.container.is_empty() {
            self.container.apply(container(spec.task_mut())?)?;
        }
        if !self.health.is_empty() {
            self.health.apply(container(spec.task_mut())?);
        }
        Ok(())
    }

    fn apply_restart(&self, spec: &mut ServiceSpec) {
        if self.restart_condition.is_none()
            && self.restart_delay.is_none()
            && self.restart_max_attempts.is_none()
            && self.restart_window.is_none()
        {
            return;
        }
        // If the spec has a policy without a condition, the condition is "never". If the spec has no policy, it
        // is "any". So a new policy must contain "any" explicitly.
        let restart = spec
            .task_mut()
            .restart
            .get_or_insert_with(|| RestartPolicy {
                condition: WireCondition::Any.into(),
                ..Default::default()
            });
        if let Some(condition) = self.restart_condition {
            restart.condition = match condition {
                RestartCondition::None => WireCondition::None,
                RestartCondition::OnFailure => WireCondition::OnFailure,
                RestartCondition::Any => WireCondition::Any,
            }
            .into();
        }
        if let Some(delay) = self.restart_delay {
            restart.delay = Some(values::wire(delay));
        }
        if let Some(attempts) = self.restart_max_attempts {
            restart.max_attempts = attempts;
        }
        if let Some(window) = self.restart_window {
            restart.window = Some(values::wire(window));
        }
    }

    fn apply_swap(&self, spec: &mut ServiceSpec) {
        if self.memory_swap.is_none() && self.memory_swappiness.is_none() {
            return;
        }
        let resources = spec.task_mut().resources.get_or_insert_default();
        resources.swap_bytes = self.memory_swap.or(resources.swap_bytes);
        resources.memory_swappiness = self.memory_swappiness.or(resources.memory_swappiness);
    }
}

/// Sets CPUs and memory in the reservations or limits, which `part` returns. Does nothing if both are `None`.
fn apply_resources(
    spec: &mut ServiceSpec,
    (cpu, memory): (Option<i64>, Option<i64>),
    part: fn(&mut ResourceRequirements) -> &mut Option<Resources>,
) {
    if cpu.is_none() && memory.is_none() {
        return;
    }
    let resources = part(spec.task_mut().resources.get_or_insert_default()).get_or_insert_default();
    if let Some(cpu) = cpu {
        resources.nano_cpus = cpu;
    }
    if let Some(memory) = memory {
        resources.memory_bytes = memory;
    }
}
