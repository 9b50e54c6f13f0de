//! Takes and finds the points that standbys keep for the deploys of a stack.

use skep_client::{Client, standbys};
use skep_proto::skep::{ListLocalVolumesRequest, Standby, StandbyPoint, TakePointRequest};

use crate::{
    Error, Event, Plan, State, copies,
    retry::{RECONNECT_TIMEOUT, outlast, outlast_for},
    standby_label::asks,
};

/// Has the standbys keep the data as it is before a plan is applied.
///
/// # Errors
/// Also fails if a point is missing that the plan [needs](copies::Wanted::is_needed).
pub async fn take(
    client: &Client,
    state: &State,
    plan: &Plan,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let standbys = list(client, state).await?;
    for warning in copies::unprotected(plan, &standbys) {
        report(Event::Warning(warning));
    }
    for wanted in copies::wanted(state, plan, &standbys) {
        let (volume, note) = (wanted.volume.to_owned(), wanted.note);
        report(Event::Point(volume.clone()));
        let request = &TakePointRequest { volume, note };
        let take = |_| async move { standbys::stub(client).take_point(request.clone()).await };
        let Err(error) = outlast_for(RECONNECT_TIMEOUT, take).await else {
            continue;
        };
        let problem = format!(
            "the standby of {} has no recovery point for this deploy: {error}",
            wanted.volume
        );
        if wanted.is_needed && !is_unused(client, wanted.standby).await {
            return Err(Error::Refused(format!(
                "{problem}\nNo service was changed. Fix the cause, or add --no-point."
            )));
        }
        report(Event::Warning(problem));
    }
    Ok(())
}

/// Returns the points with the data of the revision to which a rollback returns.
pub async fn of_rollback(
    client: &Client,
    state: &State,
    plan: &Plan,
) -> Result<Vec<StandbyPoint>, Error> {
    let standbys = list(client, state).await?;
    let points = copies::of_rollback(state, plan, &standbys);
    Ok(points.into_iter().cloned().collect())
}

/// Asks the primary's node whether there is nothing to protect. Without an answer, the volumes count as used.
async fn is_unused(client: &Client, standby: &Standby) -> bool {
    let request = ListLocalVolumesRequest {
        node_id: standby.source_node_id.clone(),
        ..Default::default()
    };
    let listed = client.local_volumes().list_local_volumes(request).await;
    listed.is_ok_and(|listed| copies::is_unused(standby, &listed.get_ref().volumes))
}

async fn list(client: &Client, state: &State) -> Result<Vec<Standby>, Error> {
    match state.own_services().any(|service| asks(service.spec())) {
        true => outlast(|_| standbys::list(client, "")).await,
        false => Ok(Vec::new()),
    }
}
