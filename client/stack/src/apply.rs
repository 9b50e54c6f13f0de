//! Makes the changes of a plan, and records them.

use futures_util::{StreamExt as _, TryStreamExt as _, future::OptionFuture, stream};
use skep_client::{Client, reachability};
use skep_compose::{Payload, PayloadKind};
use skep_model::labels::Labels;
use skep_proto::{
    skep::{CreateLocalVolumeRequest, stack_revision::Outcome},
    v1::{CreateConfigRequest, CreateNetworkRequest, CreateSecretRequest},
};

use crate::{
    Error, Event, Lock, Options, Plan, State,
    history::{self, Recorder},
    remove, retry, rollout, routes,
    rules::Home,
    summary,
    verify::{self, Baseline},
    versions,
};

/// The number of secrets and configs that are sent at a time.
const PARALLEL: usize = 8;
/// The length of the cause of a failure in a revision, in bytes.
const MAX_ERROR: usize = 500;

/// Waits until the services of a plan that [is done](Plan::is_done) run. This needs no lock.
///
/// # Errors
/// Those of [`apply`].
pub async fn confirm(
    client: &Client,
    state: &State,
    plan: &Plan,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let rollout = rollout::run(client, state, plan, None, None, options, report);
    let result = match Box::pin(rollout).await {
        Ok(ids) => Box::pin(verify::run(client, state, plan, ids, None, options, report)).await,
        Err(error) => Err(error),
    };
    summarized(client, &state.stack, result).await
}

/// Makes the changes of a plan that was made from `state` under the lock. Returns the number of the new revision.
///
/// # Errors
/// The changes so far stay.
pub async fn apply(
    client: &Client,
    state: &State,
    plan: &Plan,
    lock: &Lock,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<u64, Error> {
    let stack = &state.stack;
    let (baseline, ()) = tokio::try_join!(Baseline::read(client, state, options), lock.renew())?;
    create_objects(client, plan).await?;
    let mut revision = history::next(state, plan, &lock.user);
    if let Some(by_hand) = history::by_hand(state)
        .filter(|by_hand| *by_hand.spec() != plan.record && !plan.changes_nothing())
    {
        Recorder::new(client, state, by_hand.number)
            .write(&by_hand, &Labels::new())
            .await?;
        revision.number = by_hand.number.saturating_add(1);
    }
    let recorder = Recorder::new(client, state, revision.number);
    // A renamed service needs the ports and the volumes of its old name.
    let (serving, others): (Vec<_>, Vec<_>) = plan
        .removed
        .iter()
        .cloned()
        .partition(|old| routes::serves_until_replaced(old.spec(), &plan.steps));
    let recorded = async {
        recorder.write(&revision, &history::labels(plan)).await?;
        remove::remove_services(client, &others).await
    };
    // The specs refer to the new objects by their IDs.
    let has_new_objects = !plan.networks.is_empty() || !plan.payloads.is_empty();
    let current = OptionFuture::from(has_new_objects.then(|| State::read(client, stack)));
    // A removal can take long, so the first stage is prepared after it.
    let steps = Vec::from_iter(&plan.steps);
    let prepared = OptionFuture::from(
        others
            .is_empty()
            .then(|| rollout::prepare_stage(client, lock, &steps)),
    );
    let (recorded, current, prepared) =
        tokio::join!(recorded, Box::pin(current), Box::pin(prepared));
    recorded?;
    let (current, prepared) = (current.transpose()?, prepared.transpose()?);

    let rolled_out = async {
        let current = current.as_ref().unwrap_or(state);
        let ids =
            rollout::run(client, current, plan, Some(lock), prepared, options, report).await?;
        remove::remove_services(client, &serving).await?;
        verify::run(client, state, plan, ids, Some(&baseline), options, report).await
    };
    let result = Box::pin(rolled_out).await;
    revision.set_outcome(match &result {
        Ok(()) if options.detach => Outcome::Detached,
        Ok(()) => Outcome::Done,
        Err(_) => Outcome::Failed,
    });
    if let Err(error) = &result {
        let cause = plan.confidential.hide(&error.cause()).replace('\n', ". ");
        cause[..cause.floor_char_boundary(MAX_ERROR)].clone_into(&mut revision.error);
    }
    let finished = async {
        let (recorded, state, renewed) = tokio::join!(
            recorder.finish(&revision),
            State::read(client, stack),
            lock.renew()
        );
        let mut state = renewed.and(recorded).and(state)?;
        state.history.retain(|it| it.number != revision.number);
        state.history.push(revision.clone());
        clean(client, state).await
    };
    let finished = Box::pin(finished).await;
    summarized(client, stack, result).await.and(finished)?;
    Ok(revision.number)
}

/// Creates the networks, secrets, configs and volumes that the services need.
async fn create_objects(client: &Client, plan: &Plan) -> Result<(), Error> {
    for network in &plan.networks {
        let request = &CreateNetworkRequest {
            spec: Some(network.clone()),
        };
        let created =
            retry::write(|| async move { client.control().create_network(request.clone()).await })
                .await;
        created.map_err(|status| Error::about("network", &network.annotations().name, status))?;
    }
    let creations = stream::iter(plan.payloads.clone()).map(|it| create(client, it));
    creations
        .buffer_unordered(PARALLEL)
        .try_collect::<()>()
        .await?;
    for Home { name, node_id } in plan.homes.iter().cloned() {
        let request = &CreateLocalVolumeRequest {
            name: name.clone(),
            node_id,
            ..Default::default()
        };
        let created = retry::write(|| async move {
            client
                .local_volumes()
                .create_local_volume(request.clone())
                .await
        })
        .await;
        created.map_err(|status| Error::about("volume", &name, status))?;
    }
    Ok(())
}

/// Adds to the error of a rollout what runs now.
async fn summarized(client: &Client, stack: &str, result: Result<(), Error>) -> Result<(), Error> {
    let Err(Error::Failed { cause, mut advice }) = result else {
        return result;
    };
    if let Ok(state) = State::read(client, stack).await {
        let ids = state.own_services().map(|service| service.id.clone());
        let checks = reachability::last(client, ids.collect())
            .await
            .unwrap_or_default();
        advice += &format!(
            "\nThe services of {stack} now:\n{}",
            summary::lines(&state, &checks).join("\n")
        );
    }
    Err(Error::Failed { cause, advice })
}

async fn create(client: &Client, payload: Payload) -> Result<(), Error> {
    let payload = &payload;
    let created = retry::write(|| async move {
        let mut control = client.control();
        match payload.kind {
            PayloadKind::Secret => control
                .create_secret(CreateSecretRequest {
                    spec: Some(payload.spec.clone()),
                })
                .await
                .map(drop),
            PayloadKind::Config => control
                .create_config(CreateConfigRequest {
                    spec: Some(payload.config()),
                })
                .await
                .map(drop),
        }
    });
    created
        .await
        .map_err(|error| Error::about(payload.kind, &payload.spec.annotations().name, error))
}

/// Removes old revisions, and the versions that only they have needed.
async fn clean(client: &Client, mut state: State) -> Result<(), Error> {
    for revision in history::take_old(&mut state.history) {
        history::remove(client, &state.stack, &revision).await?;
    }
    for stored in versions::unneeded(&state) {
        // A service may just have begun to use it. Then the managers refuse, and it stays.
        let _ = remove::payload(client, stored).await;
    }
    Ok(())
}
