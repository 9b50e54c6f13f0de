//! `swarmctl node drain`, including the live migration of tasks.

use clap::Args;
use skep_client::{
    Client,
    machines::{Machine, write},
};
use skep_model::task::short_name;
use skep_proto::v1::{
    ListTasksRequest, Node, TaskState, list_tasks_request::Filters, node_spec::Availability,
};

use super::{availability::Nodes, drain_volumes};
use crate::{
    Error,
    commands::{
        Session,
        members::{self, QuorumFlag},
        task::{
            checkpoint::{OptionFlags, OutputFlags},
            moving::move_task,
        },
    },
    output::{node_name, sort_tasks},
};

/// Moves all tasks from nodes to others, and gives them no new ones.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// First move the tasks that can continue on another node with their memory. The others restart there
    #[arg(long)]
    live: bool,
    /// First move the volumes that belong to a task, and those of removed services. Otherwise such tasks stay
    #[arg(long)]
    move_volumes: bool,
    /// Show the tasks and the data that are affected, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    quorum: QuorumFlag,
    #[command(flatten)]
    nodes: Nodes,
}

impl Drain {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let waiver = self.quorum.read(&client).await?;
        let mut nodes = Vec::new();
        for name in self.nodes.names() {
            let machine = match Machine::find(&client, name).await {
                // The last step reports it, and drains the other nodes.
                Err(_) if !(self.dry_run || self.move_volumes || self.live) => continue,
                machine => machine?,
            };
            for id in machine.ids() {
                let checked = members::check_now(&client, &id, &waiver).await;
                match checked.map_err(|problem| format!("{name} cannot be drained: {problem}")) {
                    Err(text) if self.dry_run => session.print_warnings(&[text])?,
                    checked => checked.map_err(Error::Servers)?,
                }
            }
            match self.dry_run {
                true => {
                    drain_volumes::forecast(session, &client, machine.node, self.move_volumes)
                        .await?
                }
                false => nodes.extend(machine.nodes().cloned()),
            }
        }
        for node in nodes {
            match self.move_volumes {
                true => drain_volumes::move_all(session, &client, &node, &waiver).await?,
                false => drain_volumes::warn(session, &client, &node).await?,
            }
            if self.live {
                move_all(session, &client, node).await?;
            }
        }
        match self.dry_run {
            true => Ok(()),
            false => {
                self.nodes
                    .set_with(session, Availability::Drain, |spec| {
                        waiver.apply_to_drain(spec)
                    })
                    .await
            }
        }
    }
}

/// Moves the running tasks of a node with their memory, one after the other. Says which ones cannot move, and why. The
/// node is paused afterwards, so that it gets no new tasks.
pub(super) async fn move_all(
    session: &mut Session<'_>,
    client: &Client,
    node: Node,
) -> Result<(), Error> {
    let node = write(client, node, |spec| {
        spec.set_availability(Availability::Pause)
    })
    .await?;
    let moved = move_each(session, client, &node).await;
    if moved.is_err() {
        let name = node_name(&node);
        writeln!(
            session.io.err,
            "{name} gets no new tasks now. Repeat the command, or activate it again: swarmctl node activate {name}"
        )?;
    }
    moved
}

async fn move_each(session: &mut Session<'_>, client: &Client, node: &Node) -> Result<(), Error> {
    let filters = Filters {
        node_ids: vec![node.id.clone()],
        desired_states: vec![TaskState::Running.into(), TaskState::Complete.into()],
        ..Default::default()
    };
    let request = ListTasksRequest {
        filters: Some(filters),
    };
    let mut tasks = client
        .control()
        .list_tasks(request)
        .await?
        .into_inner()
        .tasks;
    tasks.retain(|task| task.status().state() == TaskState::Running);
    sort_tasks(&mut tasks);
    for task in &tasks {
        let (options, output) = (OptionFlags::default(), OutputFlags { quiet: false });
        let moved = Box::pin(move_task(
            session,
            client,
            task,
            String::new(),
            options,
            output,
        ));
        let text = match moved.await {
            Ok((_, text)) => text,
            // The ordinary drain moves it later.
            Err(Error::Client(skep_client::Error::Refused(status))) => {
                let name = short_name(task);
                format!("{name} does not keep its memory: {}", status.message())
            }
            Err(error) => return Err(error),
        };
        session.print_line(&text)?;
    }
    Ok(())
}
