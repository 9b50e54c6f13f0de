//! Waits for a change of a running container: its end, or a change of its health.

use std::{
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bollard::models::HealthStatusEnum;
use futures_util::StreamExt as _;

use super::engine::{ContainerState, Engine};
use crate::executor::{Failure, Rest};

/// The time between two looks at a container whose last check has failed while it was frozen.
const LOOK: Duration = Duration::from_secs(1);

/// A change of a container.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Event {
    Ended(ContainerState),
    Healthy,
    Unhealthy,
}

/// Waits until a container has ended or is unhealthy. With `until_healthy` this also returns when it is healthy. A
/// container without a health check counts as healthy.
pub(super) async fn watch(
    engine: &Engine,
    id: &str,
    until_healthy: bool,
    rest: &Rest,
) -> Result<Event, Failure> {
    // This asks for events since one second ago. Otherwise an event between the first inspection and the subscription
    // would be missed.
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = now.unwrap_or_default().as_secs().saturating_sub(1);
    let mut health = engine.health(id, since);
    let mut ended = pin!(engine.ended(id));
    loop {
        let state = engine.inspect(id).await?.ok_or_else(gone)?;
        let has_health_check = state.health.is_some();
        let is_unhealthy = state.health == Some(HealthStatusEnum::UNHEALTHY);
        let is_excused = is_unhealthy && state.checked_at.is_some_and(|time| rest.since(time));
        match state.health {
            _ if !state.running => return Ok(Event::Ended(state)),
            _ if is_unhealthy && !is_excused => return Ok(Event::Unhealthy),
            None | Some(HealthStatusEnum::HEALTHY) if until_healthy => return Ok(Event::Healthy),
            _ => {}
        }
        tokio::select! {
            end = &mut ended => {
                end?;
                let state = engine.inspect(id).await?.ok_or_else(gone)?;
                if state.running {
                    let why = "the engine reports that the container has ended, but also that it runs";
                    return Err(Failure::Temporary(why.to_owned()));
                }
                return Ok(Event::Ended(state));
            }
            () = tokio::time::sleep(LOOK), if is_excused => {}
            event = health.next(), if has_health_check => match event {
                Some(event) => drop(event?),
                None => {
                    let why = "the engine ended the stream of health events";
                    return Err(Failure::Temporary(why.to_owned()));
                }
            },
        }
    }
}

pub(super) fn gone() -> Failure {
    Failure::Fatal("the container was removed from outside the swarm".to_owned())
}
