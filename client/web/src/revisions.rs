//! The history of a stack. It names changed settings, but has no values except those of images.

use serde::Serialize;
use skep_client::Client;
use skep_proto::{skep::StackRevision, v1::ServiceSpec};
use skep_stack::{history, state};

use crate::{
    error::Error,
    view::{image, seconds, short},
};

/// A deploy or a rollback.
#[derive(Serialize)]
pub struct Deploy {
    number: u64,
    at: i64,
    user: String,
    /// `unfinished`, `done`, `failed` or `detached`.
    outcome: String,
    error: String,
    commit: String,
    /// The revision to which it has returned, or 0.
    rollback_to: u64,
}

/// A deploy with its changes.
#[derive(Serialize)]
pub struct Revision {
    #[serde(flatten)]
    deploy: Deploy,
    /// `None` if the revision before is gone.
    changes: Option<Vec<ServiceChange>>,
}

/// The change of one service.
#[derive(Serialize)]
pub struct ServiceChange {
    pub service: String,
    /// The images before and afterwards. `None` if the service does not exist then.
    pub from: Option<String>,
    pub to: Option<String>,
    pub settings: Vec<&'static str>,
}

/// Returns the revisions of a stack, the newest first.
pub async fn read(client: &Client, stack: &str) -> Result<Vec<Revision>, Error> {
    let all = state::history(client, stack).await?;
    let revisions = all.iter().enumerate().rev().map(|(index, revision)| {
        let changes = history::changes(revision, all[..index].last());
        Revision {
            deploy: revision.into(),
            changes: changes.map(|changes| changes.iter().map(ServiceChange::from).collect()),
        }
    });
    Ok(revisions.collect())
}

impl From<&StackRevision> for Deploy {
    fn from(revision: &StackRevision) -> Self {
        Self {
            number: revision.number,
            at: seconds(revision.time.as_ref()),
            user: short(&revision.user),
            outcome: revision.outcome().as_str_name().to_lowercase(),
            error: short(&revision.error),
            commit: short(&revision.commit),
            rollback_to: revision.rollback_to,
        }
    }
}

impl From<&history::Change<'_>> for ServiceChange {
    fn from(change: &history::Change<'_>) -> Self {
        let image = |spec: &ServiceSpec| image(spec.task());
        Self {
            service: change.service.to_owned(),
            from: change.old.map(image),
            to: change.new.map(image),
            settings: change.settings(),
        }
    }
}
