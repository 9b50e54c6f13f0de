//! Prints the plan of a deploy.

use serde_json::json;
use skep_model::service::{container, is_job};
use skep_stack::{
    Action,
    planned_volumes::{Content, PlannedVolume},
    rules::Copied,
};

use super::{builds::Order, planner::Planned};
use crate::{
    Error,
    commands::Session,
    output::{Format, Table},
};

/// The number of changed files of a volume that a plan names.
const MAX_COPIED: usize = 50;

pub(super) fn plan(
    session: &mut Session<'_>,
    planned: &Planned,
    uploads: &[&str],
    volumes: &[PlannedVolume],
) -> Result<(), Error> {
    let (stack, rows) = (&planned.state.stack, rows(planned, uploads));
    if session.format == Format::Json {
        let changes = rows.iter().map(|[action, kind, name, details]| json!({ "action": action, "kind": kind, "name": name, "details": details }));
        let volumes = volumes.iter().map(|volume| json!({ "name": volume.name, "node": volume.node, "details": volume.to_string() }));
        session.print_values(
            &json!({ "stack": stack, "plan": changes.collect::<Vec<_>>(), "volumes": volumes.collect::<Vec<_>>() }),
            String::new,
        )?;
    } else {
        let mut table = Table::new(["ACTION", "KIND", "NAME", "DETAILS"]);
        rows.into_iter().for_each(|row| table.row(row));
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

fn rows(planned: &Planned, uploads: &[&str]) -> Vec<[String; 4]> {
    let Planned {
        plan,
        builds,
        copied,
        ..
    } = planned;
    let mut rows = Vec::new();
    let mut add = |row: [&str; 4]| rows.push(row.map(str::to_owned));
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
