//! `swarmctl service ls`.

use std::collections::BTreeMap;

use clap::Args;
use skep_client::resources;
use skep_model::{image::without_digest, schedule::is_scheduled};
use skep_proto::skep::ScheduleRecord;
use skep_proto::v1::{
    ListServiceStatusesRequest, ListServicesRequest, Service,
    list_service_statuses_response::ServiceStatus, port_config::PublishMode, service_spec::Mode,
    task_spec::Runtime,
};

use super::runs::{last_run, next_run};
use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
        show::mode,
    },
    output::{Table, natural, published_port},
};

/// The keys that `--filter` accepts.
const FILTERS: [&str; 4] = ["id", "name", "label", "mode"];

/// Lists services by name.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let mut control = client.control();
        let reply = control
            .list_services(ListServicesRequest::default())
            .await?;
        let mut services = reply.into_inner().services;
        services
            .sort_by(|a, b| natural(&a.spec().annotations().name, &b.spec().annotations().name));
        self.list.retain(&mut services, properties);
        if self.list.print_plain(session, &services)? {
            return Ok(());
        }
        let mut statuses = Vec::new();
        if !services.is_empty() {
            let ids = services.iter().map(|service| service.id.clone());
            let request = ListServiceStatusesRequest {
                services: ids.collect(),
            };
            statuses = control
                .list_service_statuses(request)
                .await?
                .into_inner()
                .statuses;
        }
        let mut table = table(&self.list, &services, &statuses);
        let has_schedules = services.iter().any(|it| is_scheduled(it.spec()));
        let records = match has_schedules {
            true => resources::list(&client).await?,
            false => Vec::new(),
        };
        // A template can always name these columns.
        if has_schedules || !session.is_for_people() {
            add_runs(&mut table, &services, &records.into_iter().collect());
        }
        session.print_table(&table)
    }
}

fn properties(service: &Service) -> Properties {
    let annotations = service.spec().annotations();
    let mut properties = vec![
        ("id", service.id.clone()),
        ("name", annotations.name.clone()),
        ("mode", mode(service).replace(' ', "-")),
    ];
    labels(&mut properties, "label", &annotations.labels);
    properties
}

fn table(list: &ListFlags, services: &[Service], statuses: &[ServiceStatus]) -> Table {
    let statuses: BTreeMap<_, _> = statuses
        .iter()
        .map(|status| (&status.service_id, status))
        .collect();
    let mut table = Table::new(["ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS"]);
    for service in services {
        let status = statuses
            .get(&service.id)
            .copied()
            .cloned()
            .unwrap_or_default();
        let image = match &service.spec().task().runtime {
            Some(Runtime::Container(container)) => without_digest(&container.image),
            _ => "",
        };
        table.row([
            list.id(&service.id).to_owned(),
            service.spec().annotations().name.clone(),
            mode(service).to_owned(),
            replicas(service, &status),
            image.to_owned(),
            ports(service),
        ]);
    }
    table
}

/// Adds the columns of scheduled jobs. `records` are by the ID of the job.
fn add_runs(table: &mut Table, services: &[Service], records: &BTreeMap<String, ScheduleRecord>) {
    let now = jiff::Timestamp::now();
    let records = || services.iter().map(|service| records.get(&service.id));
    let last = records().map(|it| it.map(|it| last_run(it, now)));
    table.column("LAST RUN", last.map(Option::unwrap_or_default));
    let next = records().map(|it| it.map(next_run));
    table.column("NEXT RUN", next.map(Option::unwrap_or_default));
}

/// Returns the ports that lead to the service on every node: `*:8080->80/tcp`.
fn ports(service: &Service) -> String {
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ingress = ports.filter(|port| port.publish_mode() == PublishMode::Ingress);
    let shown = ingress.map(published_port);
    shown.collect::<Vec<_>>().join(",")
}

/// Returns the number of running and wanted tasks as `2/3`. Adds the completed tasks of a job, or the limit per
/// node.
fn replicas(service: &Service, status: &ServiceStatus) -> String {
    let counted = format!("{}/{}", status.running_tasks, status.desired_tasks);
    let most = service
        .spec()
        .task()
        .placement
        .as_ref()
        .map_or(0, |placement| placement.max_replicas);
    match &service.spec().mode {
        Some(Mode::ReplicatedJob(job)) => {
            format!(
                "{counted} ({}/{} completed)",
                status.completed_tasks, job.total_completions
            )
        }
        Some(Mode::GlobalJob(_)) => {
            let total = status.desired_tasks.saturating_add(status.completed_tasks);
            format!("{counted} ({}/{total} completed)", status.completed_tasks)
        }
        _ if most > 0 => format!("{counted} (max {most} per node)"),
        _ => counted,
    }
}
