//! `swarmctl volume points`, `snapshot` and `revert`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::standbys;
use skep_model::{
    units::bytes,
    volume::standby::{pause_of, point_kind::PointKind},
};
use skep_proto::skep::{ReturnToPointRequest, Standby, StandbyPoint, TakePointRequest};
use skep_proto_internal::inventory::InventoryDepth;

use super::{
    local::{Consent, account, unchanged_siblings},
    standby::{Damage, Standbys, describe, missing, volumes},
};
use crate::{
    Error,
    commands::Session,
    output::{Described, Format, Table, ago, one_line, short_id},
};

impl Described for Standby {
    const NAME: &'static str = "skep.v1.Standby";
}

impl Described for StandbyPoint {
    const NAME: &'static str = "skep.v1.StandbyPoint";
}

/// Lists the standbys of volumes with their recovery points, the newest first.
#[derive(Debug, Args)]
pub(crate) struct Points {
    /// Only the standbys of this volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
}

/// Returns the newest point of a standby, and then the others.
fn points(standby: &Standby) -> impl Iterator<Item = &StandbyPoint> {
    let is_kept = |newest: &&StandbyPoint| standby.kept.iter().any(|kept| kept.id == newest.id);
    standby
        .point
        .iter()
        .filter(move |newest| !is_kept(newest))
        .chain(&standby.kept)
}

/// Returns the only recovery point whose ID has this prefix, with its standby.
pub(super) fn find<'a>(
    session: &mut Session<'_>,
    standbys: &'a Standbys,
    name: &str,
    prefix: &str,
) -> Result<(&'a Standby, &'a StandbyPoint), Error> {
    let found = standbys
        .all
        .iter()
        .flat_map(|standby| points(standby).map(move |point| (standby, point)));
    let found = Vec::from_iter(found.filter(|(_, point)| point.id.starts_with(prefix)));
    let [(standby, point)] = found[..] else {
        standbys.print_problems(session)?;
        let count = if found.is_empty() {
            "no"
        } else {
            "more than one"
        };
        return Err(Error::Usage(format!(
            "{name} has {count} recovery point {prefix}; see `swarmctl volume points {name}`"
        )));
    };
    Ok((standby, point))
}

impl Points {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let standbys = Standbys::read(&client, self.name.as_deref().unwrap_or_default()).await?;
        if let Some(name) = self.name.as_deref().filter(|_| standbys.all.is_empty()) {
            return Err(missing(name));
        }
        if session.format == Format::Json {
            return session.print_lines(&standbys.all);
        }
        let mut table = Table::new([
            "POINT", "VOLUMES", "STANDBY", "TAKEN", "PAUSE", "SENT", "NOTE",
        ]);
        for standby in &standbys.all {
            for point in points(standby) {
                let names = Vec::from_iter(point.sources.iter().map(|source| &*source.name));
                let note = match &*point.note {
                    "" if standby.point.as_ref() != Some(point) => "regular",
                    "" if standby.replaced => "the last of an earlier standby",
                    "" => "the newest",
                    note => note,
                };
                table.row([
                    short_id(&point.id).to_owned(),
                    names.join(", "),
                    standbys.node(&standby.node_id).to_owned(),
                    point
                        .time
                        .and_then(|time| ago(&time, jiff::Timestamp::now()))
                        .unwrap_or_default(),
                    format!("{} ms", pause_of(point).as_millis()),
                    bytes(i64::try_from(point.sent).unwrap_or(i64::MAX)),
                    one_line(note),
                ]);
            }
        }
        session.print_table(&table)?;
        standbys.print_problems(session)
    }
}

/// Saves the current data of a volume as a recovery point on its standby, and prints the recovery point's ID.
///
/// The snapshot stays until you delete it with `volume rm --point`.
#[derive(Debug, Args)]
pub(crate) struct Snapshot {
    /// Text that `volume points` shows
    #[arg(long, value_name = "TEXT", default_value = "by hand")]
    note: String,
    /// Name of the volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

impl Snapshot {
    pub(crate) async fn run(mut self, session: &mut Session<'_>) -> Result<(), Error> {
        if matches!(
            PointKind::of_note(&self.note),
            PointKind::Deploy | PointKind::Replaced
        ) {
            // Its note would mark it as an automatic recovery point, which expires.
            self.note.insert_str(0, "by hand: ");
        }
        let request = TakePointRequest {
            volume: self.name,
            note: self.note,
        };
        let point = standbys::stub(&session.connect().await?)
            .take_point(request)
            .await?
            .into_inner();
        session.print_result(&point, short_id(&point.id))
    }
}

/// Reverts a volume, and the volumes that move with it, to a recovery point. Its tasks stop for a moment.
///
/// The standby first saves the current data as another recovery point, so this can be undone.
#[derive(Debug, Args)]
pub(crate) struct Revert {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    damage: Damage,
    /// Name of the volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// ID or ID prefix of a recovery point from `volume points`
    #[arg(value_name = "POINT", value_parser = NonEmptyStringValueParser::new())]
    point: String,
}

impl Revert {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, name) = (session.connect().await?, &self.name);
        let standbys = Standbys::of(&client, name).await?;
        let (standby, point) = find(session, &standbys, name, &self.point)?;
        if standby.source_is_down {
            return Err(Error::Usage(format!(
                "the node of {name} is down; first run `swarmctl volume failover {name}`"
            )));
        }
        let account = account(&client, name, InventoryDepth::Estimate).await?;
        session.print_warnings(&unchanged_siblings(
            &account,
            &volumes(point),
            &standby.source_node_id,
        ))?;
        let question = format!(
            "The tasks stop, and continue with {}. The standby keeps the present data. Continue?",
            describe(point)
        );
        self.consent.ask(session, &question)?;
        let request = ReturnToPointRequest {
            standby_id: standby.id.clone(),
            point_id: point.id.clone(),
        };
        let replaced = standbys::stub(&client)
            .return_to_point(self.damage.request(request))
            .await?
            .into_inner();
        if !replaced.id.is_empty() {
            session.print_line(&format!(
                "To undo this: swarmctl volume revert {name} {}",
                short_id(&replaced.id)
            ))?;
        }
        session.print_result(&replaced, name)
    }
}
