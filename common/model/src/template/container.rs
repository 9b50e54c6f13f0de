//! Expands the templates in the spec of a container.

use std::sync::Arc;

use gotmpl::Value;
use skep_proto::v1::{self, task_spec::Runtime};

use super::{Error, Node, context, engine, functions};

/// Expands the values of a task's environment, its hostname and its mounts.
pub fn expand_task(task: &Arc<v1::Task>, node: &Node) -> Result<Arc<v1::Task>, Error> {
    let Some(Runtime::Container(spec)) = &task.spec().runtime else {
        return Ok(Arc::clone(task));
    };
    let mut expanded = spec.clone();
    if !expand(&mut expanded, || context(task, node))? {
        return Ok(Arc::clone(task));
    }
    let mut task = v1::Task::clone(task);
    task.spec_mut().runtime = Some(Runtime::Container(expanded));
    Ok(Arc::new(task))
}

/// Expands the templates with example values, for a service with these annotations. A manager uses this to refuse
/// invalid templates before any task exists.
pub fn rehearse(
    spec: &v1::ContainerSpec,
    service: &v1::Annotations,
) -> Result<v1::ContainerSpec, Error> {
    let context = || {
        // These IDs are as long as real ones, because a template can use a part of an ID.
        let id = |what: &str| format!("{what:0<25}");
        let task = v1::Task {
            id: id("taskid"),
            service_id: id("serviceid"),
            slot: 1,
            service_annotations: Some(service.clone()),
            ..Default::default()
        };
        let node = Node {
            id: id("nodeid"),
            hostname: "nodehostname".to_owned(),
            os: "linux".to_owned(),
            architecture: "x86_64".to_owned(),
        };
        context(&task, &node)
    };
    let mut expanded = spec.clone();
    expand(&mut expanded, context)?;
    Ok(expanded)
}

/// Expands all templates. Returns whether the spec contained a template.
fn expand(spec: &mut v1::ContainerSpec, context: impl FnOnce() -> Value) -> Result<bool, Error> {
    let context = std::cell::LazyCell::new(context);
    let mut found = false;
    let mut expand = |name: &str, text: &mut String, from: usize| -> Result<(), Error> {
        // Most values contain no template.
        if !text[from..].contains("{{") {
            return Ok(());
        }
        found = true;
        let expanded = engine::expand(&text.as_bytes()[from..], &context, functions::of_task());
        let expanded =
            expanded.map_err(|Error(why)| Error(format!("expanding {name} failed: {why}")))?;
        text.replace_range(from.., &String::from_utf8_lossy(&expanded));
        Ok(())
    };
    for variable in &mut spec.env {
        if let Some(at) = variable.find('=')
            && variable[at..].contains("{{")
        {
            let name = format!("env {:?}", &variable[..at]);
            expand(&name, variable, at + 1)?;
        }
    }
    expand("hostname", &mut spec.hostname, 0)?;
    for mount in &mut spec.mounts {
        expand("mount source", &mut mount.source, 0)?;
        expand("mount target", &mut mount.target, 0)?;
        let Some(options) = &mut mount.volume_options else {
            continue;
        };
        for label in options.labels.values_mut() {
            expand("volume label", label, 0)?;
        }
        let driver = options.driver_config.iter_mut();
        for option in driver.flat_map(|driver| driver.options.values_mut()) {
            expand("volume driver option", option, 0)?;
        }
    }
    Ok(found)
}
