//! Repeats updates that conflict with those of other clients.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use skep_model::reason::Conflict;
use tokio::time::sleep;
use tonic::Status;

/// The maximum number of times that one update is repeated. With the pauses below it is enough for a
/// dozen clients that all change the same object without a break.
const MAX_RETRIES: usize = 25;

/// The length of the first pause, and the maximum length.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Repeats one update that conflicts with updates of other clients.
///
/// An update contains the version of the object that it was made from. The manager refuses it if the
/// object has a newer version. The client must then read the object and edit it again:
///
/// ```no_run
/// # use skep_client::{Client, Conflicts, Error};
/// # use skep_proto::v1::{GetNodeRequest, NodeRole, UpdateNodeRequest};
/// # async fn promote(client: &Client, node_id: String) -> Result<(), Error> {
/// let mut conflicts = Conflicts::default();
/// loop {
///     let request = GetNodeRequest { node_id: node_id.clone() };
///     let reply = client.control().get_node(request).await?;
///     let mut node = reply.into_inner().node.unwrap_or_default();
///     node.spec_mut().set_desired_role(NodeRole::Manager);
///     let request = UpdateNodeRequest {
///         node_id: node_id.clone(),
///         node_version: node.meta().version,
///         spec: node.spec,
///     };
///     match client.control().update_node(request).await {
///         Ok(_) => return Ok(()),
///         Err(status) => conflicts.retry(status).await?,
///     }
/// }
/// # }
/// ```
pub struct Conflicts(ExponentialBackoff);

impl Default for Conflicts {
    fn default() -> Self {
        let pauses = ExponentialBuilder::new()
            .with_min_delay(MIN_PAUSE)
            .with_max_delay(MAX_PAUSE)
            .with_max_times(MAX_RETRIES)
            // Without jitter, clients that collided once would collide again.
            .with_jitter();
        Self(pauses.build())
    }
}

impl Conflicts {
    /// Pauses if `status` is a conflict. The caller must then repeat its update with a new copy of the object.
    ///
    /// # Errors
    /// Returns `status` if it is another error, or if the update was repeated too often.
    pub async fn retry(&mut self, status: Status) -> Result<(), Status> {
        let is_stale = Conflict::of(status.message()) == Some(Conflict::Version);
        match self.0.next().filter(|_| is_stale) {
            Some(pause) => {
                sleep(pause).await;
                Ok(())
            }
            None => Err(status),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_conflicts_are_repeated_and_not_for_ever() {
        let conflict = || Status::unknown("update out of sequence");
        assert!(Conflicts::default().retry(conflict()).await.is_ok());
        let refused = Status::permission_denied("no");
        assert!(Conflicts::default().retry(refused).await.is_err());
        let mut exhausted = Conflicts(ExponentialBuilder::new().with_max_times(0).build());
        assert!(exhausted.retry(conflict()).await.is_err());
    }
}
