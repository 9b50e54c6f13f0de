//! Templates such as `{{.Task.Slot}}` in a task and in its secrets and configs.
//!
//! These are Go templates, because Docker engines expand them too. The documentation of Go's `text/template`
//! describes the syntax. A template can use:
//!
//! - `.Service.ID`, `.Service.Name`, `.Service.Labels`; `.Node.ID`, `.Node.Hostname`, `.Node.Platform.OS`,
//!   `.Node.Platform.Architecture`; `.Task.ID`, `.Task.Name`, `.Task.Slot`
//! - the functions of Go, and `join SEPARATOR TEXT...`
//! - in secrets and configs also `env NAME`, `secret TARGET` and `config TARGET`
//!
//! # Rules
//! - `define`, `template` and `block` are refused, because a short template could use them for endless recursion.
//! - The work and the output of all other templates are limited (see `engine`).
//!
//! # Boundaries
//! A manager expands the templates of a service with example values, to find errors early. Nodes expand them with real
//! values. This module does not know where secrets come from, and does not decide what happens after an error.

mod bytes;
mod container;
mod engine;
mod functions;

use std::sync::Arc;

use gotmpl::Value;
use skep_proto::v1;

pub use self::container::{expand_task, rehearse};

/// The value of `templating.name` for secrets and configs that are templates.
pub const GOLANG: &str = "golang";

/// The facts about a node that templates can use.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// `.Node.ID`
    pub id: String,
    /// `.Node.Hostname`
    pub hostname: String,
    /// `.Node.Platform.OS`
    pub os: String,
    /// `.Node.Platform.Architecture`
    pub architecture: String,
}

impl From<&v1::Node> for Node {
    fn from(node: &v1::Node) -> Self {
        let description = node.description.as_ref();
        let platform = description
            .and_then(|it| it.platform.clone())
            .unwrap_or_default();
        Self {
            id: node.id.clone(),
            hostname: crate::node::hostname(node).to_owned(),
            os: platform.os,
            architecture: platform.architecture,
        }
    }
}

/// The reason why a template cannot be expanded. It never contains the value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// Looks up secrets and configs for the functions `secret` and `config`.
pub trait Payload: Send + Sync + 'static {
    /// Returns the data of the secret whose file has this name, or `None` if the task has no such secret.
    fn secret(&self, target: &str) -> Option<Vec<u8>>;
    /// Returns the data of the config whose file has this name.
    fn config(&self, target: &str) -> Option<Vec<u8>>;
}

/// Expands a secret or config for a task. The templates in the task's spec must already be expanded. The data need not
/// be valid UTF-8.
pub fn expand_payload(
    data: &[u8],
    task: &v1::Task,
    node: &Node,
    payload: Arc<dyn Payload>,
) -> Result<Vec<u8>, Error> {
    let functions = functions::of_payload(environment(task), payload);
    engine::expand(data, &context(task, node), functions)
}

/// Checks the syntax of a secret or config that is a template. Its expansion can still fail, because it depends on the
/// task.
pub fn check_payload(data: &[u8]) -> Result<(), Error> {
    struct Nothing;
    impl Payload for Nothing {
        fn secret(&self, _: &str) -> Option<Vec<u8>> {
            None
        }
        fn config(&self, _: &str) -> Option<Vec<u8>> {
            None
        }
    }
    let functions = functions::of_payload(Vec::new(), Arc::new(Nothing));
    engine::parse(&bytes::to_text(data), &functions).map(drop)
}

/// Expands a single value of a task, such as the name of a volume.
pub fn expand_value(text: &str, task: &v1::Task, node: &Node) -> Result<String, Error> {
    let expanded = engine::expand(text.as_bytes(), &context(task, node), functions::of_task())?;
    Ok(String::from_utf8_lossy(&expanded).into_owned())
}

/// Expands a template that can use these fields, such as the tag of a log.
pub fn expand_fields(text: &str, fields: &[(&str, &str)]) -> Result<String, Error> {
    let fields = fields.iter();
    let fields = fields.map(|&(name, value)| (name.into(), Value::String(value.into())));
    let context = Value::Map(Arc::new(fields.collect()));
    let expanded = engine::expand(text.as_bytes(), &context, functions::of_task())?;
    Ok(String::from_utf8_lossy(&expanded).into_owned())
}

fn environment(task: &v1::Task) -> Vec<String> {
    match &task.spec().runtime {
        Some(v1::task_spec::Runtime::Container(spec)) => spec.env.clone(),
        _ => Vec::new(),
    }
}

/// Returns the value of `.` in a template.
fn context(task: &v1::Task, node: &Node) -> Value {
    let service = task.service_annotations();
    let text = |text: &str| Value::String(text.into());
    let fields = |fields: &[(&str, Value)]| {
        let fields = fields.iter();
        Value::Map(Arc::new(
            fields
                .map(|(name, value)| ((*name).into(), value.clone()))
                .collect(),
        ))
    };
    let labels = service.labels.iter();
    let labels = labels.map(|(key, value)| (key.as_str().into(), text(value)));
    let slot = slot(task, node);
    fields(&[
        (
            "Service",
            fields(&[
                ("ID", text(&task.service_id)),
                ("Name", text(&service.name)),
                ("Labels", Value::Map(Arc::new(labels.collect()))),
            ]),
        ),
        (
            "Node",
            fields(&[
                ("ID", text(&node.id)),
                ("Hostname", text(&node.hostname)),
                (
                    "Platform",
                    fields(&[
                        ("OS", text(&node.os)),
                        ("Architecture", text(&node.architecture)),
                    ]),
                ),
            ]),
        ),
        (
            "Task",
            fields(&[
                ("ID", text(&task.id)),
                ("Name", text(&crate::task::name(task))),
                ("Slot", text(&slot)),
            ]),
        ),
    ])
}

/// Returns the value of `.Task.Slot`. For a task of a global service, this is the ID of its node.
fn slot(task: &v1::Task, node: &Node) -> String {
    match task.slot {
        0 => node.id.clone(),
        slot => slot.to_string(),
    }
}

#[cfg(test)]
mod tests;
