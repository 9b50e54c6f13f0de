//! `swarmctl volume use` and `bind`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_model::{
    reason::CopyState,
    volume::{
        account::{Account, Newest},
        directory::is_directory,
    },
};
use skep_proto::skep::{BindLocalVolumesRequest, LocalVolume, UseLocalVolumeRequest};
use skep_proto_internal::inventory::InventoryDepth;
use tonic::Status;

use super::local::{Consent, Copies, account, describe, unchanged_siblings};
use crate::{Error, commands::Session, output::node_name};

/// Makes the copy on a node the one that tasks use, even if it is stale. The previous copy becomes stale.
///
/// Without --empty, the other volumes of its tasks switch to their copies on that node too.
///
/// This is for a node that is lost. If it is only disconnected, its task runs until it reaches a manager again.
#[derive(Debug, Args)]
pub(crate) struct Use {
    /// The node on which the tasks run afterwards
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: String,
    /// Start with an empty volume. A copy that this node has is deleted. A host directory must have no files
    #[arg(long)]
    empty: bool,
    #[command(flatten)]
    consent: Consent,
    /// Name of the volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

impl Use {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let (name, node) = (self.name, lookup::node(&client, &self.node).await?);
        let account = account(&client, &name, InventoryDepth::Measure).await?;
        if account.copies(&name).next().is_none() {
            return Err(skep_client::Error::NotFound {
                kind: "volume",
                name,
            }
            .into());
        }
        self.consent.check_known(&account, &node.id)?;
        account
            .check_chosen_directory(&name, &node.id, self.empty)
            .map_err(|wrong| Status::failed_precondition(wrong.to_string()))?;
        let own = account.copy(&name, &node.id);
        let others = match self.empty {
            true => Vec::new(),
            false => account
                .chosen_with(&name, &node.id)
                .map_err(|mismatch| Status::failed_precondition(mismatch.to_string()))?,
        };
        let mut question = match (self.empty, own) {
            (true, Some(own)) if !is_directory(&name) => format!(
                "This deletes {}, and its tasks start empty there.",
                describe(&account, own)
            ),
            (true, _) => format!("The tasks of {name} start empty on {}.", node_name(&node)),
            (false, Some(own)) => format!("Tasks get {}.", describe(&account, own)),
            (false, None) => format!(
                "Tasks get the volume {name} of {}, which the cluster has not seen there.",
                node_name(&node)
            ),
        };
        let mut names = vec![&*name];
        for other in others {
            question += &format!(" They also get {}.", describe(&account, other));
            names.push(&other.name);
            if own.is_some_and(|own| Account::may_differ(own, other)) {
                session.print_warnings(&[format!("{} belongs with {name}, but one of them was replaced alone, so they may be from different moments", other.name)])?;
            }
        }
        for main in names
            .iter()
            .filter_map(|name| account.primary(name))
            .filter(|main| main.node_id != node.id)
        {
            question += &format!(
                " They no longer see the data of {}.",
                describe(&account, main)
            );
        }
        if let Newest::Standby(standby, _) = account.newest(&name) {
            question += &format!(
                " The standby on {} may have newer data, which `swarmctl volume failover {name}` would use.",
                account.node_name(&standby.node_id)
            );
        }
        session.print_warnings(&unchanged_siblings(&account, &names, &node.id))?;
        self.consent
            .ask(session, &format!("{question} Continue?"))?;
        let request = UseLocalVolumeRequest {
            name: name.clone(),
            node_id: node.id,
            empty: self.empty,
        };
        client.local_volumes().use_local_volume(request).await?;
        Ok(writeln!(session.io.out, "{name}")?)
    }
}

/// Binds services from before an upgrade or a takeover to their volumes, and prints their names.
///
/// Their tasks then wait for a node that is down or drained, instead of starting empty on another one.
#[derive(Debug, Args)]
pub(crate) struct Bind {
    /// Only the services of this volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
}

impl Bind {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let request = BindLocalVolumesRequest {
            name: self.name.unwrap_or_default(),
        };
        let client = session.connect().await?;
        let bound = client.local_volumes().bind_local_volumes(request).await?;
        let services = bound.into_inner().services;
        for name in &services {
            writeln!(session.io.out, "{name}")?;
        }
        // A task may have started empty before it was bound.
        let (copies, mut warnings) = (Copies::read(&client, "", "").await?, Vec::new());
        let is_bound =
            |it: &&LocalVolume| it.main && it.users.iter().any(|it| services.contains(it));
        for used in copies.all.iter().filter(is_bound) {
            let others = copies.all.iter();
            for other in
                others.filter(|it| it.name == used.name && CopyState::of(it) == CopyState::Unused)
            {
                warnings.push(format!(
                    "{} now stays with {}. If its data is in {}: swarmctl volume use {} --node {}",
                    used.users.join(", "),
                    copies.describe(used),
                    copies.describe(other),
                    other.name,
                    copies.node(&other.node_id),
                ));
            }
        }
        session.print_warnings(&warnings)
    }
}
