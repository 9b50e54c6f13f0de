//! Secrets.

use skep_proto::v1;

use super::values;
use crate::{api, json::Base64};

/// A secret as `GET /secrets` returns it, without its data.
pub fn to_json(secret: &v1::Secret) -> api::Secret {
    let (meta, spec) = (secret.meta(), secret.spec());
    api::Secret {
        id: secret.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: api::SecretSpec {
            name: spec.annotations().name.clone(),
            labels: spec.annotations().labels.clone(),
            data: Base64::default(),
            driver: spec.driver.as_ref().map(values::driver),
            templating: spec.templating.as_ref().map(values::driver),
        },
    }
}

/// Converts the spec of a secret for the control API, which validates it.
pub fn spec_from_json(spec: api::SecretSpec) -> v1::SecretSpec {
    v1::SecretSpec {
        annotations: values::annotations(spec.name, spec.labels),
        data: spec.data.0,
        templating: spec.templating.map(values::driver_from_json),
        driver: spec.driver.map(values::driver_from_json),
    }
}
