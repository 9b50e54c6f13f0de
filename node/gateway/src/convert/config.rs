//! Configs.

use skep_proto::v1;

use super::values;
use crate::{api, json::Base64};

/// A config as `GET /configs` returns it.
pub fn to_json(config: &v1::Config) -> api::Config {
    let (meta, spec) = (config.meta(), config.spec());
    api::Config {
        id: config.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: api::ConfigSpec {
            name: spec.annotations().name.clone(),
            labels: spec.annotations().labels.clone(),
            data: Base64(spec.data.clone()),
            templating: spec.templating.as_ref().map(values::driver),
        },
    }
}

/// Converts the spec of a config for the control API, which validates it.
pub fn spec_from_json(spec: api::ConfigSpec) -> v1::ConfigSpec {
    v1::ConfigSpec {
        annotations: values::annotations(spec.name, spec.labels),
        data: spec.data.0,
        templating: spec.templating.map(values::driver_from_json),
    }
}
