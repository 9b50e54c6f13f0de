//! `swarmctl task checkpoints`.

use std::collections::BTreeMap;

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_model::{task::short_name, units::bytes};
use skep_proto::{
    skep::{Checkpoint, ListCheckpointsRequest},
    v1::{ListNodesRequest, ListTasksRequest},
};

use super::checkpoint::milliseconds;
use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties},
    },
    output::{NodeNames, Table, ago},
};

/// The keys that `--filter` accepts for checkpoints.
const FILTERS: [&str; 4] = ["name", "task", "node", "service"];

/// Lists the checkpoints of tasks. Each node keeps its own.
#[derive(Debug, Args)]
pub(crate) struct Checkpoints {
    #[command(flatten)]
    list: ListFlags,
    /// ID, name or unique ID prefix of a task
    #[arg(value_name = "TASK", value_parser = NonEmptyStringValueParser::new())]
    task: Option<String>,
}

impl Checkpoints {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let task_id = match &self.task {
            Some(wanted) => lookup::task(&client, wanted).await?.id,
            None => String::new(),
        };
        let request = ListCheckpointsRequest { task_id };
        let listed = client.checkpoints().list_checkpoints(request).await?;
        let listed = listed.into_inner();
        let mut control = client.control();
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let nodes = NodeNames::new(&nodes.into_inner().nodes);
        let tasks = control.list_tasks(ListTasksRequest::default()).await?;
        let tasks = tasks.into_inner().tasks;
        let tasks: BTreeMap<_, _> = tasks.iter().map(|it| (&*it.id, short_name(it))).collect();
        let name = |checkpoint: &Checkpoint| {
            let name = tasks.get(&*checkpoint.task_id);
            name.map_or("", String::as_str).to_owned()
        };

        let mut checkpoints = listed.checkpoints;
        self.list
            .retain(&mut checkpoints, |checkpoint| -> Properties {
                let task = name(checkpoint);
                let service = task.rsplit_once('.').map_or("", |(service, _)| service);
                vec![
                    ("name", checkpoint.name.clone()),
                    ("task", checkpoint.task_id.clone()),
                    ("node", checkpoint.node_id.clone()),
                    ("node", nodes.get(&checkpoint.node_id).to_owned()),
                    ("service", checkpoint.service_id.clone()),
                    ("service", service.to_owned()),
                    ("task", task),
                ]
            });
        self.list.print(session, &checkpoints, |checkpoints| {
            let now = jiff::Timestamp::now();
            let mut table = Table::new([
                "NAME", "TASK", "NODE", "CREATED", "SIZE", "PAUSE", "BY", "ERROR",
            ]);
            for checkpoint in checkpoints {
                let created = checkpoint.created_at.as_ref();
                table.row([
                    checkpoint.name.clone(),
                    name(checkpoint),
                    nodes.get(&checkpoint.node_id).to_owned(),
                    created.and_then(|at| ago(at, now)).unwrap_or_default(),
                    match checkpoint.size {
                        0 => String::new(),
                        size => bytes(i64::try_from(size).unwrap_or(i64::MAX)),
                    },
                    checkpoint
                        .pause
                        .as_ref()
                        .map_or_else(String::new, milliseconds),
                    checkpoint.creator.clone(),
                    checkpoint.error.clone(),
                ]);
            }
            table
        })?;
        let silent = listed.silent_node_ids.iter().map(|id| nodes.get(id));
        let silent: Vec<_> = silent.collect();
        let note = format!(
            "Not complete: no answer about the checkpoints on {}",
            silent.join(", ")
        );
        session.print_note((!silent.is_empty()).then_some(note))
    }
}
