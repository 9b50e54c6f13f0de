//! Calls for secrets. No response contains the data of a secret.

use bytes::Bytes;
use skep_model::{
    notify::SETTINGS,
    resource::{self, Kind},
    routes::settings::password_secrets,
    user::PORT_RECORD,
    validate,
};
use skep_proto::{
    id,
    skep::{NotifySettings, UserPort},
    v1::*,
};
use skep_store::{By, Error, Tx};

use super::{ApiError, Control, filter, require, stored, usage};

pub(super) async fn get(
    control: &Control,
    request: GetSecretRequest,
) -> Result<GetSecretResponse, ApiError> {
    validate::payload::secret_id(&request.secret_id)?;
    let secret = control.get::<Secret>(&request.secret_id)?;
    Ok(GetSecretResponse {
        secret: Some(redacted(&secret)),
    })
}

pub(super) async fn list(
    control: &Control,
    request: ListSecretsRequest,
) -> Result<ListSecretsResponse, ApiError> {
    let snapshot = control.store.snapshot();
    let filters = request.filters.unwrap_or_default();
    let secrets = filter::select::<Secret>(&snapshot, filter::Common::from(&filters).named())
        .into_iter()
        .filter(|secret| {
            !secret.internal
                && filter::has_labels(&secret.spec().annotations().labels, &filters.labels)
        })
        .map(|secret| redacted(secret))
        .collect();
    Ok(ListSecretsResponse { secrets })
}

pub(super) async fn create(
    control: &Control,
    request: CreateSecretRequest,
) -> Result<CreateSecretResponse, ApiError> {
    let spec = request.spec.ok_or_else(ApiError::missing)?;
    validate::payload::secret(&spec)?;
    check_driver(control, &spec)?;
    let name = spec.annotations().name.clone();
    let secret = Secret {
        id: id::random(),
        spec: Some(spec),
        ..Default::default()
    };
    let secret = control
        .store
        .update(|tx| tx.create(secret).map_err(ApiError::from))
        .await
        .map_err(|err| match err {
            ApiError::Store(Error::NameConflict) => {
                ApiError::AlreadyExists(format!("secret {name} already exists"))
            }
            err => err,
        })?;
    Ok(CreateSecretResponse {
        secret: Some(redacted(&secret)),
    })
}

/// Fails if this manager does not have the driver that provides the value of the secret.
pub(super) fn check_driver(control: &Control, spec: &SecretSpec) -> Result<(), ApiError> {
    let Some(driver) = &spec.driver else {
        return Ok(());
    };
    let found = control.secret_drivers.check(&driver.name);
    found.map_err(|why| {
        let name = &driver.name;
        ApiError::FailedPrecondition(format!("secret driver {name:?} was not found: {why}"))
    })
}

/// Returns all errors with which the control API would refuse the spec of a stored secret.
pub(super) fn problems(spec: &SecretSpec) -> Vec<ApiError> {
    validate::payload::secret(spec)
        .err()
        .map(ApiError::from)
        .into_iter()
        .collect()
}

/// Replaces the labels. All other fields are immutable.
pub(super) async fn update(
    control: &Control,
    request: UpdateSecretRequest,
) -> Result<UpdateSecretResponse, ApiError> {
    require(&request.secret_id)?;
    let version = request.secret_version.ok_or_else(ApiError::missing)?;
    let spec = request.spec.ok_or_else(ApiError::missing)?;
    let secret = control
        .store
        .update(|tx| {
            let mut secret = stored::<Secret>(tx, &request.secret_id)?;
            let same_data =
                spec.data.is_empty() || validate::payload::same(&spec.data, &secret.spec().data);
            if spec.annotations().name != secret.spec().annotations().name || !same_data {
                return Err(ApiError::from(validate::payload::labels_only()));
            }
            secret.meta_mut().version = Some(version);
            secret
                .spec_mut()
                .annotations_mut()
                .labels
                .clone_from(&spec.annotations().labels);
            Ok(tx.update(secret)?)
        })
        .await?;
    Ok(UpdateSecretResponse {
        secret: Some(redacted(&secret)),
    })
}

pub(super) async fn remove(
    control: &Control,
    request: RemoveSecretRequest,
) -> Result<RemoveSecretResponse, ApiError> {
    let id = request.secret_id;
    validate::payload::secret_id(&id)?;
    control
        .store
        .update(|tx| {
            let secret = tx
                .get::<Secret>(&id)
                .ok_or_else(|| ApiError::NotFound(format!("could not find secret {id}")))?;
            if let Some(users) = usage::services(tx, By::secret(&id)) {
                return Err(ApiError::invalid(format!(
                    "secret '{}' is in use by the following {users}",
                    secret.spec().annotations().name
                )));
            }
            let name = &secret.spec().annotations().name;
            let is_user = |spec: &&ServiceSpec| {
                password_secrets(spec).any(|own| own.eq_ignore_ascii_case(name))
            };
            let user = tx
                .find::<Service>(By::All)
                .map(|service| service.spec())
                .find(is_user);
            if let Some(user) = user {
                let service = &user.annotations().name;
                return Err(ApiError::invalid(format!(
                    "secret '{name}' is in use as the password of the service {service}"
                )));
            }
            if let Some(purpose) = purpose(tx, &id) {
                return Err(ApiError::invalid(format!(
                    "secret '{name}' is in use as {purpose}"
                )));
            }
            tx.remove::<Secret>(&id)?;
            Ok(())
        })
        .await?;
    Ok(RemoveSecretResponse {})
}

/// Says for what the cluster itself needs a secret.
fn purpose(tx: &Tx, id: &str) -> Option<&'static str> {
    fn read<K: Kind>(tx: &Tx, name: &str) -> Option<K> {
        resource::read(
            tx.find::<Resource>(By::name(&resource::name::<K>(name)))
                .next()?,
        )
        .ok()
    }
    if read::<UserPort>(tx, PORT_RECORD).is_some_and(|port| port.secret_id == id) {
        return Some("the key that identifies the cluster to all users");
    }
    let mut receivers = read::<NotifySettings>(tx, SETTINGS)?
        .receivers
        .into_values();
    receivers
        .any(|receiver| receiver.secret_id == id)
        .then_some("the URL of a receiver; `swarmctl notify rm` removes both")
}

/// Returns a copy of the secret without its data.
fn redacted(secret: &Secret) -> Secret {
    let mut secret = secret.clone();
    secret.spec_mut().data = Bytes::new();
    secret
}

#[cfg(test)]
mod tests;
