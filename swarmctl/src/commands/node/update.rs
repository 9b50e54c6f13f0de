//! `swarmctl node update`.

use clap::{ArgGroup, Args, ValueEnum, builder::NonEmptyStringValueParser};
use skep_client::machines::Machine;
use skep_proto::v1::{NodeRole, NodeSpec, node_spec};

use super::{drain::move_all, role};
use crate::{Error, commands::Session, spec::values};

/// Changes a node. All other settings stay as they are.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)
    .args(["availability", "role", "label_add", "label_rm"])))]
pub(crate) struct Update {
    /// Whether the node gets tasks
    #[arg(long, value_name = "AVAILABILITY")]
    availability: Option<Availability>,
    /// With --availability drain: first move the tasks that can continue on another node with their memory
    #[arg(long, requires = "availability")]
    live: bool,
    /// Role of the node: worker or manager
    #[arg(long, value_name = "ROLE")]
    role: Option<Role>,
    /// Set a label of the node
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::label)]
    label_add: Vec<(String, String)>,
    /// Remove a label of the node
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// ID, hostname or unique ID prefix of the node
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: String,
}

/// Whether a node gets tasks.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Availability {
    /// It gets tasks
    Active,
    /// It keeps its tasks and gets no new ones
    Pause,
    /// Its tasks move elsewhere
    Drain,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Role {
    /// It runs tasks
    Worker,
    /// It manages the cluster, too
    Manager,
}

impl Update {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        if self.live && !matches!(self.availability, Some(Availability::Drain)) {
            let text = "--live needs --availability drain".to_owned();
            return Err(Error::Usage(text));
        }
        let client = session.connect().await?;
        let mut machine = Machine::find(&client, &self.node).await?;
        if self.live {
            for node in machine.nodes() {
                move_all(session, &client, node.clone()).await?;
            }
            machine = Machine::find(&client, &self.node).await?;
        }
        let mut role = self.role.map(|role| match role {
            Role::Worker => NodeRole::Worker,
            Role::Manager => NodeRole::Manager,
        });
        // The role can belong to the other node, and a manager that demotes itself takes no further call.
        let later = role.take_if(|_| machine.swarmd.is_some());
        let edit = |spec: &mut NodeSpec| self.edit(spec, role);
        let mut node = machine.update(&client, self.availability(), edit).await?;
        if let Some(role) = later {
            node = role::set(session, &client, &self.node, role, false).await?;
        }
        session.print_result(&node, &self.node)
    }

    fn availability(&self) -> Option<node_spec::Availability> {
        self.availability.map(|it| match it {
            Availability::Active => node_spec::Availability::Active,
            Availability::Pause => node_spec::Availability::Pause,
            Availability::Drain => node_spec::Availability::Drain,
        })
    }

    fn edit(&self, spec: &mut NodeSpec, role: Option<NodeRole>) {
        if let Some(role) = role {
            spec.set_desired_role(role);
        }
        if !self.label_add.is_empty() || !self.label_rm.is_empty() {
            let labels = &mut spec.annotations_mut().labels;
            labels.retain(|key, _| !self.label_rm.contains(key));
            labels.extend(self.label_add.iter().cloned());
        }
    }
}
