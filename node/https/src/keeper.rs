//! Performs the plan on the leader, one order at a time.

use std::{path::Path, time::Duration};

use skep_client::{
    Access, Caller, Client, Error,
    https::secrets::{self, Content},
    resources,
};
use skep_model::https::Domain;
use skep_proto::skep::DomainRecord;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    acme,
    plan::{self, Step},
    world::{Entry, Local, Reader, SERVER, World},
};

const TICK: Duration = Duration::from_secs(1);
/// The pause after a failed write.
const PAUSE: Duration = Duration::from_secs(5);
/// The attempts to store a new certificate. They outlast an election, because another order would count against a limit.
const STORE_ATTEMPTS: usize = 8;

pub(crate) async fn run(control_socket: &Path, local: &impl Fn() -> Option<Local>) {
    let mut reader = Reader::default();
    loop {
        sleep(TICK).await;
        let leading = local().filter(|local| local.is_leading && local.is_current);
        let Some(world) = leading.and_then(|local| reader.read(&local.snapshot)) else {
            continue;
        };
        let steps = plan::steps(&world);
        if !steps.is_empty()
            && let Err(error) = Box::pin(perform(control_socket, &world, steps)).await
        {
            warn!(%error, "cannot record the certificates of domains");
            sleep(PAUSE).await;
        }
    }
}

async fn perform(control_socket: &Path, world: &World, steps: Vec<Step>) -> Result<(), Error> {
    let caller = Caller {
        name: "certificates".to_owned(),
        access: Access::default(),
    };
    let (client, mut result) = (Client::connect_as(control_socket, &caller).await?, Ok(()));
    // One step that keeps failing must not stop the renewals.
    for step in steps {
        result = result.and(match step {
            Step::Record(domain, entry) => record(&client, world, &domain, entry).await,
            Step::Forget(domain) => {
                resources::remove::<DomainRecord>(&client, domain.as_str()).await
            }
            Step::RemoveSecret(id) => secrets::remove(&client, id).await,
            Step::Order(domain, entry) => Box::pin(order(&client, world, &domain, entry)).await,
        });
    }
    result
}

async fn record(
    client: &Client,
    world: &World,
    domain: &Domain,
    entry: Entry,
) -> Result<(), Error> {
    // Only a new record gets the label of a stack.
    if world
        .records
        .get(domain)
        .is_some_and(|old| old.stack != entry.stack)
    {
        resources::remove::<DomainRecord>(client, domain.as_str()).await?;
    }
    let replace = |old: &mut DomainRecord| *old = entry.record;
    resources::change(client, domain.as_str(), entry.stack.as_deref(), replace)
        .await
        .map(drop)
}

async fn order(
    client: &Client,
    world: &World,
    domain: &Domain,
    mut entry: Entry,
) -> Result<(), Error> {
    record(client, world, domain, entry.clone()).await?;
    let certificate = match Box::pin(acme::order(client, world, domain)).await {
        Ok(certificate) => certificate,
        Err(failure) => {
            plan::failed(&mut entry.record, failure, world.now);
            warn!(%domain, cause = entry.record.cause().as_str_name(), detail = entry.record.detail, "the order of a certificate has failed");
            return record(client, world, domain, entry).await;
        }
    };
    info!(%domain, "a certificate has been issued");
    let mut labels = certificate.labels();
    labels.insert(SERVER.to_owned(), world.settings.acme_server.clone());
    let store = || {
        Content::Issued.store(
            client,
            format!("{}{}", certificate.chain, certificate.key),
            labels.clone(),
        )
    };
    for _ in 1..STORE_ATTEMPTS {
        match store().await {
            Err(error) if error.is_transient() => sleep(PAUSE).await,
            result => return result,
        }
    }
    store().await
}
