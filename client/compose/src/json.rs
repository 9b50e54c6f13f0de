//! Writes a project as one Compose file, in the form that `docker compose config` has.

use serde_json::{Value as Json, json};

use crate::{
    scalar,
    schema::PROJECT,
    shape::Shape,
    tree::{Node, Value},
};

pub(crate) fn project(tree: &Node) -> Json {
    let mut project = value(tree, PROJECT, true);
    let default = |parent: &mut Json, key: &str, value: Json| {
        if let Some(parent) = parent.as_object_mut() {
            parent.entry(key).or_insert(value);
        }
    };
    for network in members(&mut project, "networks") {
        default(network, "ipam", json!({}));
    }
    for service in members(&mut project, "services") {
        default(service, "command", Json::Null);
        default(service, "entrypoint", Json::Null);
        let scale = service.get("scale").cloned();
        if let Some(deploy) = service.get_mut("deploy") {
            scale
                .into_iter()
                .for_each(|it| default(deploy, "replicas", it));
            default(deploy, "resources", json!({}));
            default(deploy, "placement", json!({}));
        }
        for secret in members(service, "secrets") {
            let target = format!(
                "/run/secrets/{}",
                secret["source"].as_str().unwrap_or_default()
            );
            default(secret, "target", target.into());
        }
        for limit in members(service, "ulimits").filter(|it| it["soft"] == it["hard"]) {
            *limit = limit["soft"].clone();
        }
        if let Some(Json::Array(hosts)) = service.get_mut("extra_hosts") {
            hosts.sort_by_key(Json::to_string);
        }
    }
    project
}

/// Returns the values of the map or list under a key.
fn members<'a>(parent: &'a mut Json, key: &str) -> impl Iterator<Item = &'a mut Json> + use<'a> {
    match parent.get_mut(key) {
        Some(Json::Object(map)) => map.values_mut().collect(),
        Some(Json::Array(items)) => items.iter_mut().collect(),
        _ => Vec::new(),
    }
    .into_iter()
}

/// Converts a node. The keys that begin with `x-` stay only at the top.
fn value(node: &Node, shape: Shape, is_top: bool) -> Json {
    let child = |key: &str| shape.child(key).unwrap_or(Shape::Any);
    match (&node.value, shape.bare()) {
        (Value::Null, _) => Json::Null,
        (Value::Literal(text), _) => {
            scalar::literal(text).map_or(Json::Null, |it| value(&node.with(it), shape, false))
        }
        // The result is a Compose file again.
        (Value::Text(text) | Value::Local(text), _) => text.replace('$', "$$").into(),
        (Value::Bool(value), _) => (*value).into(),
        (Value::Int(bytes), Shape::Bytes) => bytes.to_string().into(),
        (Value::Int(bits), Shape::Mode) => format!("0{bits:o}").into(),
        (Value::Int(number), _) => (*number).into(),
        (Value::Float(number), _) if number.fract() == 0.0 && number.abs() < 1e15 => {
            (*number as i64).into()
        }
        (Value::Float(number), _) => (*number).into(),
        (Value::Time(time), _) => scalar::time_text(*time).into(),
        (Value::List(items), _) => items.iter().map(|it| value(it, child(""), false)).collect(),
        (Value::Map(map), bare) => {
            let is_written = |key: &str, node: &Node| match child(key) {
                _ if !matches!(bare, Shape::Fields(_)) => true,
                _ if key.starts_with("x-") => is_top,
                Shape::Kept(_) | Shape::Whole(Shape::Kept(_)) | Shape::Fields(_) => !node.is_null(),
                _ => !node.is_zero(),
            };
            let entries = map.iter().filter(|(key, node)| is_written(key, node));
            Json::Object(
                entries
                    .map(|(key, node)| (key.clone(), value(node, child(key), false)))
                    .collect(),
            )
        }
    }
}

/// Writes JSON as YAML with indentation.
pub(crate) fn yaml(json: &Json) -> String {
    let text = |text: &str| {
        let is_simple = text.starts_with(|it: char| it.is_ascii_alphabetic() || it == '/')
            && text
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it))
            && scalar::boolean(text).is_none()
            && matches!(scalar::plain(text), Value::Text(_));
        if is_simple {
            text.to_owned()
        } else {
            Json::from(text).to_string()
        }
    };
    let indented = |json: &Json| yaml(json).trim_end().replace('\n', "\n  ");
    let is_block = |json: &Json| {
        json.as_object().is_some_and(|it| !it.is_empty())
            || json.as_array().is_some_and(|it| !it.is_empty())
    };
    match json {
        Json::Object(map) if is_block(json) => {
            let entry = |(key, value): (&String, &Json)| {
                let gap = if is_block(value) { "\n  " } else { " " };
                format!("{}:{gap}{}\n", text(key), indented(value))
            };
            map.iter().map(entry).collect()
        }
        Json::Array(items) if is_block(json) => items
            .iter()
            .map(|it| ["- ", &indented(it), "\n"].concat())
            .collect(),
        Json::String(value) => text(value),
        other => other.to_string(),
    }
}
