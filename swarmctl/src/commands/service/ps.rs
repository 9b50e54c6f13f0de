//! `swarmctl service ps`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_model::service::is_global;
use skep_proto::v1::{ListTasksRequest, list_tasks_request::Filters};

use crate::{
    Error,
    commands::{Session, list::ListFlags, task, waits},
    output::one_line,
};

/// Lists the tasks of services, including replaced ones.
#[derive(Debug, Args)]
pub(crate) struct Ps {
    #[command(flatten)]
    list: ListFlags,
    /// IDs, names or unique ID prefixes of services
    #[arg(required = true, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    services: Vec<String>,
}

impl Ps {
    pub(crate) fn new(list: ListFlags, services: Vec<String>) -> Self {
        Self { list, services }
    }

    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&task::FILTERS)?;
        let client = session.connect().await?;
        let mut services = Vec::new();
        for name in &self.services {
            services.push(lookup::service(&client, name).await?);
        }
        let filters = Filters {
            service_ids: services.iter().map(|it| it.id.clone()).collect(),
            ..Default::default()
        };
        let request = ListTasksRequest {
            filters: Some(filters),
        };
        let tasks = client
            .control()
            .list_tasks(request)
            .await?
            .into_inner()
            .tasks;
        if self.list.quiet || !session.is_for_people() {
            return task::print_tasks(session, &client, tasks, &[], &self.list).await;
        }
        let (mut waiting, mut updates) = (Vec::new(), Vec::new());
        for (name, service) in self.services.iter().zip(&services) {
            let waits = waits::of_service(&client, &service.id).await?;
            waiting.extend(waits.tasks);
            let subject = match is_global(service.spec()) && service.update_status.is_none() {
                true => format!("The service {name}"),
                false => format!("The update of {name}"),
            };
            updates.extend(waits.update.into_iter().map(|wait| (subject.clone(), wait)));
        }
        task::print_tasks(session, &client, tasks, &waiting, &self.list).await?;
        let now = jiff::Timestamp::now();
        let updates = updates.iter().map(|(subject, wait)| {
            let text = waits::text(wait, now);
            one_line(&format!("{subject} waits for {text}"))
        });
        let note = updates.collect::<Vec<_>>().join("\n");
        session.print_note(Some(note).filter(|note| !note.is_empty()))
    }
}
