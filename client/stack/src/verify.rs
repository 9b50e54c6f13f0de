//! Checks after a rollout that the domains and the published ports of a stack answer.

mod decision;

use std::{collections::BTreeMap, future::ready, time::Duration};

use skep_client::{
    Client, Convergence,
    reachability::{self, AddressCheck, State as Reached, advice},
    update_service,
};
use skep_proto::v1::{Service, UpdateServiceRequest, update_service_request::Rollback};
use tokio::time::{Instant, sleep, timeout};

use self::decision::{Case, Decision};
use crate::{Error, Event, Options, Plan, State, retry::outlast, rollout, state::all_services};

/// The time for which a deploy waits for a check of the old version. A site that hangs must not delay its repair.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(3);
/// The first and the longest pause between two checks.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The time for which a deploy waits until a service that it has rolled back answers again.
const RECOVERY: Duration = Duration::from_secs(15);

/// The state of the addresses before a deploy.
pub(crate) struct Baseline(Vec<AddressCheck>);

fn ids<'a>(services: impl Iterator<Item = &'a Service>) -> Vec<String> {
    services.map(|service| service.id.clone()).collect()
}

fn key(check: &AddressCheck) -> [String; 2] {
    [check.service.clone(), check.address.clone()]
}

impl Baseline {
    pub async fn read(client: &Client, state: &State, options: Options) -> Result<Self, Error> {
        let ids = ids(state.own_services());
        if ids.is_empty() || options.detach {
            return Ok(Self(Vec::new()));
        }
        match timeout(BASELINE_TIMEOUT, reachability::fresh(client, ids.clone())).await {
            Ok(Ok(checks)) => Ok(Self(checks)),
            _ => outlast(|_| reachability::last(client, ids.clone()))
                .await
                .map(Self),
        }
    }
}

/// Waits until each address answers, or has had its time. Without a `baseline`, the deploy has changed nothing.
/// `service_ids` are those of the plan's services.
///
/// # Errors
/// [`Error::Failed`] if the deploy has broken an address. Its service is rolled back if that loses nothing.
pub(crate) async fn run(
    client: &Client,
    state: &State,
    plan: &Plan,
    mut service_ids: Vec<String>,
    baseline: Option<&Baseline>,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let is_left = |service: &&Service| {
        let name = &service.spec().annotations().name;
        plan.steps.iter().all(|step| step.name() != name)
            && plan.removed.iter().all(|removed| removed.id != service.id)
    };
    service_ids.extend(ids(state.own_services().filter(is_left)));
    if options.detach || service_ids.is_empty() {
        return Ok(());
    }
    let (services, Verdict { warnings, failures }) = tokio::try_join!(
        outlast(|_| all_services(client, Some(&state.stack))),
        watch(client, plan, service_ids, baseline, options, report),
    )?;
    warnings
        .iter()
        .map(advice)
        .map(Event::Warning)
        .for_each(&mut *report);
    if failures.is_empty() {
        return Ok(());
    }
    let mut lines = Vec::from_iter(failures.iter().map(advice));
    for service in &services {
        let name = &service.spec().annotations().name;
        let old = decision::replaced(service, plan);
        let Some(old) = old.filter(|_| failures.iter().any(|check| check.service == *name)) else {
            continue;
        };
        if let Some(obstacle) = decision::obstacle(old, service.spec()) {
            lines.push(format!("{name} is not rolled back, because {obstacle}"));
            continue;
        }
        report(Event::Progress {
            service: name.clone(),
            text: "rolling back".to_owned(),
        });
        lines.push(match roll_back(client, service, options).await {
            Ok(()) => format!("{name} was rolled back"),
            Err(error) => format!("The rollback of {name} has failed: {error}"),
        });
    }
    Err(rollout::failure(state, plan, lines, &[]))
}

/// The addresses that still fail after their time.
struct Verdict {
    warnings: Vec<AddressCheck>,
    failures: Vec<AddressCheck>,
}

/// Checks the addresses of these services until each one answers, or has had its time.
async fn watch(
    client: &Client,
    plan: &Plan,
    ids: Vec<String>,
    baseline: Option<&Baseline>,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<Verdict, Error> {
    let (start, mut pause) = (Instant::now(), FIRST_PAUSE);
    // A task that crashes meanwhile has no check. Its last failure must still count.
    let (mut latest, mut shown) = (BTreeMap::new(), BTreeMap::new());
    let mut failing_since = BTreeMap::new();
    loop {
        for check in outlast(|_| reachability::fresh(client, ids.clone())).await? {
            let check = decision::fail_if_outdated(check);
            match check.state() {
                Reached::Up => drop(failing_since.remove(&key(&check))),
                _ => drop(
                    failing_since
                        .entry(key(&check))
                        .or_insert_with(Instant::now),
                ),
            }
            latest.insert(key(&check), check);
        }
        let (checks, now) = (Vec::from_iter(latest.values().cloned()), Instant::now());
        let with = |wanted: Decision| {
            let decide = |check: &AddressCheck| {
                let before = baseline.map(|baseline| &baseline.0[..]);
                // Addresses that fail in turns must not keep the deploy waiting for ever.
                let since = failing_since
                    .get(&key(check))
                    .filter(|_| now - start < options.timeout);
                Case::of(check, &checks, before, plan)
                    .decide(now - *since.unwrap_or(&start), options.timeout)
            };
            Vec::from_iter(
                checks
                    .iter()
                    .filter(|check| decide(check) == wanted)
                    .cloned(),
            )
        };
        let mut waiting = with(Decision::Wait);
        if waiting.is_empty() {
            return Ok(Verdict {
                warnings: with(Decision::Warn),
                failures: with(Decision::Fail),
            });
        }
        waiting.dedup_by_key(|check| check.service.clone());
        // The first rounds show nothing, because the proxy needs a moment for a new route.
        for check in waiting.iter().filter(|_| pause == MAX_PAUSE) {
            let text = format!("waiting for {}: {}", check.address, check.problem);
            if shown.insert(check.service.clone(), text.clone()).as_ref() != Some(&text) {
                report(Event::Progress {
                    service: check.service.clone(),
                    text,
                });
            }
        }
        sleep(pause).await;
        pause = MAX_PAUSE.min(2 * pause);
    }
}

async fn roll_back(client: &Client, service: &Service, options: Options) -> Result<(), Error> {
    let request = |now: Service| {
        // A second rollback would bring the broken version back.
        ready(match now.spec_version == service.spec_version {
            true => Ok(UpdateServiceRequest {
                service_version: now.meta().version,
                service_id: now.id,
                spec: now.spec,
                rollback: Rollback::Previous.into(),
            }),
            false => Err(Error::Rollout(
                "someone else has changed the service".to_owned(),
            )),
        })
    };
    Box::pin(update_service(client, service.clone(), request)).await?;
    let mut convergence = Convergence::new(client, &service.id).expect_rollback();
    while let Some(progress) = convergence
        .next()
        .await
        .map_err(|reason| Error::Rollout(reason.to_string()))?
    {
        if progress.unchanged_for >= options.timeout {
            return Err(Error::Rollout(format!("no progress ({progress})")));
        }
    }
    // The proxy needs a moment for the old route. The summary of the deploy shows the last result.
    let start = Instant::now();
    let is_fine = |check: &AddressCheck| {
        matches!(check.state(), Reached::Up | Reached::Unused) && check.outdated_seconds.is_none()
    };
    while !reachability::fresh(client, vec![service.id.clone()])
        .await?
        .iter()
        .all(is_fine)
        && start.elapsed() < RECOVERY
    {
        sleep(FIRST_PAUSE).await;
    }
    Ok(())
}
