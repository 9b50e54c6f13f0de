//! Empties one server, reboots it, and waits until the applications are whole again. Each step can be repeated.

use std::time::Duration;

use skep_client::{
    Client, lookup,
    machines::{Machine, write},
    quorum::{self, Waiver},
};
use skep_model::task::short_name;
use skep_proto::{
    skep::MoveLocalVolumeRequest,
    v1::{NodeSpec, Task, TaskState, node_spec::Availability},
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::{
    super::key,
    applications::Applications,
    plan,
    progress::{self, Progress, Stage},
};
use crate::{
    Error,
    commands::{
        Session,
        drain::{self, tasks},
        members,
        volume::moving::move_volume,
    },
    servers::{self, QUICK, SLOW, Server, SshErrors, View, order},
};

/// The pause between two logins to a server that reboots.
const RETRY: Duration = Duration::from_secs(2);

/// The reboot of one server.
pub(super) struct Turn<'a> {
    pub client: Client,
    pub server: &'a mut Server,
    pub command: Option<&'a str>,
    /// The names of the services for which nothing waits.
    pub ignored: &'a [String],
    pub waiver: &'a Waiver,
    /// The time limit of each wait.
    pub limit: Duration,
}

impl Turn<'_> {
    /// Returns a connection to a manager, because the earlier one may have ended with the reboot.
    pub async fn run(mut self, session: &mut Session<'_>) -> Result<Client, Error> {
        let id = self.server.node_id().to_owned();
        let node = lookup::node(&self.client, &id).await?;
        let new = || Progress::new(Stage::Draining, node.spec().availability());
        let Progress {
            stage,
            availability,
            ..
        } = Progress::of(&node).unwrap_or_else(new);
        let has_rebooted = match &stage {
            Stage::Done => return Ok(self.client),
            Stage::Draining => false,
            Stage::Rebooting(boot) => *boot != self.server.facts.machine,
            Stage::Returning => true,
        };
        let view = self
            .wait(async |view| order::check_quorum(view, &id, &[]))
            .await?;
        let is_manager = view.member(&id).is_some();
        let mut unlock_key = None;
        if is_manager && view.cluster.spec().encryption_config().auto_lock_managers {
            unlock_key = key::current(&self.client).await?;
        }
        if !has_rebooted {
            Box::pin(self.empty(session, &view, availability)).await?;
            Box::pin(self.reboot(session, availability)).await?;
        }
        if is_manager {
            let unlock_key = unlock_key.unwrap_or_default();
            self.server
                .wait("manage", self.limit, &[&unlock_key])
                .await
                .map_err(Error::Servers)?;
        }
        self.client = session.connect().await?;
        Box::pin(self.take_back(session, is_manager, availability)).await?;
        Ok(self.client)
    }

    fn tell(&self, session: &mut Session<'_>, step: &str) -> Result<(), Error> {
        session.print_line(&format!("{}: {step}", self.server.facts.host))
    }

    async fn wait(
        &self,
        check: impl AsyncFnMut(&View) -> Result<(), String>,
    ) -> Result<View, Error> {
        Box::pin(View::wait(&self.client, self.limit, check))
            .await
            .map_err(Error::Servers)
    }

    async fn record(&self, stage: Stage, availability: Availability) -> Result<(), Error> {
        let (node, progress) = (
            lookup::node(&self.client, self.server.node_id()).await?,
            Progress::new(stage, availability),
        );
        write(&self.client, node, |spec| progress.store(spec)).await?;
        Ok(())
    }

    async fn set(&self, availability: Availability) -> Result<(), Error> {
        let machine = Machine::find(&self.client, self.server.node_id()).await?;
        let edit = |spec: &mut NodeSpec| self.waiver.apply_to_drain(spec);
        machine
            .update(&self.client, Some(availability), edit)
            .await?;
        Ok(())
    }

    /// Waits until the members of quorums on this server may stop.
    async fn await_members(&self) -> Result<(), Error> {
        let id = self.server.node_id();
        let check = async |_: &View| members::check_now(&self.client, id, self.waiver).await;
        self.wait(check).await.map(drop)
    }

    /// Moves away what can run elsewhere. The tasks that are bound to the node run until its shutdown.
    async fn empty(
        &self,
        session: &mut Session<'_>,
        view: &View,
        availability: Availability,
    ) -> Result<(), Error> {
        let id = self.server.node_id();
        let is_other = |other: &str| other != id && view.check_up(other, false).is_ok();
        if !view
            .nodes
            .iter()
            .any(|node| is_other(&node.id) && node.spec().availability() == Availability::Active)
        {
            return Ok(());
        }
        // Until the drain, a task can start here again if its move fails.
        Box::pin(self.hand_over(session, view)).await?;
        self.await_members().await?;
        self.tell(session, "moving its tasks")?;
        let forecast = drain::forecast(&self.client, lookup::node(&self.client, id).await?)
            .await?
            .tasks;
        let mut moving = tasks(&self.client).await?;
        moving.retain(|task| {
            task.node_id == id
                && task.status().state() == TaskState::Running
                && plan::moves(task, &forecast)
        });
        moving.retain(|task| !self.ignored.contains(&task.service_annotations().name));
        self.record(Stage::Draining, availability).await?;
        self.set(Availability::Drain).await?;
        self.wait(async |_| {
            let tasks = tasks(&self.client)
                .await
                .map_err(|error| error.to_string())?;
            let has_moved = |old: &Task| {
                let mut own = tasks
                    .iter()
                    .filter(|task| task.service_id == old.service_id && task.slot == old.slot);
                own.all(|task| match task.status().state() {
                    TaskState::Running => task.node_id != id,
                    state => {
                        state > TaskState::Running || task.desired_state() > TaskState::Complete
                    }
                })
            };
            moving
                .iter()
                .find(|old| !has_moved(old))
                .map_or(Ok(()), |task| {
                    let service = &task.service_annotations().name;
                    Err(format!(
                        "{} has not moved; `swarmctl service ps {service}` says why",
                        short_name(task)
                    ))
                })
        })
        .await
        .map(drop)
    }

    /// Moves the volumes that have a standby. A move loses no write, unlike a failover.
    async fn hand_over(&self, session: &mut Session<'_>, view: &View) -> Result<(), Error> {
        let id = self.server.node_id();
        let standbys = Applications::read(&self.client, self.ignored)
            .await?
            .standbys;
        let own = standbys
            .iter()
            .filter(|standby| standby.source_node_id == id);
        for name in own.filter_map(|standby| standby.volumes.first()) {
            self.await_members().await?;
            self.tell(session, &format!("moving the volume {name}"))?;
            // On a server that is done, the volume need not move again. The last choice is the scheduler's.
            let done = view
                .nodes
                .iter()
                .filter(|node| progress::is_done(view, &node.id));
            for to_node_id in done.map(|node| node.id.clone()).chain([String::new()]) {
                let has_alternative = !to_node_id.is_empty();
                let request = MoveLocalVolumeRequest {
                    name: name.clone(),
                    from_node_id: id.to_owned(),
                    to_node_id,
                };
                match move_volume(session, &self.client, request, self.waiver, true).await {
                    Err(Error::Client(skep_client::Error::Refused(status)))
                        if has_alternative && status.code() == Code::FailedPrecondition => {}
                    Err(error) => {
                        return Err(Error::Servers(format!(
                            "{error}\nTo accept downtime instead, name its service with --ignore."
                        )));
                    }
                    Ok(moved) => {
                        session.print_line(&moved.text)?;
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs the user's command, reboots the server, and logs in again.
    async fn reboot(
        &mut self,
        session: &mut Session<'_>,
        availability: Availability,
    ) -> Result<(), Error> {
        if let Some(command) = self.command {
            self.tell(session, "running the command")?;
            if let Err(error) = self.server.shell.run(&["command", command], SLOW).await {
                self.set(availability).await?;
                return Err(Error::Servers(format!(
                    "the command has failed, so the server was not rebooted: {error}"
                )));
            }
        }
        // Another manager, or a member of an application, may have failed during the drain or the command.
        let id = self.server.node_id().to_owned();
        self.wait(async |view| {
            order::check_quorum(view, &id, &[])?;
            let groups = Box::pin(quorum::groups(&self.client)).await;
            plan::check_members(
                &groups.map_err(|error| error.to_string())?,
                &id,
                &[],
                self.waiver,
            )
        })
        .await?;
        let boot = self.server.facts.machine.clone();
        self.record(Stage::Rebooting(boot.clone()), availability)
            .await?;
        self.tell(session, "rebooting")?;
        // The connection can end before the answer. If the server has refused, the wait below reports that.
        let mut problem = match self.server.shell.run(&["reboot"], QUICK).await {
            Ok(_) => "it has not begun to reboot".to_owned(),
            Err(error) => format!("it has not rebooted ({error})"),
        };
        let logins = async {
            loop {
                sleep(RETRY).await;
                match Box::pin(Server::open(&self.server.ssh, SshErrors::Hidden)).await {
                    Ok(server) if server.facts.machine != boot => return server,
                    Ok(server) => server.shell.close().await,
                    Err(_) => "it has not returned; look at its provider's console"
                        .clone_into(&mut problem),
                }
            }
        };
        let returned = timeout(self.limit, Box::pin(logins)).await;
        let limit = humantime::format_duration(self.limit);
        let returned = returned.map_err(|_| Error::Servers(format!("after {limit}, {problem}")))?;
        // The disk with its state may not be mounted yet, so the earlier facts name its node.
        (self.server.shell, self.server.facts.machine) = (returned.shell, returned.facts.machine);
        Ok(())
    }

    async fn take_back(
        &mut self,
        session: &mut Session<'_>,
        is_manager: bool,
        availability: Availability,
    ) -> Result<(), Error> {
        let id = self.server.node_id().to_owned();
        let is_back = async |view: &View| {
            view.check_up(&id, is_manager)?;
            // The leader shows a node as ready until its heartbeats are overdue.
            let answers = servers::answers(&self.client, &id).await;
            answers
                .then_some(())
                .ok_or_else(|| format!("node {} does not answer", view.name(&id)))
        };
        if let Err(error) = self.wait(is_back).await {
            return Err(Error::Servers(
                self.server.with_log(error.to_string()).await,
            ));
        }
        self.set(availability).await?;
        self.record(Stage::Returning, availability).await?;
        self.tell(session, "back; waiting for the applications")?;
        let whole = Applications::wait_whole(&self.client, self.ignored, self.limit).await;
        whole.map_err(Error::Servers)?;
        self.record(Stage::Done, availability).await
    }
}
