//! Finds the settings of services in which unset variables have left gaps.

use std::{fmt, slice};

use skep_model::{
    compose::shortened,
    labels::{POST_START, PRE_STOP},
};

use crate::{
    expanded::Expanded,
    problem::Place,
    project::Project,
    tree::{Node, Value},
};

/// A setting of a service. It is displayed without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The environment variable with this name.
    Variable(String),
    /// The label of the container or the service with this name.
    Label(String),
    /// The option of the log driver with this name.
    LogOption(String),
    /// The source of the mount at this target.
    Mount(String),
    /// The content of the config at this target.
    Config(String),
    /// The published port for this port of the container.
    Port(i64),
    /// The command of a hook.
    HookCommand(Hook),
    /// The environment variable of a hook with this name.
    HookVariable(Hook, String),
    /// `command`.
    Command,
    /// `entrypoint`.
    Entrypoint,
    /// `healthcheck.test`.
    HealthCheck,
    /// `hostname`.
    Hostname,
    /// `image`.
    Image,
    /// `user`.
    User,
    /// `working_dir`.
    WorkingDir,
}

/// One item of `post_start` or `pre_stop`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The label of the container that has the list.
    pub label: &'static str,
    /// Its position there.
    pub index: usize,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HookCommand(_) => f.write_str("the command of a hook"),
            Self::HookVariable(_, name) => write!(f, "{name} of a hook"),
            Self::Variable(name) => f.write_str(name),
            Self::Label(name) => write!(f, "the label {name}"),
            Self::LogOption(name) => write!(f, "the log option {name}"),
            Self::Mount(target) => write!(f, "the mount {target}"),
            Self::Config(target) => write!(f, "the config {target}"),
            Self::Port(target) => write!(f, "the port {target}"),
            Self::Command => f.write_str("`command`"),
            Self::Entrypoint => f.write_str("`entrypoint`"),
            Self::HealthCheck => f.write_str("`healthcheck`"),
            Self::Hostname => f.write_str("`hostname`"),
            Self::Image => f.write_str("`image`"),
            Self::User => f.write_str("`user`"),
            Self::WorkingDir => f.write_str("`working_dir`"),
        }
    }
}

/// A setting that uses an unset variable.
#[derive(Debug)]
pub struct Gap {
    /// The name of the service in the cluster.
    pub service: String,
    /// The setting.
    pub setting: Setting,
    /// Its value.
    pub value: Expanded,
    /// Its line.
    pub place: Place,
}

impl Project {
    /// Returns the settings that use unset variables. A default that is not empty counts only for a credential.
    pub fn gaps(&self) -> impl Iterator<Item = Gap> {
        self.tree
            .entries("services")
            .flat_map(move |(name, service)| {
                let name = self.full_name(name);
                let mut gaps = self.gaps_of(&name, service);
                for (number, step) in (1..).zip(service.items("pre_start")) {
                    gaps.extend(
                        self.gaps_of(&shortened(format!("{name}-pre-start-{number}")), step),
                    );
                }
                gaps
            })
    }

    fn gaps_of(&self, name: &str, service: &Node) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let mut add = |setting: Setting, node: Option<&Node>| {
            let Some(node) = node else { return };
            let value = match &setting {
                Setting::Variable(key) | Setting::HookVariable(_, key) if node.is_null() => {
                    Expanded::gap(key)
                }
                Setting::Variable(key) | Setting::HookVariable(_, key) | Setting::Label(key) => {
                    expanded(node).value_of(key)
                }
                // The short form has become a list, which is what the spec has.
                Setting::HealthCheck if node.incomplete.is_some() => {
                    let mut whole = Expanded::plain("CMD-SHELL ");
                    whole.push(&expanded(node));
                    whole
                }
                _ => expanded(node),
            };
            if !value.unset.is_empty() {
                gaps.push(Gap {
                    service: name.to_owned(),
                    setting,
                    value,
                    place: node.place.clone(),
                });
            }
        };
        let inner = |part, key| {
            service
                .get(part)
                .into_iter()
                .flat_map(move |part| part.entries(key))
        };
        let declared =
            |kind, entry: &Node, key| self.tree.get(kind)?.get(entry.text("source"))?.get(key);
        for (key, node) in service.entries("environment") {
            add(Setting::Variable(key.clone()), Some(node));
        }
        for (key, node) in service.entries("labels").chain(inner("deploy", "labels")) {
            add(Setting::Label(key.clone()), Some(node));
        }
        for (key, label) in [("post_start", POST_START.name), ("pre_stop", PRE_STOP.name)] {
            for (index, item) in service.items(key).iter().enumerate() {
                add(
                    Setting::HookCommand(Hook { label, index }),
                    item.get("command"),
                );
                for (key, node) in item.entries("environment") {
                    add(
                        Setting::HookVariable(Hook { label, index }, key.clone()),
                        Some(node),
                    );
                }
            }
        }
        for (key, node) in inner("logging", "options") {
            add(Setting::LogOption(key.clone()), Some(node));
        }
        for mount in service.items("volumes") {
            for node in [mount.get("source"), declared("volumes", mount, "name")] {
                add(Setting::Mount(mount.text("target").to_owned()), node);
            }
        }
        for config in service.items("configs") {
            let target = config
                .get("target")
                .and_then(Node::as_str)
                .unwrap_or(config.text("source"));
            add(
                Setting::Config(target.to_owned()),
                declared("configs", config, "content"),
            );
        }
        for port in service.items("ports") {
            if let (Some(Value::Int(target)), "") = (
                port.get("target").map(|node| &node.value),
                port.text("published"),
            ) {
                add(Setting::Port(*target), port.get("published").or(Some(port)));
            }
        }
        add(
            Setting::HealthCheck,
            service
                .get("healthcheck")
                .and_then(|check| check.get("test")),
        );
        add(Setting::Command, service.get("command"));
        add(Setting::Entrypoint, service.get("entrypoint"));
        add(Setting::Hostname, service.get("hostname"));
        add(Setting::Image, service.get("image"));
        add(Setting::User, service.get("user"));
        add(Setting::WorkingDir, service.get("working_dir"));
        gaps
    }
}

/// Returns a value as it was written. Spaces separate the items of a list.
fn expanded(node: &Node) -> Expanded {
    let items = match (&node.incomplete, &node.value) {
        (None, Value::List(items)) => items,
        _ => slice::from_ref(node),
    };
    let mut whole = Expanded::default();
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            whole.push(&Expanded::plain(" "));
        }
        match &item.incomplete {
            Some(text) => whole.push(text),
            None => whole.push(&Expanded::plain(item.as_str().unwrap_or_default())),
        }
    }
    whole
}
