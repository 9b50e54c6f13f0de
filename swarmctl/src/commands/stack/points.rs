//! The part of a deploy that concerns the second copies of its data.

use skep_client::{Client, standbys};
use skep_model::labels::STANDBY;
use skep_proto::skep::TakePointRequest;
use skep_stack::copies;

use super::planner::Planned;
use crate::{
    Error,
    commands::Session,
    output::{moment, short_id},
};

/// The number of volumes that a note names.
const MAX_NAMED: usize = 10;

impl Planned {
    /// Has the standbys keep the data as it is before the deploy.
    pub(super) async fn take_points(
        &self,
        session: &mut Session<'_>,
        client: &Client,
    ) -> Result<(), Error> {
        for wanted in copies::wanted(&self.state, &self.plan, &self.standbys(client).await?) {
            let (volume, note) = (wanted.volume.to_owned(), wanted.note);
            session.print_line(&format!("Keeping a point of {volume} on its standby."))?;
            let Err(status) = standbys::stub(client)
                .take_point(TakePointRequest { volume, note })
                .await
            else {
                continue;
            };
            let problem = format!(
                "the standby of {} has no point for this deploy: {}",
                wanted.volume,
                status.message()
            );
            match wanted.is_needed {
                true => {
                    return Err(Error::Stack(format!(
                        "{problem}\nNo service was changed. Remove the cause, or add --no-point."
                    )));
                }
                false => session.print_warnings(&[problem])?,
            }
        }
        Ok(())
    }

    /// Names the commands that also take the data back to the revision of a rollback.
    pub(super) async fn name_points(
        &self,
        session: &mut Session<'_>,
        client: &Client,
    ) -> Result<(), Error> {
        for point in copies::of_rollback(&self.state, &self.plan, &self.standbys(client).await?) {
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

    async fn standbys(&self, client: &Client) -> Result<Vec<skep_proto::skep::Standby>, Error> {
        let mut specs = self.state.own_services().map(|service| service.spec());
        match specs.any(|spec| STANDBY.get(&spec.annotations().labels).is_some()) {
            true => Ok(standbys::list(client, "").await?),
            false => Ok(Vec::new()),
        }
    }

    /// Says at the first deploy of a stack which of its data has no second copy.
    pub(super) fn name_single_copies(&self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut names = Vec::from_iter(copies::single(&self.plan));
        if names.is_empty() || !self.state.history.is_empty() {
            return Ok(());
        }
        let more = if names.len() > MAX_NAMED {
            " and more"
        } else {
            ""
        };
        names.truncate(MAX_NAMED);
        session.print_line(&format!(
            "Only one server has the data of {}{more}. For a second copy, give the service the label {STANDBY}=1m, \
             and make backups with `swarmctl cluster export`.",
            names.join(", ")
        ))
    }
}
