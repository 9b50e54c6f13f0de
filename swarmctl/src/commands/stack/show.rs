//! Prints the plan of a deploy.

use serde_json::json;
use skep_model::service::{container, is_job};
use skep_stack::{
    Action,
    builds::Order,
    history,
    planned_volumes::{Content, PlannedVolume},
    planner::{Goal, Planned},
    rules::Copied,
    variables,
};

use super::uploads::Uploads;
use crate::{
    Error,
    commands::Session,
    output::{Format, Table},
};

/// The number of changed files of a volume that a plan names.
const MAX_COPIED: usize = 50;

/// A line of the plan.
struct Row {
    action: String,
    kind: String,
    name: String,
    details: String,
}

fn row(action: &str, kind: &str, name: &str, details: &str) -> Row {
    let [action, kind, name, details] = [action, kind, name, details].map(str::to_owned);
    Row {
        action,
        kind,
        name,
        details,
    }
}

pub(super) fn plan(
    session: &mut Session<'_>,
    goal: &Goal,
    planned: &Planned,
    uploads: &Uploads,
    mut volumes: Vec<PlannedVolume>,
) -> Result<(), Error> {
    let Planned {
        state,
        plan,
        origin,
        ..
    } = planned;
    session.print_warnings(&plan.warnings)?;
    session.print_line(&format!("Stack {}, from {origin}", state.stack))?;
    if let Goal::Revision { .. } = goal {
        session.print_warnings(&[history::rollback_warning(state)])?;
    }
    let uploads = Vec::from_iter(
        uploads
            .missing(state, plan)
            .into_iter()
            .map(|position| uploads.name(position)),
    );
    let transfers = Vec::from_iter(
        planned
            .takeover
            .iter()
            .flat_map(|takeover| &takeover.transfers),
    );
    volumes.retain(|volume| {
        transfers
            .iter()
            .all(|transfer| transfer.volume != volume.name)
    });
    let mut all = adoption_rows(goal, planned);
    all.extend(variable_rows(planned));
    all.extend(rows(planned, &uploads));
    for row in &mut all {
        row.details = plan.confidential.hide(&row.details);
        if row.kind == "image" {
            row.name = plan.confidential.hide(&row.name);
        }
    }
    print(session, &state.stack, all, &volumes)?;
    let changed = plan.steps.iter().filter(|step| step.action != Action::Keep);
    let doubled = Vec::from_iter(
        changed
            .map(|step| step.name())
            .filter(|name| plan.doubled.contains(*name)),
    );
    if !doubled.is_empty() {
        session.print_line(&format!(
            "An update briefly runs the old and the new task side by side in {}. To prevent that, set `deploy.update_config.order: stop-first`.",
            doubled.join(", ")
        ))?;
    }
    Ok(())
}

fn adoption_rows(goal: &Goal, planned: &Planned) -> Vec<Row> {
    let Some((adoption, takeover)) = goal.adoption().zip(planned.takeover.as_ref()) else {
        return Vec::new();
    };
    let node = planned.state.node_name(&adoption.project.node_id);
    let containers = adoption.project.containers.iter();
    let stopped = containers.map(|container| {
        row(
            "stop",
            "container",
            &container.name,
            &format!("on {node}, for good"),
        )
    });
    let stored = variables::flatten(&adoption.variables).into_iter();
    let stored = stored.map(|variable| {
        row(
            "store",
            "variable",
            &variable.name,
            &format!("from {}", variable.file),
        )
    });
    let transfers = takeover.transfers.iter();
    let adopted = transfers.map(|transfer| {
        row(
            "adopt",
            "volume",
            &transfer.volume,
            &format!("from {} on {node}", transfer.source),
        )
    });
    stored.chain(stopped).chain(adopted).collect()
}

fn variable_rows(planned: &Planned) -> Vec<Row> {
    let differences = planned.differences.iter();
    let sources = differences.map(|difference| {
        row(
            "use",
            "variable",
            &difference.name,
            &difference.winner.to_string(),
        )
    });
    let changes = planned.plan.variables.iter().map(|(name, services)| {
        let services = Vec::from_iter(services.iter().map(String::as_str)).join(", ");
        row("change", "variable", name, &format!("in {services}"))
    });
    sources.chain(changes).collect()
}

fn print(
    session: &mut Session<'_>,
    stack: &str,
    rows: Vec<Row>,
    volumes: &[PlannedVolume],
) -> Result<(), Error> {
    if session.format == Format::Json {
        let changes = rows.iter().map(
            |Row {
                 action,
                 kind,
                 name,
                 details,
             }| json!({ "action": action, "kind": kind, "name": name, "details": details }),
        );
        let volumes = volumes.iter().map(|volume| json!({ "name": volume.name, "node": volume.node, "details": volume.to_string() }));
        session.print_values(
            &json!({ "stack": stack, "plan": changes.collect::<Vec<_>>(), "volumes": volumes.collect::<Vec<_>>() }),
            String::new,
        )?;
    } else {
        let mut table = Table::new(["ACTION", "KIND", "NAME", "DETAILS"]);
        rows.into_iter()
            .for_each(|row| table.row([row.action, row.kind, row.name, row.details]));
        for volume in volumes {
            let action = match volume.content {
                Content::Empty | Content::Uploaded => "create",
                _ => "keep",
            };
            table.row([action, "volume", &volume.name, &volume.to_string()].map(str::to_owned));
        }
        session.print_table(&table)?;
    }
    Ok(session.io.out.flush()?)
}

fn rows(planned: &Planned, uploads: &[&str]) -> Vec<Row> {
    let Planned {
        plan,
        builds,
        copied,
        ..
    } = planned;
    let mut rows = Vec::new();
    let mut add =
        |[action, kind, name, details]: [&str; 4]| rows.push(row(action, kind, name, details));
    for Order { build, .. } in builds {
        add([
            "build",
            "image",
            &build.image,
            &format!(
                "from {}; if it changes, its services are updated",
                build.context
            ),
        ]);
    }
    for name in uploads {
        add(["upload", "files", name, ""]);
    }
    for Copied {
        volume,
        files,
        deleted,
    } in copied
    {
        for (action, word, files) in [("copy", "to", files), ("delete", "in", deleted)] {
            let place = format!("{word} {volume}");
            for file in files.iter().take(MAX_COPIED) {
                add([action, "file", file, &place]);
            }
            if let Some(more @ 1..) = files.len().checked_sub(MAX_COPIED) {
                add([action, "files", &format!("{more} more"), &place]);
            }
        }
    }
    for service in &plan.removed {
        add(["remove", "service", &service.spec().annotations().name, ""]);
    }
    for network in &plan.networks {
        add(["create", "network", &network.annotations().name, ""]);
    }
    for payload in &plan.payloads {
        let kind = &payload.kind.to_string();
        add(["create", kind, &payload.spec.annotations().name, ""]);
    }
    for step in &plan.steps {
        let (action, mut details) = match &step.action {
            Action::Create => (
                "create",
                container(step.spec.task())
                    .map(|it| skep_model::image::without_digest(&it.image).to_owned())
                    .unwrap_or_default(),
            ),
            Action::Update(changes) => ("update", changes.join(", ")),
            Action::Recreate => ("recreate", "mode; it stops first".to_owned()),
            Action::Keep => ("keep", String::new()),
        };
        let after: Vec<_> = step
            .dependencies
            .iter()
            .map(|it| it.service.as_str())
            .collect();
        if !after.is_empty() && step.action != Action::Keep {
            details += &format!("; after {}", after.join(", "));
        }
        let kind = if is_job(&step.spec) { "job" } else { "service" };
        add([action, kind, step.name(), &details]);
    }
    rows
}
