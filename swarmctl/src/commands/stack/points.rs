//! The part of a deploy that concerns the second copies of its data.

use skep_client::Client;
use skep_model::{
    labels::{BACKUP_INCLUDE, STANDBY},
    volume::directory::is_directory,
};
use skep_stack::{copies, planner::Planned, points};

use crate::{
    Error,
    commands::Session,
    output::{moment, short_id},
};

/// The number of volumes that a note names.
const MAX_NAMED: usize = 10;

/// Names the commands that also take the data back to the revision of a rollback.
pub(super) async fn name_points(
    session: &mut Session<'_>,
    client: &Client,
    planned: &Planned,
) -> Result<(), Error> {
    for point in points::of_rollback(client, &planned.state, &planned.plan).await? {
        let (time, first) = (point.time.as_ref().and_then(moment), point.sources.first());
        session.print_line(&format!(
                "To also return the data to the end of that revision, at {}: swarmctl volume revert {} {}",
                time.unwrap_or_default(),
                first.map_or("", |source| &source.name),
                short_id(&point.id)
            ))?;
    }
    Ok(())
}

/// Says at the first deploy of a stack which of its data has no second copy.
pub(super) fn name_single_copies(
    session: &mut Session<'_>,
    planned: &Planned,
) -> Result<(), Error> {
    let mut names = Vec::from_iter(copies::single(&planned.plan));
    if names.is_empty() || !planned.state.history.is_empty() {
        return Ok(());
    }
    let standby = match names.iter().any(|name| is_directory(name)) {
        true => "use named volumes instead of host directories, give",
        false => "give",
    };
    let include = match names.iter().any(|name| is_directory(name)) {
        true => {
            format!(" A backup has a host directory only if the label {BACKUP_INCLUDE} names it.")
        }
        false => String::new(),
    };
    let more = if names.len() > MAX_NAMED {
        " and more"
    } else {
        ""
    };
    names.truncate(MAX_NAMED);
    session.print_line(&format!(
            "Only one server has the data of {}{more}. For a second copy, {standby} the service the label {STANDBY}=1m, \
             and make backups with `swarmctl cluster export`.{include}",
            names.join(", ")
        ))
}
