//! `swarmctl stack ls`.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::json;
use skep_client::resources;
use skep_model::{labels::STACK, service::is_job};
use skep_proto::{skep::StackRevision, v1::ListServiceStatusesRequest};
use skep_stack::{expiry, state};

use super::history;
use crate::{
    Error,
    commands::Session,
    output::{Format, Table},
};

/// Lists the stacks, also those of `docker stack deploy`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// Only show names
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Default)]
struct Counts {
    services: u64,
    running: u64,
    wanted: u64,
}

impl Ls {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let services = state::all_services(&client, None).await?;
        let request = ListServiceStatusesRequest {
            services: services.iter().map(|it| it.id.clone()).collect(),
        };
        let statuses = client
            .control()
            .list_service_statuses(request)
            .await?
            .into_inner()
            .statuses;
        let statuses: BTreeMap<_, _> = statuses.iter().map(|it| (&it.service_id, it)).collect();
        let mut stacks = BTreeMap::<_, Counts>::new();
        for service in &services {
            if let Some(stack) = service.spec().annotations().labels.get(STACK) {
                let counts = stacks.entry(stack).or_default();
                counts.services += 1;
                if let Some(status) = statuses
                    .get(&service.id)
                    .filter(|_| !is_job(service.spec()))
                {
                    counts.running += status.running_tasks;
                    counts.wanted += status.desired_tasks;
                }
            }
        }
        let revisions = resources::list::<StackRevision>(&client).await?;
        let deadlines = expiry::deadlines(&client).await?;
        let mut table = Table::new([
            "NAME", "SERVICES", "TASKS", "REVISION", "DEPLOYED", "RESULT",
        ]);
        for (
            name,
            Counts {
                services,
                running,
                wanted,
            },
        ) in stacks
        {
            let own = revisions
                .iter()
                .filter(|it| it.0.rsplit_once('/').is_some_and(|it| it.0 == name));
            let last = own.map(|it| &it.1).max_by_key(|it| it.number);
            let ([time, outcome], number) = (
                last.map(history::summary).unwrap_or_default(),
                last.map(|it| it.number),
            );
            let expires = deadlines
                .get(name)
                .map(|time| humantime::format_rfc3339_seconds(*time).to_string());
            if self.quiet {
                writeln!(session.io.out, "{}", crate::output::one_line(name))?;
            } else if session.format == Format::Json {
                let line = json!({
                    "name": name, "services": services, "runningTasks": running, "desiredTasks": wanted,
                    "revision": number, "result": last.map(|_| outcome), "expires": expires,
                });
                writeln!(session.io.out, "{line}")?;
            } else {
                let number = number.map(|it| it.to_string()).unwrap_or_default();
                table.row([
                    name.clone(),
                    services.to_string(),
                    format!("{running}/{wanted}"),
                    number,
                    time,
                    expires.map_or(outcome.clone(), |time| format!("{outcome}; expires {time}")),
                ]);
            }
        }
        match self.quiet || session.format == Format::Json {
            true => Ok(()),
            false => session.print_table(&table),
        }
    }
}
