//! Finds the values that a deploy would empty because this machine lacks variables. This module does no I/O.

use std::collections::BTreeSet;

use skep_compose::{Gap, Hook, PayloadKind, Problem, Project, Setting};
use skep_model::{
    labels::{Hooks, Value as _},
    service::container,
    stack::IMAGE,
};
use skep_proto::v1::{ServiceSpec, config_reference::Target};

use crate::{Action, Plan, State};

/// Describes each value that a service has now, and would lose to an unset variable. No text contains a value.
pub fn losses(state: &State, plan: &Plan, project: &Project) -> BTreeSet<Problem> {
    let change = |service: &str| {
        let step = plan
            .steps
            .iter()
            .find(|step| step.name() == service && step.action != Action::Keep)?;
        Some([step.stored.as_ref()?.spec(), &step.spec])
    };
    let of_gaps = project.gaps().filter_map(
        |Gap {
             service,
             setting,
             value,
             place,
         }| {
            let [old, new] =
                change(&service)?.map(|spec| read(state, plan, spec, &setting).unwrap_or_default());
            // The stored form of these two differs too much from the file to align them.
            let is_opaque = matches!(setting, Setting::Mount(_) | Setting::Port(_));
            (!old.is_empty() && old != new && (is_opaque || value.is_filled_in(&old)))
                .then_some(())?;
            let unset = Vec::from_iter(value.unset).join(", ");
            Some(place.problem(format!(
                "{service} would lose the value of {setting}, because this machine does not set \
            {unset}; set it in the shell, in .env or with `swarmctl env set`"
            )))
        },
    );
    let of_files = project.omissions.iter().filter_map(|omission| {
        let service = project.full_name(&omission.service);
        let [old, new] = change(&service)?;
        let kept = BTreeSet::from_iter(variables(new).map(|(name, _)| name));
        let lost = variables(old).filter(|(name, value)| {
            !value.is_empty()
                && !kept.contains(name)
                && omission.variable.as_ref().is_none_or(|only| only == name)
        });
        let lost = Vec::from_iter(lost.map(|(name, _)| name)).join(", ");
        let cause = match omission.variable {
            Some(_) => "this machine does not set it; set it in the shell, in .env or with `swarmctl env set`",
            None => "this `env_file` is missing; restore the file",
        };
        (!lost.is_empty()).then(|| {
            omission.place.problem(format!(
                "{service} would lose the value of {lost}, and {cause}"
            ))
        })
    });
    of_gaps.chain(of_files).collect()
}

fn variables(spec: &ServiceSpec) -> impl Iterator<Item = (&str, &str)> {
    let entries = container(spec.task())
        .into_iter()
        .flat_map(|container| &container.env);
    entries.filter_map(|entry| entry.split_once('='))
}

/// Returns a setting as text.
fn read(state: &State, plan: &Plan, spec: &ServiceSpec, setting: &Setting) -> Option<String> {
    let (container, labels) = (container(spec.task())?, &spec.annotations().labels);
    let hook = |hook: &Hook| {
        Hooks::parse(container.labels.get(hook.label)?)
            .ok()?
            .0
            .into_iter()
            .nth(hook.index)
    };
    Some(match setting {
        Setting::HookCommand(place) => hook(place)?.command.join(" "),
        Setting::HookVariable(place, name) => hook(place)?
            .env
            .iter()
            .find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))?
            .to_owned(),
        Setting::Variable(name) => variables(spec).find(|(key, _)| key == name)?.1.to_owned(),
        Setting::Label(name) => container.labels.get(name).or(labels.get(name))?.clone(),
        Setting::LogOption(name) => spec.task().log_driver.as_ref()?.options.get(name)?.clone(),
        Setting::Mount(target) => container
            .mounts
            .iter()
            .find(|mount| mount.target.trim_end_matches('/') == target)?
            .source
            .clone(),
        Setting::Config(target) => {
            let mut references = container.configs.iter();
            let name = &references.find(|config| matches!(&config.target, Some(Target::File(file)) if file.name == *target))?.config_name;
            let stored = state
                .configs
                .iter()
                .find(|config| config.spec().annotations().name == *name);
            let planned = plan.payloads.iter().find(|payload| {
                payload.kind == PayloadKind::Config && payload.spec.annotations().name == *name
            });
            let data = stored
                .map(|config| &config.spec().data)
                .or(planned.map(|payload| &payload.spec.data))?;
            String::from_utf8_lossy(data).into_owned()
        }
        Setting::Port(target) => {
            let mut ports = spec.endpoint.as_ref()?.ports.iter();
            ports
                .find(|port| i64::from(port.target_port) == *target && port.published_port != 0)?
                .published_port
                .to_string()
        }
        Setting::Command => container.args.join(" "),
        Setting::Entrypoint => container.command.join(" "),
        Setting::HealthCheck => container.healthcheck.as_ref()?.test.join(" "),
        Setting::Hostname => container.hostname.clone(),
        Setting::Image => labels.get(IMAGE)?.clone(),
        Setting::User => container.user.clone(),
        Setting::WorkingDir => container.dir.clone(),
    })
}
