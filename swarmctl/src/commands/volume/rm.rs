//! `swarmctl volume rm` and `prune`.

use std::collections::BTreeSet;

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, inventory, lookup, standbys};
use skep_model::{
    reason::CopyState,
    volume::account::{BEFORE_FAILOVER, Divergence, Loss, Step},
};
use skep_proto::{
    skep::{LocalVolume, RemoveLocalVolumeRequest, RemoveStandbyRequest},
    v1::RemoveVolumeRequest,
};
use skep_proto_internal::inventory::{InventoryDepth, RemovePointRequest};
use tonic::Status;

use super::{
    local::{Consent, Copies, account, describe, node_id},
    points,
    standby::{self, Standbys},
};
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Removes volumes with their data, on all nodes. A volume that a service uses is refused, even if no task runs.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Forget the volumes even if their node or plugin cannot delete the data
    #[arg(short, long)]
    force: bool,
    /// Only the copy on this node
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Only the standbys with their recovery points. A service that asks for a standby gets a new one
    #[arg(long, conflicts_with = "force")]
    standby: bool,
    /// Only this recovery point from `volume points`
    #[arg(long, value_name = "POINT", conflicts_with_all = ["force", "node", "standby"], value_parser = NonEmptyStringValueParser::new())]
    point: Option<String>,
    #[command(flatten)]
    consent: Consent,
    /// Names of volumes. Cluster volumes also have IDs
    #[arg(required = true, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    volumes: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let node_id = self.node_id(&client).await?;
        let mut many = Many::default();
        for name in &self.volumes {
            match self.remove(session, &client, name, &node_id).await {
                Ok(()) => many.done(session, name)?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }

    /// A removed node is known only by its ID in the records of its copies.
    async fn node_id(&self, client: &Client) -> Result<String, Error> {
        let found = node_id(client, self.node.as_deref()).await;
        if let (Err(_), Some(id)) = (&found, &self.node)
            && !Copies::read(client, "", id).await?.all.is_empty()
        {
            return Ok(id.clone());
        }
        found
    }

    async fn remove(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        name: &str,
        node_id: &str,
    ) -> Result<(), Error> {
        if let Some(prefix) = &self.point {
            return self.remove_point(session, client, name, prefix).await;
        }
        if self.standby {
            return self.remove_standbys(session, client, name, node_id).await;
        }
        let copies = Copies::read(client, name, node_id).await?;
        if copies.all.is_empty() && node_id.is_empty() {
            let volume_id = lookup::volume(client, name).await?.id;
            client
                .control()
                .remove_volume(RemoveVolumeRequest {
                    volume_id,
                    force: self.force,
                })
                .await?;
            return Ok(());
        }
        if copies.all.is_empty() {
            return Err(Status::not_found(format!("the node has no volume {name}")).into());
        }
        if let Some(used) = copies.all.iter().find(|it| !it.users.is_empty()) {
            let text = format!(
                "the volume {name} is in use by {}; remove those services first",
                used.users.join(", ")
            );
            return Err(Status::failed_precondition(text).into());
        }
        ask(
            session,
            client,
            self.consent,
            |copy| copies.describe(copy),
            &copies.all,
        )
        .await?;
        for copy in &copies.all {
            remove(client, copy, self.force).await?;
        }
        Ok(())
    }

    async fn remove_point(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        name: &str,
        prefix: &str,
    ) -> Result<(), Error> {
        let standbys = Standbys::of(client, name).await?;
        let (standby, point) = points::find(session, &standbys, name, prefix)?;
        if !standby.kept.contains(point) {
            return Err(Error::Usage(format!(
                "{prefix} is the newest state of the standby; delete the whole standby with --standby"
            )));
        }
        self.consent.ask(
            session,
            &format!("This deletes {}. Continue?", standby::describe(point)),
        )?;
        let request = RemovePointRequest {
            standby_id: standby.id.clone(),
            point_id: point.id.clone(),
        };
        inventory::stub(client).remove_point(request).await?;
        Ok(())
    }

    async fn remove_standbys(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        name: &str,
        node_id: &str,
    ) -> Result<(), Error> {
        let mut standbys = Standbys::of(client, name).await?;
        standbys
            .all
            .retain(|standby| node_id.is_empty() || standby.node_id == node_id);
        if standbys.all.is_empty() {
            let text = format!(
                "{} has no standby of {name}; see `swarmctl volume points {name}`",
                standbys.node(node_id)
            );
            return Err(Status::not_found(text).into());
        }
        let account = account(client, name, InventoryDepth::Describe).await?;
        for standby in &standbys.all {
            // Its recovery points can have volumes that have left the group.
            let stored = standby
                .point
                .iter()
                .chain(&standby.kept)
                .flat_map(standby::volumes);
            let names =
                BTreeSet::from_iter(stored.chain(standby.volumes.iter().map(String::as_str)));
            let (volumes, node) = (
                Vec::from_iter(names).join(", "),
                standbys.node(&standby.node_id),
            );
            let warning = match account.losses(Step::DeleteStandby(standby))[..] {
                [] => "",
                [Loss::LastStandby(..), ..] => " It may be the only copy.",
                _ => " They include your snapshots.",
            };
            self.consent.ask(
                session,
                &format!(
                    "This deletes the standby of {volumes} on {node}, with its recovery \
                points.{warning} Continue?"
                ),
            )?;
            let standby_id = standby.id.clone();
            standbys::stub(client)
                .remove_standby(RemoveStandbyRequest { standby_id })
                .await?;
        }
        Ok(())
    }
}

/// Removes the stale copies that moves have left. A copy stays while the node of the newer copy does not answer.
///
/// The copies that `volume use` and `volume import` have left stay, because they can have the only data.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Also remove the volumes that the cluster tracks and no service uses, such as those of removed stacks
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Prune {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let account = account(&client, "", InventoryDepth::Verify).await?;
        let mut surplus = Vec::new();
        for copy in account.volumes.iter().filter(|copy| copy.users.is_empty()) {
            let loss = account.losses(Step::DeleteCopy(copy)).pop();
            let is_renamed = copy.record.is_none() && copy.name.contains(BEFORE_FAILOVER);
            match CopyState::of(copy) {
                CopyState::Outdated if loss.is_none() && copy.answered => {
                    surplus.push(copy.clone())
                }
                state if state == CopyState::Outdated || is_renamed => {
                    let why = match loss {
                        Some(Loss::Stale(_, why)) => why.to_string(),
                        None if !copy.answered => "its node does not answer".to_owned(),
                        _ => Divergence::Replaced.to_string(),
                    };
                    session.print_line(&format!(
                        "{} stays, because {why}. To delete it: swarmctl volume rm {} --node {}",
                        describe(&account, copy),
                        copy.name,
                        account.node_name(&copy.node_id)
                    ))?;
                }
                CopyState::Unused | CopyState::Missing if self.all => surplus.push(copy.clone()),
                _ => {}
            }
        }
        if surplus.is_empty() {
            return session.print_line("There is nothing to remove.");
        }
        ask(
            session,
            &client,
            self.consent,
            |copy| describe(&account, copy),
            &surplus,
        )
        .await?;
        let mut many = Many::default();
        for copy in &surplus {
            match remove(&client, copy, false).await {
                Ok(()) => many.done(session, &describe(&account, copy))?,
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}

async fn ask(
    session: &mut Session<'_>,
    client: &Client,
    consent: Consent,
    describe: impl Fn(&LocalVolume) -> String,
    doomed: &[LocalVolume],
) -> Result<(), Error> {
    let standbys = Standbys::read(client, "").await?;
    let lines: String = doomed
        .iter()
        .map(|copy| {
            let standby = standbys
                .summary(&copy.name, &copy.node_id)
                .map(|text| format!(", and its standby ({text})"));
            format!("  {}{}\n", describe(copy), standby.unwrap_or_default())
        })
        .collect();
    consent.ask(
        session,
        &format!("This deletes the data of:\n{lines}Continue?"),
    )
}

async fn remove(client: &Client, copy: &LocalVolume, force: bool) -> Result<(), Error> {
    let request = RemoveLocalVolumeRequest {
        name: copy.name.clone(),
        node_id: copy.node_id.clone(),
        force,
    };
    client.local_volumes().remove_local_volume(request).await?;
    Ok(())
}
