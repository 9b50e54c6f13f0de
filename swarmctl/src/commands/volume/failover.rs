//! `swarmctl volume failover`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{inventory, standbys};
use skep_model::volume::account::{Account, BEFORE_FAILOVER, Fault, Newest};
use skep_proto::skep::{FailOverRequest, Standby};
use skep_proto_internal::inventory::InventoryDepth;

use super::{
    local::{Consent, Copies, account, unchanged_siblings},
    standby::{Damage, Standbys, describe, volumes},
};
use crate::{Error, commands::Session, output::short_id};

/// Fails over to the standby of a volume whose node or disk is lost.
///
/// Writes after the newest recovery point remain only in the old primary, which becomes a stale copy. That copy is
/// never used or overwritten automatically.
#[derive(Debug, Args)]
pub(crate) struct Failover {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    damage: Damage,
    /// Name of the volume. Volumes that move with it fail over too
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

impl Failover {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, name) = (session.connect().await?, &self.name);
        let account = account(&client, name, InventoryDepth::Describe).await?;
        let Some(
            standby @ Standby {
                point: Some(point), ..
            },
        ) = account.best_standby(name)
        else {
            Standbys::of(&client, name).await?.print_problems(session)?;
            return Err(Error::Usage(format!(
                "no reachable standby of {name} has a recovery point; see `swarmctl volume points {name}`"
            )));
        };
        let (from, to) = (
            account.node_name(&standby.source_node_id),
            account.node_name(&standby.node_id),
        );
        session.print_line(&format!(
            "The tasks continue on {to} with {}. All later writes are lost to them.",
            describe(point)
        ))?;
        session.print_warnings(&unchanged_siblings(
            &account,
            &volumes(point),
            &standby.node_id,
        ))?;
        if standby.replaced {
            let others =
                inventory::read(&client, standby.volumes.clone(), InventoryDepth::Describe).await?;
            session.print_warnings(&newer_points(&Account(others), standby))?;
        }
        let question = match (from, standby.source_is_down) {
            ("", _) => "The cluster has no other copy. Continue?".to_owned(),
            (_, true) => format!(
                "If {from} is only disconnected, its clients may still write to the old copy. Is {from} off?"
            ),
            _ if matches!(account.newest(name), Newest::Standby(_, fault) if fault != Fault::Unreachable) =>
            {
                format!("The copy on {from} lacks data, and stays as a stale copy. Continue?")
            }
            (_, false) => format!(
                "{from} is not down. Unless its data is damaged, `swarmctl volume move {name}` loses nothing. Continue?"
            ),
        };
        self.consent.ask(session, &question)?;
        let request = FailOverRequest {
            standby_id: standby.id.clone(),
        };
        let point = standbys::stub(&client)
            .fail_over(self.damage.request(request))
            .await?
            .into_inner();
        // The failover has succeeded, even if the node does not answer now.
        let copies = Copies::read(&client, "", &standby.node_id)
            .await
            .map(|copies| copies.all);
        for copy in copies.unwrap_or_default() {
            if let Some((original, _)) = copy.name.rsplit_once(BEFORE_FAILOVER)
                && volumes(&point).contains(&original)
            {
                session.print_line(&format!(
                    "An earlier copy of {original} stays on {to} as {}.",
                    copy.name
                ))?;
            }
        }
        session.print_result(&point, name)
    }
}

/// Names the newer data of the volumes that an earlier standby has from before their group was divided.
fn newer_points(account: &Account, standby: &Standby) -> Vec<String> {
    let warning = |name: &String| {
        let better = account
            .best_standby(name)
            .filter(|other| other.id != standby.id)?;
        Some(format!(
            "{name} fails over too, although its standby on {} has newer data; return to that afterwards with `swarmctl volume revert {name} {}`",
            account.node_name(&better.node_id),
            short_id(&better.point.as_ref()?.id)
        ))
    };
    standby.volumes.iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_proto::{Timestamp, skep::StandbyPoint};

    #[test]
    fn a_failover_names_the_newer_standby_of_another_volume() {
        let standby = |id: &str, seconds, volumes: &[&str]| Standby {
            id: id.into(),
            node_id: id.into(),
            answered: true,
            volumes: volumes.iter().map(ToString::to_string).collect(),
            point: Some(StandbyPoint {
                id: id.into(),
                time: Some(Timestamp { seconds, nanos: 0 }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut account = Account::default();
        account.0.standbys = vec![
            standby("old", 1, &["data", "logs"]),
            standby("new", 2, &["data"]),
        ];
        let [warning] = newer_points(&account, &account.standbys[0])
            .try_into()
            .unwrap();
        assert!(warning.contains("volume revert data new"), "{warning}");
    }
}
