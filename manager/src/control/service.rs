//! Calls for services.

mod domains;
pub(super) mod networks;
mod ports;
mod quorum;
mod references;
mod status;

use std::sync::Arc;

use skep_model::{
    cluster_image, docker_socket,
    features::{COMPOSE, DOCKER_SOCKET, HOST_ACCESS, MODES, NULL_OPTIONS, SCHEDULES},
    forms, host_access,
    reason::Conflict,
    schedule::{has_seen_spec, is_scheduled},
    service::{container, is_job, service_networks},
    validate,
};
use skep_orchestrator::{
    features::managers_without,
    images,
    networks::conflicts::{self, Hosts},
    schedules,
};
use skep_proto::{id, known, v1::*, warnings};
use skep_store::{By, Error, Tx};
use tonic::Response;

use super::{ApiError, Control, filter, require, stored, unsupported};
use crate::overlays;

pub(crate) use status::status;
pub(super) use status::statuses;

pub(super) async fn get(
    control: &Control,
    request: GetServiceRequest,
) -> Result<GetServiceResponse, ApiError> {
    let mut service = Service::clone(&*control.get(&request.service_id)?);
    if request.insert_defaults {
        forms::fill(service.spec_mut());
    }
    Ok(GetServiceResponse {
        service: Some(service),
    })
}

pub(super) async fn list(
    control: &Control,
    request: ListServicesRequest,
    known_version: Option<u64>,
) -> Result<Response<ListServicesResponse>, ApiError> {
    let snapshot = control.store.snapshot();
    let filters = request.filters.unwrap_or_default();
    let common = filter::Common::from(&filters);
    let (old, new): (Vec<_>, Vec<_>) = filter::select::<Service>(&snapshot, common.candidates())
        .into_iter()
        .filter(|service| {
            common.pass(&***service)
                && filter::any(&filters.runtimes, |wanted| {
                    runtime(service.spec().task()).as_ref() == Some(wanted)
                })
        })
        .partition(|service| Some(service.meta().version().index) <= known_version);
    let services = new.into_iter().map(|it| Service::clone(it)).collect();
    let mut response = Response::new(ListServicesResponse { services });
    if known_version.is_some() {
        let checksum = known::checksum(old.iter().map(|it| it.meta()));
        response
            .metadata_mut()
            .insert(known::LEFT_OUT, checksum.into());
    }
    Ok(response)
}

pub(super) async fn create(
    control: &Control,
    request: CreateServiceRequest,
) -> Result<Response<CreateServiceResponse>, ApiError> {
    let spec = accept(request.spec)?;
    ports::await_release(&control.store, &spec, None).await;
    let service = control.store.update(|tx| create_in(tx, spec)).await?;
    let answer = CreateServiceResponse {
        service: Some(Service::clone(&service)),
    };
    Ok(with_warnings(control, &service, answer))
}

/// Creates a response with the warnings about a service in its metadata.
fn with_warnings<T>(control: &Control, service: &Service, answer: T) -> Response<T> {
    let mut response = Response::new(answer);
    let snapshot = control.store.snapshot();
    let mut texts = skep_orchestrator::warnings(&snapshot, service.spec());
    let hosts = || Hosts {
        reports: control.reports.recent(),
        manager_ports: overlays::manager_ports(&(control.raft)().members).collect(),
    };
    texts.extend(conflicts::warnings(&snapshot, service, hosts));
    texts.extend(references::warnings(service));
    warnings::attach(response.metadata_mut(), &texts);
    response
}

/// Checks everything about a spec that does not depend on other objects.
pub(super) fn accept(spec: Option<ServiceSpec>) -> Result<ServiceSpec, ApiError> {
    let spec = spec.ok_or_else(ApiError::missing)?;
    validate::service(&spec)?;
    unsupported::service(&spec)?;
    Ok(spec)
}

/// Returns all errors with which the control API would refuse the spec of a stored service.
pub(super) fn problems(tx: &Tx, service: &Service) -> Vec<ApiError> {
    let spec = service.spec();
    let of_state = [
        networks::resolve(tx, &mut spec.clone()),
        ports::check(tx, spec, Some(&service.id)),
        references::check(tx, spec),
    ];
    let of_spec = validate::service_problems(spec)
        .chain(validate::labels(spec, None).err())
        .chain(validate::values("ServiceSpec", spec).err());
    let mut problems: Vec<_> = of_spec.map(ApiError::from).collect();
    problems.extend(unsupported::service(spec).err());
    problems.extend(of_state.into_iter().filter_map(Result::err));
    problems
}

/// Creates a service with an accepted spec.
pub(super) fn create_in(tx: &mut Tx, mut spec: ServiceSpec) -> Result<Arc<Service>, ApiError> {
    validate::new_values(&spec, None)?;
    check_managers(tx, &spec)?;
    check_schedule(tx, &spec, None)?;
    quorum::admit(tx, &mut spec, None)?;
    pin_image(tx, &mut spec, None)?;
    admit(tx, &mut spec, None)?;
    as_engines_store(tx, &mut spec);
    networks::resolve(tx, &mut spec)?;
    domains::admit(tx, &mut spec, None)?;
    ports::check(tx, &spec, None)?;
    references::check(tx, &spec)?;
    let job_status = is_job(&spec).then(|| JobStatus {
        job_iteration: Some(Version::default()),
        last_execution: Some(tx.now()),
    });
    let name = spec.annotations().name.clone();
    let service = Service {
        id: id::random(),
        spec: Some(spec),
        spec_version: Some(Version::default()),
        job_status,
        ..Default::default()
    };
    let now = tx.now().into();
    let created = schedules::store(tx, service, false, now, Tx::create);
    created.map_err(|error| match error {
        // Clients match the first words, which are the text of the store's error.
        Error::NameConflict => ApiError::AlreadyExists(format!(
            "{}: service {name} already exists",
            Conflict::Name.text()
        )),
        error => error.into(),
    })
}

fn as_engines_store(tx: &Tx, spec: &mut ServiceSpec) {
    let has_old_nodes = || {
        tx.find::<Node>(By::All)
            .any(|it| NULL_OPTIONS.needs_upgrade(it))
    };
    forms::as_engines_store(spec.task_mut(), has_old_nodes);
}

/// Fails if a manager would leave the service unattended when it becomes the leader.
fn check_managers(tx: &Tx, spec: &ServiceSpec) -> Result<(), ApiError> {
    let is_replicated = matches!(spec.mode, None | Some(service_spec::Mode::Replicated(_)));
    match (!is_replicated)
        .then(|| managers_without(tx.find(By::All), MODES))
        .flatten()
    {
        None => Ok(()),
        Some(names) => Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} does not support global services and jobs; upgrade all managers first"
        ))),
    }
}

/// Fails if a manager would ignore a new schedule, and run the job at once, when it becomes the leader.
fn check_schedule(
    tx: &Tx,
    spec: &ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), ApiError> {
    let is_new = is_scheduled(spec) && !stored.is_some_and(is_scheduled);
    let old = is_new.then(|| managers_without(tx.find(By::All), SCHEDULES));
    match old.flatten() {
        None => Ok(()),
        Some(names) => Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} does not support cron jobs; upgrade all managers first"
        ))),
    }
}

/// Replaces the name of an image that was pushed to the cluster by its whole reference. An unchanged name stays, so that
/// no other change of a service replaces its image.
fn pin_image(
    tx: &Tx,
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), ApiError> {
    let image = |it: &ServiceSpec| Some(container(it.task())?.image.clone());
    if image(spec) == stored.and_then(image) {
        return Ok(());
    }
    if let Some(stored) = stored {
        cluster_image::unpin(spec.task_mut(), stored.task());
    }
    let pushed = images::among(tx.find::<Resource>(images::records()));
    cluster_image::pin(spec.task_mut(), &pushed).map_err(ApiError::invalid)
}

/// Accepts the labels that give rights on the host. An older manager may have forwarded them for a team.
fn admit(tx: &Tx, spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), ApiError> {
    let is_new = host_access::admit(spec.task_mut(), stored.map(ServiceSpec::task));
    docker_socket::admit(spec.task_mut(), stored.map(ServiceSpec::task));
    let is_narrowed =
        |it: &ServiceSpec| container(it.task()).is_some_and(docker_socket::is_read_only);
    if is_narrowed(spec)
        && !stored.is_some_and(is_narrowed)
        && let Some(names) = managers_without(tx.find(By::All), DOCKER_SOCKET)
    {
        return Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} would not enforce a read-only Docker socket; upgrade all managers first"
        )));
    }
    let (feature, what) = match skep_model::compose::network_owner(spec.task()) {
        Some(_) => (COMPOSE, "shared network namespaces"),
        None => (HOST_ACCESS, "privileged containers and devices"),
    };
    let old = is_new.then(|| managers_without(tx.find(By::All), feature));
    match old.flatten() {
        None => Ok(()),
        Some(names) => Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} has no {what}; upgrade all managers first"
        ))),
    }
}

/// An update of a service with an accepted spec.
pub(super) struct Update {
    service_id: String,
    version: Version,
    spec: ServiceSpec,
    /// Whether the service returns to its previous spec instead.
    is_rollback: bool,
}

pub(super) async fn update(
    control: &Control,
    request: UpdateServiceRequest,
) -> Result<Response<UpdateServiceResponse>, ApiError> {
    let update = accept_update(request)?;
    ports::await_release(&control.store, &update.spec, Some(&update.service_id)).await;
    let service = control.store.update(|tx| update_in(tx, update)).await?;
    let answer = UpdateServiceResponse {
        service: Some(Service::clone(&service)),
    };
    Ok(with_warnings(control, &service, answer))
}

/// Checks everything about an update that does not depend on stored objects.
pub(super) fn accept_update(request: UpdateServiceRequest) -> Result<Update, ApiError> {
    require(&request.service_id)?;
    let is_rollback = request.rollback() == update_service_request::Rollback::Previous;
    Ok(Update {
        version: request.service_version.ok_or_else(ApiError::missing)?,
        spec: accept(request.spec)?,
        service_id: request.service_id,
        is_rollback,
    })
}

/// Updates a service.
pub(super) fn update_in(tx: &mut Tx, update: Update) -> Result<Arc<Service>, ApiError> {
    let Update {
        version, mut spec, ..
    } = update;
    let mut service = stored::<Service>(tx, &update.service_id)?;
    validate::new_values(&spec, Some(service.spec()))?;
    if !update.is_rollback && quorum::is_waiver(&spec, service.spec()) {
        service.meta_mut().version = Some(version);
        service.spec = Some(spec);
        return Ok(tx.update(service)?);
    }
    quorum::admit(tx, &mut spec, Some(service.spec()))?;
    quorum::end_waiver(service.spec_mut());
    check_schedule(tx, &spec, Some(service.spec()))?;
    pin_image(tx, &mut spec, Some(service.spec()))?;
    admit(tx, &mut spec, Some(service.spec()))?;
    networks::resolve(tx, &mut spec)?;
    domains::admit(tx, &mut spec, Some(service.spec()))?;
    // Another stack may have got a domain since the service has given it up.
    if let Some(previous) = service
        .previous_spec
        .as_ref()
        .filter(|_| update.is_rollback)
    {
        domains::admit(tx, &mut previous.clone(), Some(service.spec()))?;
    }
    if spec.task != service.spec().task {
        as_engines_store(tx, &mut spec);
    }
    if spec.endpoint != service.spec().endpoint {
        ports::check(tx, &spec, Some(&service.id))?;
    }
    references::check(tx, &spec)?;
    check_change(service.spec(), &spec)?;
    let version = match has_seen_spec(&service, version) {
        true => *service.meta().version(),
        false => version,
    };
    service.meta_mut().version = Some(version);
    // With `--force`, a user of Docker's command line asks for a run of a scheduled job.
    let is_forced =
        !update.is_rollback && spec.task().force_update > service.spec().task().force_update;
    if is_forced {
        schedules::check_writable(tx, &service)?;
    }
    if update.is_rollback {
        roll_back(tx, &mut service)?;
    } else {
        service.previous_spec = service.spec.replace(spec);
        service.previous_spec_version = service.spec_version.replace(version);
        service.update_status = None;
    }
    if is_job(service.spec()) && !is_scheduled(service.spec()) {
        let job = service.job_status.get_or_insert_default();
        let iteration = job.job_iteration_mut();
        iteration.index = iteration.index.saturating_add(1);
        job.last_execution = Some(tx.now());
    }
    let now = tx.now().into();
    Ok(schedules::store(tx, service, is_forced, now, Tx::update)?)
}

pub(super) async fn remove(
    control: &Control,
    request: RemoveServiceRequest,
) -> Result<RemoveServiceResponse, ApiError> {
    require(&request.service_id)?;
    control
        .store
        .update(|tx| super::remove::<Service>(tx, &request.service_id))
        .await?;
    Ok(RemoveServiceResponse {})
}

/// Fails if an update changes an immutable part of the spec.
fn check_change(old: &ServiceSpec, new: &ServiceSpec) -> Result<(), ApiError> {
    // The networks of the task take priority.
    let is_in_task = !(old.task().networks.is_empty() && new.task().networks.is_empty());
    if service_networks(old) != service_networks(new) && !is_in_task {
        return Err(ApiError::unimplemented(
            "networks must be migrated to TaskSpec before being changed",
        ));
    }
    let mode = |spec: &ServiceSpec| spec.mode.as_ref().map(std::mem::discriminant);
    if mode(old) != mode(new) {
        return Err(ApiError::unimplemented(
            "service mode change is not allowed",
        ));
    }
    if old.annotations().name != new.annotations().name {
        return Err(ApiError::unimplemented(
            "renaming services is not supported",
        ));
    }
    Ok(())
}

/// Exchanges the current and the previous spec.
fn roll_back(tx: &Tx, service: &mut Service) -> Result<(), ApiError> {
    let Some(previous) = service.previous_spec.take() else {
        return Err(ApiError::FailedPrecondition(format!(
            "service {} does not have a previous spec",
            service.id
        )));
    };
    service.previous_spec = service.spec.replace(previous);
    std::mem::swap(
        &mut service.spec_version,
        &mut service.previous_spec_version,
    );
    service.update_status = Some(UpdateStatus {
        state: update_status::UpdateState::RollbackStarted.into(),
        message: "manually requested rollback".to_owned(),
        started_at: Some(tx.now()),
        completed_at: None,
    });
    Ok(())
}

/// Returns the name of the runtime that filters use.
pub(super) fn runtime(spec: &TaskSpec) -> Option<String> {
    use task_spec::Runtime;
    Some(match spec.runtime.as_ref()? {
        Runtime::Container(_) => "container".to_owned(),
        Runtime::Attachment(_) => "attachment".to_owned(),
        Runtime::Generic(generic) => generic.kind.to_lowercase(),
    })
}

#[cfg(test)]
mod tests;
