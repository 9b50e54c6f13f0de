//! `GET /system/df`. Its answer has another form since version 1.52, which an older engine does not know.

use std::sync::Arc;

use axum::{
    body::to_bytes,
    extract::{Request, State},
    response::Response,
};
use http::StatusCode;
use serde_json::{Value, json};

use crate::{error::Error, request::ApiVersion, response::json as respond, shared::Shared};

/// The first version of the API with the new form.
const WITH_SUMS: ApiVersion = ApiVersion(52);

/// The largest answer of an engine in bytes.
const MAX_BYTES: usize = 64 << 20;

/// For each kind of object: its list in the old form, its name in the new one, and the JSON pointer to the size of an
/// item.
const KINDS: [(&str, &str, &str); 4] = [
    ("Images", "ImageUsage", "/Size"),
    ("Containers", "ContainerUsage", "/SizeRw"),
    ("Volumes", "VolumeUsage", "/UsageData/Size"),
    ("BuildCache", "BuildCacheUsage", "/Size"),
];

/// Answers the request. A node without an engine has no images, containers and volumes.
pub async fn show(
    State(shared): State<Arc<Shared>>,
    version: ApiVersion,
    request: Request,
) -> Result<Response, Error> {
    let mut usage = match shared.engine.forward(request).await {
        Ok(response) if version < WITH_SUMS || !response.status().is_success() => {
            return Ok(response);
        }
        Ok(response) => {
            let body = to_bytes(response.into_body(), MAX_BYTES).await.ok();
            let usage = body.and_then(|body| serde_json::from_slice(&body).ok());
            usage.ok_or_else(|| {
                Error::new(
                    StatusCode::BAD_GATEWAY,
                    "the answer of the Docker engine cannot be read",
                )
            })?
        }
        Err(error) if error.status() == StatusCode::NOT_IMPLEMENTED => {
            json!({ "LayersSize": 0, "Images": [], "Containers": [], "Volumes": [], "BuildCache": [] })
        }
        Err(error) => return Err(error),
    };
    if version >= WITH_SUMS {
        add_sums(&mut usage);
    }
    Ok(respond(StatusCode::OK, &usage))
}

fn add_sums(usage: &mut Value) {
    for (old, new, size) in KINDS {
        let Some(items) = usage[old].as_array().filter(|_| usage[new].is_null()) else {
            continue;
        };
        // An engine writes -1 for a number that it does not know.
        let number = |item: &Value, pointer: &str| {
            item.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)
        };
        let is_active = |item: &&Value| {
            number(item, "/Containers") > 0
                || number(item, "/UsageData/RefCount") > 0
                || item["InUse"] == true
                || matches!(
                    item["State"].as_str(),
                    Some("running" | "paused" | "restarting")
                )
        };
        let own = |item: &Value| match item["Shared"] == true {
            true => 0,
            false => number(item, size).saturating_sub(number(item, "/SharedSize")),
        };
        let sum = |sizes: &mut dyn Iterator<Item = u64>| sizes.fold(0, u64::saturating_add);
        usage[new] = json!({
            "TotalCount": items.len(),
            "ActiveCount": items.iter().filter(is_active).count(),
            "TotalSize": match old {
                "Images" => number(usage, "/LayersSize"),
                _ => sum(&mut items.iter().map(own)),
            },
            "Reclaimable": sum(&mut items.iter().filter(|item| !is_active(item)).map(own)),
            "Items": items,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_an_older_engine_get_their_sums() {
        let image = |containers| json!({ "Containers": containers, "Size": 30, "SharedSize": 10 });
        let mut usage = json!({ "LayersSize": 50, "Images": [image(1), image(0)], "Volumes": [], "VolumeUsage": {} });
        add_sums(&mut usage);
        let sums = ["TotalCount", "ActiveCount", "TotalSize", "Reclaimable"]
            .map(|it| usage["ImageUsage"][it].clone());
        assert_eq!(sums, [2, 1, 50, 20]);
        assert_eq!(usage["VolumeUsage"], json!({}), "a new engine has its own");
    }
}
