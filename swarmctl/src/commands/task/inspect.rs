//! `swarmctl task inspect`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_model::task::short_name;
use skep_proto::v1::{Task, TaskState, task_status::RuntimeStatus};

use crate::{
    Error,
    commands::{
        Session,
        inspect::{InspectFlags, separate},
        show,
    },
    output::{Fields, enum_name, moment, published_ports},
};

/// Shows tasks.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    flags: InspectFlags,
    /// IDs, names or unique ID prefixes of tasks
    #[arg(required = true, value_name = "TASK", value_parser = NonEmptyStringValueParser::new())]
    tasks: Vec<String>,
}

impl Inspect {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.flags.apply(session);
        let client = session.connect().await?;
        for (index, name) in self.tasks.iter().enumerate() {
            separate(session, index)?;
            let task = lookup::task(&client, name).await?;
            session.print_object(&task, fields)?;
        }
        Ok(())
    }
}

fn fields(task: &Task) -> Fields {
    let status = task.status();
    let mut fields = Fields::default();
    fields
        .add("ID", &task.id)
        .add("Name", short_name(task))
        .add("Service", &task.service_id);
    if task.slot > 0 {
        fields.add("Slot", task.slot);
    }
    fields
        .add("Node", &task.node_id)
        .maybe(
            "Created at",
            task.meta().created_at.as_ref().and_then(moment),
        )
        .add(
            "Desired state",
            enum_name(task.desired_state, TaskState::as_str_name),
        )
        .section("Status", |section| {
            section
                .add("State", enum_name(status.state, TaskState::as_str_name))
                .maybe("Since", status.timestamp.as_ref().and_then(moment))
                .add("Message", &status.message)
                .add("Error", &status.err);
            if let Some(RuntimeStatus::Container(container)) = &status.runtime_status {
                section.add("Container", &container.container_id);
                if container.pid != 0 {
                    section.add("PID", container.pid);
                }
                if status.state() > TaskState::Running {
                    section.add("Exit code", container.exit_code);
                }
            }
            section.add("Ports", published_ports(task).join(", "));
        })
        .section("Addresses", |section| {
            for attachment in &task.networks {
                let network = attachment.network.as_ref();
                let name = network.map_or("", |network| &network.spec().annotations().name);
                section.add(name, attachment.addresses.join(", "));
            }
        });
    show::task(&mut fields, task.spec());
    fields
}
