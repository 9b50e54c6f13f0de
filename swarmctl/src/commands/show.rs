//! Shows services, task specs and resources as human-readable fields.

mod container;

use std::time::Duration;

use skep_model::units::bytes;
use skep_proto::{
    skep::Wait,
    v1::{
        PlacementPreference, PortConfig, Resources, Service, TaskSpec, UpdateConfig,
        endpoint_spec::ResolutionMode,
        generic_resource::Resource,
        placement_preference::Preference,
        restart_policy::RestartCondition,
        service_spec::Mode,
        task_spec::Runtime,
        update_config::{FailureAction, UpdateOrder},
        update_status::UpdateState,
    },
};

use crate::{
    commands::waits,
    output::{Fields, enum_name, moment},
    spec::values,
};

/// Returns the mode of a service: `replicated job`.
pub(super) fn mode(service: &Service) -> &'static str {
    match &service.spec().mode {
        Some(Mode::Replicated(_)) => "replicated",
        Some(Mode::Global(_)) => "global",
        Some(Mode::ReplicatedJob(_)) => "replicated job",
        Some(Mode::GlobalJob(_)) => "global job",
        None => "unknown",
    }
}

/// Returns the fields of `service`. Settings that are not set are left out. `waits` contains the reasons why its update
/// waits.
pub(super) fn fields(service: &Service, waits: &[Wait]) -> Fields {
    let spec = service.spec();
    let meta = service.meta();
    let mut fields = Fields::default();
    fields
        .add("ID", &service.id)
        .add("Name", &spec.annotations().name)
        .maybe("Created at", meta.created_at.as_ref().and_then(moment))
        .maybe("Updated at", meta.updated_at.as_ref().and_then(moment))
        .add("Version", meta.version().index)
        .section("Labels", |section| {
            section.entries(&spec.annotations().labels);
        })
        .add("Mode", mode(service));
    match &spec.mode {
        Some(Mode::Replicated(replicated)) => drop(fields.add("Replicas", replicated.replicas)),
        Some(Mode::ReplicatedJob(job)) => {
            fields
                .add("Total completions", job.total_completions)
                .add("Max concurrent", job.max_concurrent);
        }
        Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => {}
    }
    if let Some(status) = &service.job_status {
        let started = status.last_execution.as_ref().and_then(moment);
        fields.section("Job status", |section| {
            section
                .add("Iteration", status.job_iteration().index)
                .maybe("Started at", started);
        });
    }
    if let Some(status) = &service.update_status {
        fields.section("Update status", |section| {
            section
                .add("State", enum_name(status.state, UpdateState::as_str_name))
                .maybe("Started at", status.started_at.as_ref().and_then(moment))
                .maybe(
                    "Completed at",
                    status.completed_at.as_ref().and_then(moment),
                )
                .add("Message", &status.message);
            for wait in waits {
                section.add("Waits for", waits::text(wait, jiff::Timestamp::now()));
            }
        });
    }
    task(&mut fields, spec.task());
    endpoint(&mut fields, service);
    for (name, config) in [("Update", &spec.update), ("Rollback", &spec.rollback)] {
        if let Some(config) = config {
            fields.section(name, |section| update(section, config));
        }
    }
    fields
}

/// Adds the endpoint of the service. This includes ports that the cluster has assigned automatically.
fn endpoint(fields: &mut Fields, service: &Service) {
    let requested = service.spec().endpoint.clone().unwrap_or_default();
    let allocated = service.endpoint.clone().unwrap_or_default();
    let ports = match allocated.ports.as_slice() {
        [] => &requested.ports,
        ports => ports,
    };
    let ports: Vec<_> = ports.iter().map(port).collect();
    let addresses = allocated.virtual_ips.iter().map(|ip| ip.addr.as_str());
    let addresses: Vec<_> = addresses.filter(|address| !address.is_empty()).collect();
    fields.section("Endpoint", |section| {
        if requested != Default::default() {
            let mode = enum_name(requested.mode, ResolutionMode::as_str_name);
            section.add("Mode", mode);
        }
        section
            .add("Ports", ports.join(", "))
            .add("Virtual addresses", addresses.join(", "));
    });
}

/// Formats a published port: `8080->80/tcp (host)`.
fn port(port: &PortConfig) -> String {
    let published = match port.published_port {
        0 => "any".to_owned(),
        published => published.to_string(),
    };
    let protocol = port.protocol().as_str_name().to_lowercase();
    let mut mode = port.publish_mode().as_str_name().to_lowercase();
    for address in skep_model::compose::port_addresses(port)
        .into_iter()
        .flatten()
    {
        mode += &format!(", on {address}");
    }
    format!("{published}->{}/{protocol} ({mode})", port.target_port)
}

/// Adds the fields of the spec of a task.
pub(crate) fn task(fields: &mut Fields, task: &TaskSpec) {
    match &task.runtime {
        Some(Runtime::Container(spec)) => {
            fields.section("Container", |section| container::container(section, spec));
        }
        Some(Runtime::Attachment(_)) => drop(fields.add("Runtime", "attachment")),
        Some(Runtime::Generic(generic)) => drop(fields.add("Runtime", &generic.kind)),
        None => {}
    }
    if let Some(placement) = &task.placement {
        fields.section("Placement", |section| {
            let preferences: Vec<_> = placement.preferences.iter().map(preference).collect();
            section
                .add("Constraints", placement.constraints.join(", "))
                .add("Preferences", preferences.join(", "));
            if placement.max_replicas > 0 {
                section.add("Max replicas per node", placement.max_replicas);
            }
        });
    }
    if let Some(wanted) = &task.resources {
        for (name, part) in [
            ("Reservations", &wanted.reservations),
            ("Limits", &wanted.limits),
        ] {
            if let Some(part) = part {
                fields.section(name, |section| resources(section, part));
            }
        }
        fields
            .maybe(
                "Memory and swap",
                wanted.swap_bytes.map(|swap| match swap {
                    -1 => "no limit".to_owned(),
                    swap => bytes(swap),
                }),
            )
            .maybe("Memory swappiness", wanted.memory_swappiness);
    }
    if let Some(driver) = &task.log_driver {
        fields.section("Log driver", |section| {
            section.add("Name", &driver.name).entries(&driver.options);
        });
    }
    if let Some(restart) = &task.restart {
        fields.section("Restart", |section| {
            section
                .add(
                    "Condition",
                    enum_name(restart.condition, RestartCondition::as_str_name),
                )
                .maybe("Delay", restart.delay.as_ref().map(span));
            if restart.max_attempts > 0 {
                section.add("Max attempts", restart.max_attempts);
            }
            section.maybe("Window", restart.window.as_ref().map(span));
        });
    }
}

/// Returns a placement preference in the form that flags accept.
fn preference(preference: &PlacementPreference) -> String {
    match &preference.preference {
        Some(Preference::Spread(over)) => format!("spread={}", over.spread_descriptor),
        None => String::new(),
    }
}

fn update(section: &mut Fields, config: &UpdateConfig) {
    section
        .add("Parallelism", config.parallelism)
        .maybe("Delay", config.delay.as_ref().map(span))
        .add("Order", enum_name(config.order, UpdateOrder::as_str_name))
        .add(
            "On failure",
            enum_name(config.failure_action, FailureAction::as_str_name),
        )
        .maybe("Monitor", config.monitor.as_ref().map(span))
        .add("Max failure ratio", config.max_failure_ratio);
}

/// Adds the fields of an amount of resources.
pub(crate) fn resources(section: &mut Fields, resources: &Resources) {
    if resources.nano_cpus != 0 {
        section.add("CPUs", resources.nano_cpus as f64 / 1e9);
    }
    if resources.memory_bytes != 0 {
        section.add("Memory", bytes(resources.memory_bytes));
    }
    for resource in resources.generic.iter().filter_map(|r| r.resource.as_ref()) {
        match resource {
            Resource::DiscreteResourceSpec(some) => section.add(&some.kind, some.value),
            Resource::NamedResourceSpec(one) => section.add(&one.kind, &one.value),
        };
    }
}

/// Formats a time span in the form that flags accept. The largest unit is days, because months and years have
/// no fixed length.
pub(crate) fn span(span: &skep_proto::Duration) -> String {
    const DAY: u64 = 24 * 3600;
    let span = values::from_wire(span).unwrap_or(Duration::ZERO);
    let (days, rest) = (
        span.as_secs() / DAY,
        Duration::new(span.as_secs() % DAY, span.subsec_nanos()),
    );
    let rest_text = || humantime::format_duration(rest).to_string();
    match (days, rest.is_zero()) {
        (0, _) => rest_text(),
        (1, true) => "1 day".to_owned(),
        (1, false) => format!("1day {}", rest_text()),
        (_, true) => format!("{days} days"),
        (_, false) => format!("{days}days {}", rest_text()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_shown_in_its_largest_whole_unit() {
        assert_eq!(bytes(64 << 20), "64 MiB");
        assert_eq!(bytes(3 << 29), "1536 MiB");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(24_684_084 << 10), "23.5 GiB");
    }

    #[test]
    fn spans_are_days_at_most_and_can_be_written_back() {
        for (seconds, nanos, shown) in [
            (5, 0, "5s"),
            (0, 500_000_000, "500ms"),
            (90 * 60, 0, "1h 30m"),
            (24 * 3600, 0, "1 day"),
            (90 * 24 * 3600, 0, "90 days"),
            (400 * 24 * 3600 + 1, 0, "400days 1s"),
        ] {
            let text = span(&skep_proto::Duration { seconds, nanos });
            assert_eq!(text, shown);
            let back = values::duration(&text).unwrap();
            assert_eq!(values::wire(back).seconds, seconds, "{text}");
        }
    }
}
