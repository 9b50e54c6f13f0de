//! Stops, starts and restarts services without changing their revision.

use std::collections::BTreeSet;

use skep_client::{Client, inventory};
use skep_model::{labels::STOPPED, placement::NOWHERE, volume::account::Account};
use skep_proto::v1::{Service, ServiceSpec, service_spec::Mode};
use skep_proto_internal::inventory::InventoryDepth;

use crate::{
    Action, Error, Event, Lock, Options, Plan, State, Step, compare, copies::written,
    plan::runs_in_deploy, remove, replication::replicated, rights, rollout, rules::empty_start,
    step::ignore_kept,
};

/// The change of running services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// Removes their tasks.
    Stop,
    /// Gives stopped services their tasks back.
    Start,
    /// Replaces their tasks.
    Restart,
}

impl Switch {
    /// Whether it changes a service.
    pub fn changes(self, stored: &ServiceSpec) -> bool {
        self.apply(stored).is_some()
    }

    /// Returns the new spec of a service. `None` if it stays as it is.
    pub(crate) fn apply(self, stored: &ServiceSpec) -> Option<ServiceSpec> {
        let mut spec = stored.clone();
        let stopped = spec.annotations_mut().labels.remove(STOPPED.name);
        match (self, stopped, &mut spec.mode) {
            _ if runs_in_deploy(stored) => return None,
            (Self::Stop, Some(_), _) | (Self::Start, None, _) => return None,
            (Self::Stop, None, Some(Mode::Replicated(mode))) => {
                let replicas = std::mem::take(&mut mode.replicas).to_string();
                spec.annotations_mut()
                    .labels
                    .insert(STOPPED.name.to_owned(), replicas);
            }
            (Self::Stop, None, _) => {
                spec.task_mut()
                    .placement
                    .get_or_insert_default()
                    .constraints
                    .push(NOWHERE.to_owned());
                spec.annotations_mut()
                    .labels
                    .insert(STOPPED.name.to_owned(), "all".to_owned());
            }
            // Somebody may have scaled it meanwhile.
            (_, Some(replicas), Some(Mode::Replicated(mode))) if mode.replicas == 0 => {
                mode.replicas = replicas.parse().unwrap_or(1)
            }
            (_, Some(_), _) => spec
                .task_mut()
                .placement
                .get_or_insert_default()
                .constraints
                .retain(|text| text != NOWHERE),
            // This would start a run.
            (Self::Restart, None, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_))) => {
                return None;
            }
            (Self::Restart, None, _) => {
                spec.task_mut().force_update = stored.task().force_update.wrapping_add(1)
            }
        }
        Some(spec)
    }
}

/// Changes the named services of a stack, or all if there is no name. Each stops before its dependencies, and starts after
/// them.
///
/// # Errors
/// Also fails if a service does not start.
pub async fn switch(
    client: &Client,
    state: &State,
    names: &BTreeSet<String>,
    switch: Switch,
    lock: &Lock,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let step = |service: &Service| {
        let name = &service.spec().annotations().name;
        (names.is_empty() || names.contains(name)).then_some(())?;
        let mut recorded = state
            .history
            .last()
            .into_iter()
            .flat_map(|revision| &revision.spec().services);
        let recorded = recorded.find(|recorded| recorded.spec().annotations().name == *name);
        Some(Step {
            action: Action::Update(Vec::new()),
            spec: switch.apply(&compare::by_name(state, service.spec()))?,
            stored: Some(service.clone()),
            dependencies: recorded
                .map(|recorded| recorded.dependencies.clone())
                .unwrap_or_default(),
        })
    };
    let mut steps = Vec::from_iter(state.own_services().filter_map(step));
    ignore_kept(&mut steps);
    rights::ask(client, rights::of_steps(&state.stack, &steps)).await?;
    if switch != Switch::Stop {
        check_data(client, &steps).await?;
        let plan = Plan {
            steps,
            ..Plan::default()
        };
        return Box::pin(rollout::run(
            client,
            state,
            &plan,
            Some(lock),
            None,
            options,
            report,
        ))
        .await
        .map(drop);
    }
    while !steps.is_empty() {
        let needed = BTreeSet::from_iter(
            steps
                .iter()
                .flat_map(|step| &step.dependencies)
                .map(|dependency| dependency.service.clone()),
        );
        let has_free = steps.iter().any(|step| !needed.contains(step.name()));
        let due =
            Vec::from_iter(steps.extract_if(.., |step| !has_free || !needed.contains(step.name())));
        lock.renew().await?;
        for step in &due {
            rollout::send(client, state, step, report).await?;
        }
        let services = Vec::from_iter(due.iter().filter_map(|step| step.stored.clone()));
        remove::wait_stopped(client, &services).await?;
        for step in due {
            report(Event::Progress {
                service: step.name().to_owned(),
                text: "stopped".to_owned(),
            });
        }
    }
    Ok(())
}

/// Waits until the services of a stack have their tasks again.
///
/// # Errors
/// Also fails if a service does not start.
pub async fn await_tasks(
    client: &Client,
    stack: &str,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let state = State::read(client, stack).await?;
    let services = state
        .own_services()
        .filter(|service| !runs_in_deploy(service.spec()));
    let steps = services.map(|service| Step {
        action: Action::Keep,
        spec: compare::by_name(&state, service.spec()),
        stored: Some(service.clone()),
        dependencies: Vec::new(),
    });
    let plan = Plan {
        steps: steps.collect(),
        ..Plan::default()
    };
    Box::pin(rollout::run(
        client, &state, &plan, None, None, options, report,
    ))
    .await
    .map(drop)
}

/// Fails if a service would start empty beside another copy of its data.
async fn check_data(client: &Client, steps: &[Step]) -> Result<(), Error> {
    let specs = steps.iter().map(|step| &step.spec);
    let names = Vec::from_iter(&replicated(specs.clone()) | &written(specs));
    if names.is_empty() {
        return Ok(());
    }
    let account = Account(inventory::read(client, names.clone(), InventoryDepth::Describe).await?);
    let refusal = names.iter().find_map(|name| empty_start(&account, name));
    refusal.map_or(Ok(()), |text| Err(Error::Refused(text)))
}
