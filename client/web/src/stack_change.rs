//! The rollback and the restart of a stack. The change is refused if the stack has changed since its plan was shown.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use http::StatusCode;
use serde::{Deserialize, Serialize};
use skep_client::Client;
use skep_stack::{
    Action, Event, Lock, Options, Plan, State, Step, Switch, bypasses::OldProtection, forecast,
    history, points, preflight, state,
};

use crate::{
    error::Error,
    revisions::ServiceChange,
    view::{image, seconds},
};

/// The page waits as long as the command line does by default.
const OPTIONS: Options = Options {
    detach: false,
    ignore_quorum: false,
    timeout: Duration::from_secs(10 * 60),
};

/// A change that the page asks for.
#[derive(Deserialize)]
pub struct Request {
    pub stack: String,
    #[serde(flatten)]
    pub change: Change,
    /// [`Preview::seen`], once the user has confirmed the plan.
    seen: Option<u32>,
}

/// The change of a stack.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum Change {
    /// Returns to a revision, by default to the good one before the present one.
    Rollback { to: Option<u64> },
    /// Replaces all tasks, and starts stopped services.
    Restart,
}

/// The plan of a change.
#[derive(Default, Serialize)]
pub struct Preview {
    /// A hash of the state that the plan was made from.
    seen: u32,
    /// The revision to which a rollback returns.
    revision: Option<u64>,
    services: Vec<ServiceChange>,
    warnings: Vec<String>,
    /// The points on standbys that have the data of that revision.
    points: Vec<Point>,
}

#[derive(Serialize)]
struct Point {
    id: String,
    volume: String,
    at: i64,
}

impl Request {
    /// Returns the plan. Nothing is changed.
    pub async fn plan(&self, client: &Client) -> Result<Preview, Error> {
        let state = self.read(client).await?;
        let Change::Rollback { to } = self.change else {
            return Ok(restart(&state));
        };
        let revision = history::earlier(&state, to)?;
        let plan = Plan::rollback(&state, revision, revision.spec().clone(), false)?;
        let mut warnings = vec![history::rollback_warning(&state)];
        warnings.extend_from_slice(&plan.warnings);
        let protection = OldProtection::of(&plan);
        warnings.extend(protection.certain.into_iter().chain(protection.possible));
        warnings.extend(forecast::warnings(client, &state, &plan).await);
        let points = points::of_rollback(client, &state, &plan).await?;
        let points = points.into_iter().filter_map(|point| {
            Some(Point {
                volume: point.sources.first()?.name.clone(),
                at: seconds(point.time.as_ref()),
                id: point.id,
            })
        });
        Ok(Preview {
            seen: seen(&state),
            revision: Some(revision.number),
            services: plan.steps.iter().filter_map(step).collect(),
            warnings,
            points: points.collect(),
        })
    }

    /// Reads the stack, and fails unless it is the one whose plan the user has confirmed.
    pub async fn check(&self, client: &Client) -> Result<State, Error> {
        let state = self.read(client).await?;
        let other = "Somebody else has changed the stack since this plan was made. Nothing was changed. \
                     Look at the new plan.";
        match self.seen == Some(seen(&state)) {
            true => Ok(state),
            false => Err(Error::new(StatusCode::CONFLICT, other)),
        }
    }

    /// Makes the change with the lock of the stack, and waits until the services run. The history names `user`.
    pub async fn apply(
        &self,
        client: &Client,
        user: String,
        report: &mut impl FnMut(Event),
    ) -> Result<(), Error> {
        let lock = Lock::new(client, &self.stack, user);
        lock.take(report).await?;
        let work = Box::pin(self.apply_locked(client, &lock, report));
        let result = lock.keep_during(work).await;
        lock.release().await;
        result
    }

    async fn apply_locked(
        &self,
        client: &Client,
        lock: &Lock,
        report: &mut impl FnMut(Event),
    ) -> Result<(), Error> {
        let state = self.check(client).await?;
        let Change::Rollback { to } = self.change else {
            let all = BTreeSet::new();
            let restart =
                skep_stack::switch(client, &state, &all, Switch::Restart, lock, OPTIONS, report);
            return Ok(restart.await?);
        };
        let revision = history::earlier(&state, to)?;
        let plan = Plan::rollback(&state, revision, revision.spec().clone(), false)?;
        skep_stack::rights::check(client, &self.stack, &plan, &[]).await?;
        if plan.is_done(&state) {
            return Ok(skep_stack::confirm(client, &state, &plan, OPTIONS, report).await?);
        }
        let forecasts = preflight::forecasts(client, &state, &plan).await;
        preflight::run(
            client,
            &state,
            &plan,
            forecasts,
            None,
            OPTIONS.timeout,
            report,
        )
        .await?;
        points::take(client, &state, &plan, report).await?;
        skep_stack::apply(client, &state, &plan, lock, OPTIONS, report).await?;
        Ok(())
    }

    async fn read(&self, client: &Client) -> Result<State, Error> {
        state::services(client, &self.stack).await?;
        Ok(State::read(client, &self.stack).await?)
    }
}

/// Returns a number that changes with each deploy, and with the spec of each service of the stack.
fn seen(state: &State) -> u32 {
    let mut hasher = DefaultHasher::new();
    for service in state.own_services() {
        (
            &service.id,
            service.spec_version.map(|version| version.index),
        )
            .hash(&mut hasher);
    }
    let last = state.history.last();
    last.map(|last| (last.number, last.outcome))
        .hash(&mut hasher);
    hasher.finish() as u32
}

fn restart(state: &State) -> Preview {
    let specs = state.own_services().map(|service| service.spec());
    let changed = specs.filter(|spec| Switch::Restart.changes(spec));
    let services = changed.map(|spec| ServiceChange {
        service: spec.annotations().name.clone(),
        from: Some(image(spec.task())),
        to: Some(image(spec.task())),
        settings: Vec::new(),
    });
    Preview {
        seen: seen(state),
        services: services.collect(),
        ..Preview::default()
    }
}

fn step(step: &Step) -> Option<ServiceChange> {
    let settings = match &step.action {
        Action::Keep => return None,
        Action::Create => Vec::new(),
        Action::Update(settings) => settings.clone(),
        Action::Recreate => vec!["mode"],
    };
    Some(ServiceChange {
        service: step.name().to_owned(),
        from: step
            .stored
            .as_ref()
            .map(|stored| image(stored.spec().task())),
        to: Some(image(step.spec.task())),
        settings,
    })
}
