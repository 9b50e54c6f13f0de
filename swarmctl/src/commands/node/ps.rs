//! `swarmctl node ps`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{lookup, machines::Machine};
use skep_proto::v1::{ListTasksRequest, list_tasks_request::Filters};

use crate::{
    Error,
    commands::{Session, list::ListFlags, task, waits},
};

/// Lists the tasks on nodes, including those that have ended.
#[derive(Debug, Args)]
pub(crate) struct Ps {
    #[command(flatten)]
    list: ListFlags,
    /// IDs, hostnames or unique ID prefixes of nodes. `self` is the manager that answers
    #[arg(value_name = "NODE", default_value = lookup::SELF,
        value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

impl Ps {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&task::FILTERS)?;
        let client = session.connect().await?;
        let mut node_ids = Vec::new();
        for name in &self.nodes {
            node_ids.extend(Machine::find(&client, name).await?.ids());
        }
        let mut waiting = Vec::new();
        if !self.list.quiet && session.is_for_people() {
            for id in &node_ids {
                waiting.extend(waits::of_node(&client, id).await?);
            }
        }
        let filters = Some(Filters {
            node_ids,
            ..Default::default()
        });
        let request = ListTasksRequest { filters };
        let tasks = client.control().list_tasks(request).await?;
        let tasks = tasks.into_inner().tasks;
        task::print_tasks(session, &client, tasks, &waiting, &self.list).await
    }
}
