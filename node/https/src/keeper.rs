//! Performs the plan on the leader, one order at a time.

use std::{collections::BTreeSet, path::Path, time::Duration};

use skep_client::{
    Access, Caller, Client, Error,
    https::{
        Certificate,
        private::store_root,
        secrets::{self, Content},
    },
    resources,
};
use skep_model::https::Domain;
use skep_proto::skep::DomainRecord;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    acme,
    plan::{self, Hold, Step},
    private, renewal,
    world::{Entry, Local, Reader, SERVER, World},
};

const TICK: Duration = Duration::from_secs(1);
/// The pause after a failed write.
const PAUSE: Duration = Duration::from_secs(5);
/// The attempts to store a new certificate. They outlast an election, because another order would count against a limit.
const STORE_ATTEMPTS: usize = 8;

pub(crate) async fn run(control_socket: &Path, local: &impl Fn() -> Option<Local>) {
    let (mut reader, mut hold) = (Reader::default(), Hold::default());
    loop {
        sleep(TICK).await;
        let leading = local().filter(|local| local.is_leading && local.is_current);
        let Some(world) = leading.and_then(|local| reader.read(&local.snapshot)) else {
            continue;
        };
        let mut steps = plan::steps(&world);
        steps.retain(|step| hold.allows(step, &world));
        if !steps.is_empty()
            && let Err(error) = Box::pin(perform(control_socket, &world, steps, &mut hold)).await
        {
            warn!(%error, "cannot record the certificates of domains");
            sleep(PAUSE).await;
        }
    }
}

async fn perform(
    control_socket: &Path,
    world: &World,
    steps: Vec<Step>,
    hold: &mut Hold,
) -> Result<(), private::Error> {
    let caller = Caller {
        name: "certificates".to_owned(),
        access: Access::default(),
    };
    let (client, mut result) = (Client::connect_as(control_socket, &caller).await?, Ok(()));
    // One step that keeps failing must not stop the renewals.
    for step in steps {
        if hold.allows(&step, world) {
            let done = Box::pin(perform_step(&client, world, step, hold)).await;
            result = result.and(done);
        }
    }
    result
}

async fn perform_step(
    client: &Client,
    world: &World,
    step: Step,
    hold: &mut Hold,
) -> Result<(), private::Error> {
    match step {
        Step::Record(domain, entry) => record(client, world, &domain, entry).await?,
        Step::Forget(domain) => resources::remove::<DomainRecord>(client, domain.as_str()).await?,
        Step::RemoveSecret(id) => secrets::remove(client, id).await?,
        Step::Order(domain, entry) => Box::pin(order(client, world, &domain, entry, hold)).await?,
        Step::Check(domain) => Box::pin(check(client, world, &domain)).await?,
        Step::SignRoot(suffixes) => sign_root(client, world, &suffixes).await?,
        Step::Issue(domain) => {
            let root = world.private.root.as_ref().ok_or("there is no root")?;
            let certificate = private::issue(&root.key, &domain, world.now)?;
            store(client, &domain, &certificate, &root.secret_id).await?;
        }
    }
    Ok(())
}

async fn sign_root(
    client: &Client,
    world: &World,
    suffixes: &BTreeSet<String>,
) -> Result<(), private::Error> {
    if let Some(root) = &world.private.root {
        let labels = private::sign_root(&root.key, suffixes, world.now)?;
        secrets::add_labels(client, root.secret_id.clone(), labels).await?;
    } else {
        let key = private::generate_key()?;
        let labels = private::sign_root(&key, suffixes, world.now)?;
        store_root(client, key, labels).await?;
    }
    info!(?suffixes, "the root of the private domains has been signed");
    Ok(())
}

async fn check(client: &Client, world: &World, domain: &Domain) -> Result<(), Error> {
    let Some(stored) = world.certificate(domain) else {
        return Ok(());
    };
    let answer = renewal::check(&world.settings, &stored.certificate).await;
    if let Err(error) = &answer {
        warn!(%domain, %error, "cannot get the renewal window of a certificate");
    }
    let schedule = stored.schedule.after(&answer, &stored.secret_id, world.now);
    secrets::add_labels(client, stored.secret_id.clone(), schedule.labels()).await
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
    hold: &mut Hold,
) -> Result<(), Error> {
    record(client, world, domain, entry.clone()).await?;
    let certificate = match Box::pin(acme::order(client, world, domain)).await {
        Ok(certificate) => certificate,
        Err(failure) => {
            *hold = Hold::after(&failure, world);
            plan::failed(&mut entry.record, failure, world.now);
            warn!(%domain, cause = entry.record.cause().as_str_name(), detail = entry.record.detail, "the order of a certificate has failed");
            return record(client, world, domain, entry).await;
        }
    };
    store(client, domain, &certificate, &world.settings.acme_server).await
}

async fn store(
    client: &Client,
    domain: &Domain,
    certificate: &Certificate,
    issuer: &str,
) -> Result<(), Error> {
    info!(%domain, "a certificate has been issued");
    let mut labels = certificate.labels();
    labels.insert(SERVER.to_owned(), issuer.to_owned());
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
