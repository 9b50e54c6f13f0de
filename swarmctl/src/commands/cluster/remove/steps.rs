//! Executes the steps of a removal. Each can be repeated.

use std::time::Duration;

use skep_client::{Client, lookup, machines::write, quorum::Waiver};
use skep_model::task::short_name;
use skep_proto::{
    skep::MoveLocalVolumeRequest,
    v1::{KeyRotation, NodeRole, RemoveNodeRequest, Task, TaskState, node_spec::Availability},
};

use super::{
    super::change,
    plan::{Step, image_name, keepers, last_images, last_volumes},
    situation::{images, is_on},
};
use crate::{
    Error,
    commands::{
        Session,
        drain::tasks,
        members,
        volume::{last_copy, local::Copies, moving::move_volume},
    },
    servers::{SLOW, Server, View},
};

/// The number of nodes on which the leader stores each image.
const COPIES: usize = 2;

/// The removal of one node.
pub(super) struct Work<'a> {
    pub client: &'a Client,
    pub node_id: &'a str,
    /// The time limit of each wait.
    pub limit: Duration,
    pub waiver: &'a Waiver,
}

impl Work<'_> {
    pub async fn run(
        &self,
        session: &mut Session<'_>,
        step: &Step,
        server: Option<&mut Server>,
    ) -> Result<(), Error> {
        match step {
            Step::MoveVolumes(_) => Box::pin(self.move_volumes(session)).await,
            Step::Drain(_) => Box::pin(self.drain()).await,
            Step::SaveImages(_) => self.wait(async |view| self.check_images(view).await).await,
            Step::Demote => self.wait(async |view| self.demote(view).await).await,
            Step::ReplaceTokens => Box::pin(self.replace_tokens()).await,
            Step::RemoveNode => Box::pin(self.remove_node()).await,
            Step::RestoreImages(names) => {
                self.wait(async |view| self.check_copies(view, names).await)
                    .await
            }
            Step::Leave => {
                let server = server.ok_or_else(|| pending("there is no SSH login"))?;
                let left = server.shell.run(&["leave"], SLOW).await;
                left.map(drop).map_err(pending)
            }
        }
    }

    /// Repeats `attempt` until it succeeds. So a change of the leader fails no step.
    async fn wait(
        &self,
        mut attempt: impl AsyncFnMut(&View) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let check = async |view: &View| attempt(view).await.map_err(|error| error.to_string());
        let waited = Box::pin(View::wait(self.client, self.limit, check)).await;
        waited.map(drop).map_err(pending)
    }

    async fn check_members(&self) -> Result<(), Error> {
        let checked = members::check_now(self.client, self.node_id, self.waiver);
        checked.await.map_err(pending)
    }

    async fn last_volumes(&self, view: &View) -> Result<Vec<String>, Error> {
        let copies = Copies::read(self.client, "", "").await?;
        Ok(last_volumes(view, &copies.all, self.node_id))
    }

    async fn move_volumes(&self, session: &mut Session<'_>) -> Result<(), Error> {
        let (view, mut done) = (View::read(self.client).await?, Vec::new());
        for name in self.last_volumes(&view).await? {
            // All volumes of a task move together.
            if !done.contains(&name) {
                let request = MoveLocalVolumeRequest {
                    name,
                    from_node_id: self.node_id.to_owned(),
                    to_node_id: String::new(),
                };
                self.wait(async |_| self.check_members().await).await?;
                let moved = move_volume(session, self.client, request, self.waiver, false).await?;
                session.print_line(&moved.text)?;
                done.extend(moved.names);
            }
        }
        Ok(())
    }

    /// Waits until the node has no tasks, and until the successors of those that ran are running.
    async fn drain(&self) -> Result<(), Error> {
        let mut before = tasks(self.client).await?;
        before.retain(|task| {
            task.node_id == self.node_id && task.status().state() == TaskState::Running
        });
        let node = lookup::node(self.client, self.node_id).await?;
        write(self.client, node, |spec| {
            spec.set_availability(Availability::Drain);
            self.waiver.apply_to_drain(spec);
        })
        .await?;
        let is_starting = |task: &Task| {
            let is_same = |old: &Task| old.service_id == task.service_id && old.slot == task.slot;
            task.desired_state() <= TaskState::Running
                && task.status().state() < TaskState::Running
                && task.slot > 0
                && before.iter().any(is_same)
        };
        self.wait(async |_| {
            self.check_members().await?;
            let tasks = tasks(self.client).await?;
            match tasks
                .iter()
                .find(|task| is_on(task, self.node_id) || is_starting(task))
            {
                Some(task) => Err(pending(format!(
                    "{} has not moved; `swarmctl service ps {}` says why",
                    short_name(task),
                    task.service_annotations().name
                ))),
                None => Ok(()),
            }
        })
        .await
    }

    async fn check_images(&self, view: &View) -> Result<(), Error> {
        match last_images(view, &images(self.client).await?, self.node_id).first() {
            Some(name) => Err(pending(format!("no other node has the image {name}"))),
            None => Ok(()),
        }
    }

    async fn check_copies(&self, view: &View, names: &[String]) -> Result<(), Error> {
        let wanted = keepers(view).count().min(COPIES);
        for image in images(self.client).await? {
            let holders = keepers(view).filter(|node| image.node_ids.contains(&node.id));
            let name = image_name(&image);
            if holders.count() < wanted && names.contains(&name) {
                return Err(pending(format!(
                    "too few nodes have the image {name}; push it again"
                )));
            }
        }
        Ok(())
    }

    /// Fails until the manager has left the Raft group. A leader hands over first.
    async fn demote(&self, view: &View) -> Result<(), Error> {
        let node = view.node(self.node_id).cloned();
        if let Some(node) = node.filter(|node| node.spec().desired_role() == NodeRole::Manager) {
            write(self.client, node, |spec| {
                spec.set_desired_role(NodeRole::Worker)
            })
            .await?;
        }
        match view.member(self.node_id) {
            Some(_) => Err(pending(
                "it is still a manager; see `swarmctl cluster members`",
            )),
            None => Ok(()),
        }
    }

    async fn replace_tokens(&self) -> Result<(), Error> {
        let rotation = KeyRotation {
            worker_join_token: true,
            manager_join_token: true,
            ..KeyRotation::default()
        };
        let cluster = lookup::cluster(self.client, "default").await?;
        change(self.client, cluster, rotation, |_| {})
            .await
            .map(drop)
    }

    async fn remove_node(&self) -> Result<(), Error> {
        // A new leader counts no node as ready at first.
        self.wait(async |view| self.check_images(view).await)
            .await?;
        // A task may have created a volume there since the plan.
        let view = View::read(self.client).await?;
        if let Some(name) = self.last_volumes(&view).await?.first() {
            return Err(pending(format!(
                "it has got the last copy of the volume {name} meanwhile"
            )));
        }
        if let Some(refusal) = last_copy::refusal(self.client, self.node_id).await? {
            return Err(pending(refusal));
        }
        let request = RemoveNodeRequest {
            node_id: self.node_id.to_owned(),
            force: true,
        };
        self.client.control().remove_node(request).await?;
        Ok(())
    }
}

/// Returns the reason why a step is not done.
fn pending(reason: impl Into<String>) -> Error {
    Error::Servers(reason.into())
}
