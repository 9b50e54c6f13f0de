//! Makes the changes of a plan, and records them.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_client::Client;
use skep_compose::Payload;
use skep_proto::{
    skep::stack_revision::Outcome,
    v1::{CreateConfigRequest, CreateNetworkRequest, CreateSecretRequest},
};

use super::{
    deploy::{Flags, Planned},
    history,
    lock::Lock,
    rm, rollout,
    state::State,
    versions,
};
use crate::{Error, commands::Session};

/// The number of secrets and configs that are sent at a time.
const PARALLEL: usize = 8;

pub(super) async fn apply(
    session: &mut Session<'_>,
    client: &Client,
    planned: Planned,
    lock: &Lock,
    flags: &Flags,
) -> Result<(), Error> {
    let Planned {
        state,
        plan,
        rollback_to,
        ..
    } = planned;
    let stack = &state.stack;
    lock.renew().await?;
    for network in &plan.networks {
        let spec = Some(network.clone());
        let created = client
            .control()
            .create_network(CreateNetworkRequest { spec })
            .await;
        created.map_err(|status| refused("network", &network.annotations().name, status))?;
    }
    let creations = stream::iter(plan.payloads.clone()).map(|it| create(client, it));
    creations
        .buffer_unordered(PARALLEL)
        .try_collect::<()>()
        .await?;
    let mut revision = history::next(&state, &plan, rollback_to);
    history::write(client, stack, &revision).await?;
    // A renamed service needs the ports and the volumes of its old name.
    rm::services(client, &plan.removed).await?;

    let current = State::read(client, stack).await?;
    let result = rollout::run(session, client, &current, &plan, Some(lock), flags).await;
    revision.set_outcome(match &result {
        Ok(()) if flags.detach => Outcome::Detached,
        Ok(()) => Outcome::Done,
        Err(_) => Outcome::Failed,
    });
    let finished = async {
        lock.renew().await?;
        history::write(client, stack, &revision).await?;
        clean(client, stack).await
    };
    result.and(finished.await)?;
    let number = revision.number;
    session.print_line(&match flags.detach {
        true => format!("{stack} has revision {number}; `swarmctl stack ps {stack}` shows whether its tasks run."),
        false => format!("{stack} runs revision {number}."),
    })
}

/// Names the object in an error of the manager.
pub(super) fn refused(kind: &str, name: &str, status: tonic::Status) -> Error {
    match skep_client::Error::from(status) {
        error if error.is_transient() => error.into(),
        error => Error::Stack(format!("the {kind} {name}: {}", Error::from(error))),
    }
}

async fn create(client: &Client, payload: Payload) -> Result<(), Error> {
    let (name, mut control) = (payload.spec.annotations().name.clone(), client.control());
    if payload.is_secret {
        let created = control
            .create_secret(CreateSecretRequest {
                spec: Some(payload.spec),
            })
            .await;
        return created
            .map(drop)
            .map_err(|status| refused("secret", &name, status));
    }
    let created = control
        .create_config(CreateConfigRequest {
            spec: Some(payload.config()),
        })
        .await;
    created
        .map(drop)
        .map_err(|status| refused("config", &name, status))
}

/// Removes old revisions, and the versions that only they have needed.
async fn clean(client: &Client, stack: &str) -> Result<(), Error> {
    let mut state = State::read(client, stack).await?;
    for revision in history::take_old(&mut state.history) {
        history::remove(client, stack, &revision).await?;
    }
    for are_secrets in [true, false] {
        for id in versions::unneeded(&state, are_secrets) {
            // A service may just have begun to use it. Then the managers refuse, and it stays.
            let _ = rm::payload(client, are_secrets, id).await;
        }
    }
    Ok(())
}
