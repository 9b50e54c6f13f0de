//! `docker images` and `docker image inspect`.

use axum::response::Response;
use http::StatusCode;
use jiff::Timestamp;
use regex_lite::Regex;
use serde_json::{Map as Object, json};
use skep_images::{Store, Summary};

use super::describe::or_null;
use crate::{error::Error, request::Query, response};

fn failed(error: skep_images::Error) -> Error {
    Error::untyped(error.to_string())
}

/// Returns the tags and the digests of an image, as short as an engine writes them.
fn names(image: &Summary) -> (Vec<String>, Vec<String>) {
    let short = image.names.iter().map(|it| {
        it.trim_start_matches("docker.io/library/")
            .trim_start_matches("docker.io/")
    });
    let (mut digests, tags): (Vec<_>, Vec<_>) =
        short.map(str::to_owned).partition(|it| it.contains('@'));
    // A name can have a tag before its digest.
    for name in &mut digests {
        if let Some((start, digest)) = name.split_once('@')
            && let Some((repository, _)) = start.rsplit_once(':').filter(|it| !it.1.contains('/'))
        {
            *name = format!("{repository}@{digest}");
        }
    }
    let repositories = tags.iter().filter_map(|it| Some(it.rsplit_once(':')?.0));
    digests.extend(
        repositories.flat_map(|name| image.digests.iter().map(move |it| format!("{name}@{it}"))),
    );
    digests.sort();
    digests.dedup();
    (tags, digests)
}

/// Whether a name, with its tag or without, matches a pattern in which `*` stands for anything but a slash.
fn matches(pattern: &str, name: &str) -> bool {
    let pattern = Vec::from_iter(pattern.split('*').map(regex_lite::escape)).join("[^/]*");
    Regex::new(&format!("^{pattern}([:@][^/]*)?$")).is_ok_and(|it| it.is_match(name))
}

/// Answers `GET /images/json`.
pub(super) async fn list(store: &Store, query: &Query) -> Result<Response, Error> {
    let filters = query.filters(&["dangling", "label", "reference"])?;
    let mut entries = Vec::new();
    for summary in store.list().await.map_err(failed)? {
        let Some(image) = store.get(&summary.id).await.map_err(failed)? else {
            continue;
        };
        let ((tags, digests), config) = (names(&summary), image.config());
        let wanted = filters.values("reference");
        if filters.has_labels(&config.labels)
            && filters.pass("dangling", &tags.is_empty().to_string())
            && (wanted.is_empty()
                || wanted
                    .iter()
                    .any(|it| tags.iter().chain(&digests).any(|name| matches(it, name))))
        {
            let created = config.created.parse::<Timestamp>().unwrap_or_default();
            entries.push(json!({
                "Id": summary.id, "ParentId": "", "RepoTags": tags, "RepoDigests": digests, "Created": created.as_second(),
                "Size": summary.bytes, "SharedSize": -1, "Containers": summary.containers.len(),
                "Labels": Some(&config.labels).filter(|it| !it.is_empty()),
            }));
        }
    }
    entries.sort_by_key(|it| std::cmp::Reverse(it["Created"].as_i64()));
    Ok(response::list(entries))
}

/// Answers `GET /images/{name}/json`.
pub(super) async fn inspect(store: &Store, name: &str) -> Result<Response, Error> {
    let missing = || Error::new(StatusCode::NOT_FOUND, format!("No such image: {name}"));
    // `docker inspect` tries every name as an image, also one that cannot be that of an image.
    let image = store.get(name).await.ok().flatten().ok_or_else(missing)?;
    let all = store.list().await.map_err(failed)?;
    let summary = all
        .iter()
        .find(|it| it.id == image.id())
        .ok_or_else(missing)?;
    let ((tags, digests), config) = (names(summary), image.config());
    let set = |keys: &[String]| Object::from_iter(keys.iter().map(|it| (it.clone(), json!({}))));
    let answer = json!({
        "Id": summary.id, "RepoTags": tags, "RepoDigests": digests, "Created": config.created, "Size": summary.bytes,
        "Os": config.os, "Architecture": config.architecture,
        "Config": {
            "User": config.user, "Env": config.env, "Cmd": or_null(&config.command), "Entrypoint": or_null(&config.entrypoint),
            "WorkingDir": config.working_dir, "Labels": config.labels, "StopSignal": config.stop_signal,
            "ExposedPorts": set(&config.exposed_ports), "Volumes": set(&config.volumes),
        },
    });
    Ok(response::json(StatusCode::OK, &answer))
}
