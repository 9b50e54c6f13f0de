//! Has the nodes pull the images of a plan and check its settings, before any service changes.
//!
//! `checks` decides what to ask and what the answers mean, and does no I/O.

mod checks;

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use skep_client::Client;
use skep_model::features::PREFLIGHT;
use skep_proto_internal::{adoption::ComposeProject, preflight::preflight_client::PreflightClient};
use tokio::time::timeout;
use tonic::Code;

pub use self::checks::Forecasts;
pub(crate) use self::checks::{Answer, Check, Survey, possible_nodes};
use crate::{
    Error, Event, Plan, State, forecast,
    retry::{RECONNECT_TIMEOUT, outlast_for},
    state::has_old_manager,
};

/// The number of checks that are open at a time.
const PARALLEL: usize = 8;

/// Asks the managers where the tasks of the plan's existing services would run.
pub async fn forecasts(client: &Client, state: &State, plan: &Plan) -> Forecasts {
    let stored = plan.steps.iter().filter(|step| step.stored.is_some());
    let asked = Vec::from_iter(stored.map(|step| async move {
        let answer = forecast::of_step(client, state, step).await?;
        Some((step.name().to_owned(), answer.into_inner().tasks))
    }));
    let answers: Vec<_> = stream::iter(asked).buffered(PARALLEL).collect().await;
    Forecasts::from_iter(answers.into_iter().flatten())
}

/// Checks a plan. `adopted` is the project that stops for it. A node may take `limit` to pull an image.
///
/// # Errors
/// [`Error::Rollout`] with each reason why a service would not start.
pub async fn run(
    client: &Client,
    state: &State,
    plan: &Plan,
    forecasts: Forecasts,
    adopted: Option<&ComposeProject>,
    limit: Duration,
    report: &mut impl FnMut(Event),
) -> Result<(), Error> {
    let survey = Survey {
        state,
        plan,
        adopted,
        forecasts,
    };
    let checks = survey.checks();
    for step in plan
        .steps
        .iter()
        .filter(|step| checks.iter().any(|check| check.service() == step.name()))
    {
        report(Event::Progress {
            service: step.name().to_owned(),
            text: "checking on the nodes".to_owned(),
        });
    }
    let asked = Vec::from_iter(checks.iter().map(|check| ask(client, state, check, limit)));
    let answers: Vec<Result<Answer, Error>> =
        stream::iter(asked).buffered(PARALLEL).collect().await;
    let verdict = survey.judge(
        &checks,
        &answers.into_iter().collect::<Result<Vec<_>, _>>()?,
    );
    verdict
        .warnings
        .into_iter()
        .map(Event::Warning)
        .for_each(report);
    match verdict.obstacles.is_empty() {
        true => Ok(()),
        false => Err(Error::Rollout(format!(
            "{}\nNo service was changed. Correct the cause, or add --no-preflight.",
            verdict.obstacles.join("\nError: ")
        ))),
    }
}

async fn ask(
    client: &Client,
    state: &State,
    check: &Check,
    limit: Duration,
) -> Result<Answer, Error> {
    let call = |_| async move {
        PreflightClient::new(client.channel())
            .check_service(check.request.clone())
            .await
    };
    match timeout(limit, outlast_for(RECONNECT_TIMEOUT, call)).await {
        Ok(Ok(response)) => Ok(Answer::Checked(response.into_inner())),
        Err(_) => Ok(Answer::obstacle(format!(
            "it has not got the image in {}; --timeout sets this limit",
            humantime::format_duration(limit)
        ))),
        Ok(Err(Error::Client(skep_client::Error::Refused(status)))) => match status.code() {
            Code::Unimplemented => Ok(Answer::Unsupported),
            // An older manager refuses a user each call that it does not know.
            Code::PermissionDenied if has_old_manager(&state.nodes, PREFLIGHT) => {
                Ok(Answer::Unsupported)
            }
            Code::InvalidArgument | Code::PermissionDenied => {
                Ok(Answer::obstacle(status.message().to_owned()))
            }
            _ => Ok(Answer::Silent(status.message().to_owned())),
        },
        Ok(Err(error)) => Err(error),
    }
}
