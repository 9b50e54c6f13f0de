//! `docker ps`.

use axum::response::Response;
use jiff::Timestamp;
use regex_lite::Regex;

use super::{Container, Images, Phase};
use crate::{error::Error, local::NodeContainers, request::Query, response};

const FILTERS: [&str; 10] = [
    "ancestor", "exited", "health", "id", "is-task", "label", "name", "network", "status", "volume",
];

/// Answers `GET /containers/json`, newest first.
pub(super) async fn list(node: &dyn NodeContainers, query: &Query) -> Result<Response, Error> {
    let filters = query.filters(&FILTERS)?;
    let states = [
        "created",
        "restarting",
        "running",
        "removing",
        "paused",
        "exited",
        "dead",
    ];
    if let Some(unknown) = filters
        .values("status")
        .iter()
        .find(|it| !states.contains(&it.as_str()))
    {
        return Err(Error::invalid(format!("invalid filter 'status={unknown}'")));
    }
    let patterns = filters.values("name").iter().map(|it| Regex::new(it));
    let patterns: Result<Vec<_>, _> = patterns.collect();
    let patterns =
        patterns.map_err(|error| Error::invalid(format!("invalid filter 'name': {error}")))?;
    let mut ancestors = Vec::new();
    for name in filters.values("ancestor") {
        let image = node.images().get(name).await.ok().flatten();
        ancestors.extend(image.map(|it| it.id().to_owned()));
    }
    let limit = query.get("limit").parse().ok().filter(|it| *it > 0);
    let has_ended_ones =
        query.flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let passes = |it: &Container| {
        let any = |name, test: &dyn Fn(&str) -> bool| {
            filters.values(name).is_empty() || filters.values(name).iter().any(|it| test(it))
        };
        filters.has_labels(&it.labels)
            && filters.pass("status", it.state())
            && filters.pass("health", it.health().unwrap_or("none"))
            && any("is-task", &|wanted| ["true", "1"].contains(&wanted))
            && any("id", &|wanted| it.id.starts_with(wanted))
            && any("name", &|_| {
                patterns
                    .iter()
                    .any(|name| name.is_match(&it.name) || name.is_match(&format!("/{}", it.name)))
            })
            && any("ancestor", &|_| {
                ancestors.iter().any(|id| id == it.image_id())
            })
            && any("exited", &|code| {
                it.phase == Phase::Exited && code.parse() == Ok(it.exit_code())
            })
            && any("volume", &|wanted| {
                it.mounts()
                    .iter()
                    .any(|mount| mount["Name"] == wanted || mount["Destination"] == wanted)
            })
            && any("network", &|wanted| {
                it.networks()
                    .iter()
                    .any(|(name, network)| name == wanted || network["NetworkID"] == wanted)
            })
    };
    let (mut images, mut found) = (Images::of(node), Vec::new());
    for container in node.list().await {
        let container = images.complete(container).await;
        if (has_ended_ones || container.is_running()) && passes(&container) {
            found.push(container);
        }
    }
    found.sort_by_key(|it| std::cmp::Reverse(it.created_at()));
    found.truncate(limit.unwrap_or(usize::MAX));
    let now = Timestamp::now();
    Ok(response::list(found.iter().map(|it| it.summary(now))))
}
