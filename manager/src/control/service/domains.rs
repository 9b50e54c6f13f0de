//! The domains of a service.

use skep_model::{
    features::ROUTES,
    https::{self, PROXY},
    labels::{DOMAIN, DOMAIN_PASSWORD, STACK, scoped::Scope},
    routes::{
        self, passwords,
        proxy::Proxies,
        settings::{self, PROTECTING},
    },
};
use skep_orchestrator::features::managers_without;
use skep_proto::v1::{Secret, Service, ServiceSpec};
use skep_store::{By, Tx};

use super::networks;
use crate::control::ApiError;

/// Connects a service with a domain to the proxy. The networks of `spec` are IDs.
///
/// # Errors
/// Fails if the proxy could not serve it, or if a domain belongs to another stack.
pub fn admit(
    tx: &Tx,
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), ApiError> {
    let own = spec.annotations();
    if stored.is_none() && own.name.eq_ignore_ascii_case(PROXY) && own.labels.contains_key(STACK) {
        return Err(ApiError::invalid(format!(
            "the name {PROXY} is reserved for the cluster's proxy; choose another"
        )));
    }
    let (domains, network) = (https::domains(spec), networks::find(tx, PROXY));
    let is_changed = |label: &&str| {
        own.labels.get(*label) != stored.and_then(|old| old.annotations().labels.get(*label))
    };
    let has_new_guard = PROTECTING
        .iter()
        .any(|label| is_changed(label) && own.labels.contains_key(*label));
    let Some(network) = network.filter(|network| https::is_proxy(network.spec().annotations()))
    else {
        let is_old = domains.is_empty() || stored.is_some_and(|old| https::domains(old) == domains);
        return match is_old && !has_new_guard {
            true => Ok(()),
            false => Err(ApiError::FailedPrecondition(https::NOT_ENABLED.to_owned())),
        };
    };
    let others = tx.find::<Service>(By::All).map(|service| service.spec());
    let others = others.filter(|other| other.annotations().name != own.name);
    https::check_free(spec, stored, others).map_err(ApiError::invalid)?;
    if settings::has_new_labels(spec)
        && !stored.is_some_and(settings::has_new_labels)
        && let Some(names) = managers_without(tx.find(By::All), ROUTES)
    {
        return Err(ApiError::FailedPrecondition(format!(
            "the version of swarmd on {names} would misread the labels {DOMAIN}*; upgrade all managers first"
        )));
    }
    if has_new_guard {
        check_guards(tx, spec, &network.id)?;
    }
    if domains.is_empty() {
        return Ok(());
    }
    let host = networks::find(tx, "host").map(|host| &host.id);
    if spec
        .task()
        .networks
        .iter()
        .any(|own| Some(&own.target) == host)
    {
        return Err(ApiError::invalid(
            "a service in the network host cannot have a domain",
        ));
    }
    let has_port = |address| https::port(spec, &Scope::from(address)).is_some();
    if !https::addresses(spec).iter().all(has_port) {
        return Err(ApiError::invalid(format!(
            "the service has a domain, but {}",
            https::no_port()
        )));
    }
    https::connect(spec, &network.id).map_err(ApiError::invalid)
}

/// Fails unless the proxy can apply the password and the allow-list of a service to each of its routes.
fn check_guards(tx: &Tx, spec: &ServiceSpec, network_id: &str) -> Result<(), ApiError> {
    for name in settings::password_secrets(spec) {
        let Some(secret) = tx
            .find::<Secret>(By::name(name))
            .next()
            .map(|secret| secret.spec())
        else {
            return Err(ApiError::invalid(format!(
                "the secret {name} in {DOMAIN_PASSWORD} does not exist; write its full name, as `swarmctl secret ls` shows it"
            )));
        };
        let users = match secret.templating.is_none() && secret.driver.is_none() {
            true => passwords::users(&secret.data).map(drop),
            false => Err("it is empty, a template, or from a driver".to_owned()),
        };
        users.map_err(|why| {
            ApiError::invalid(format!("the secret {name} cannot be a password: {why}"))
        })?;
    }
    let proxy = Vec::from_iter(
        tx.find::<Service>(By::name(PROXY))
            .map(|proxy| proxy.spec()),
    );
    let proxies = Proxies::of(&proxy);
    let is_attached = spec
        .task()
        .networks
        .iter()
        .any(|own| own.target == network_id);
    if https::domains(spec).is_empty() && !is_attached {
        Err(ApiError::invalid(format!(
            "a password or an allow-list applies only behind the cluster's proxy; attach the service to the network {PROXY}"
        )))
    } else if proxies.has_setting("providers_swarm") && routes::has_traefik_labels(spec, &proxies) {
        Err(ApiError::FailedPrecondition(format!(
            "the proxy still reads Traefik's labels itself, and would bypass the password or allow-list; \
             run `swarmctl https enable`, and remove any Swarm provider that you have configured for {PROXY}"
        )))
    } else {
        Ok(())
    }
}
