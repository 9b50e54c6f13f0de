//! Asks the managers which warnings they would give for the changes of a plan.

use skep_client::Client;
use skep_model::labels::DOMAIN_PASSWORD;
use skep_proto::{
    skep::{
        ForecastServiceRequest, ForecastServiceResponse, forecast_client::ForecastClient,
        forecast_service_request::Change,
    },
    v1::{CreateServiceRequest, UpdateServiceRequest, task_spec::Runtime},
    warnings,
};

use tonic::Response;

use crate::{Action, Plan, State, Step, compare};

/// Returns each warning with the name of its service. Docker's managers have no forecasts, so they give none.
pub async fn warnings(client: &Client, state: &State, plan: &Plan) -> Vec<String> {
    let mut all = Vec::new();
    for step in &plan.steps {
        let texts = of_step(client, state, step)
            .await
            .map(|answer| warnings::read(answer.metadata()));
        all.extend(
            texts
                .iter()
                .flatten()
                .map(|text| format!("{}: {text}", step.name())),
        );
    }
    all
}

/// Returns the forecast for the change of one service, if there is one.
pub(crate) async fn of_step(
    client: &Client,
    state: &State,
    step: &Step,
) -> Option<Response<ForecastServiceResponse>> {
    // The networks, secrets and configs that the deploy creates do not exist yet.
    let mut spec = step.spec.clone();
    spec.annotations_mut().labels.remove(DOMAIN_PASSWORD.name);
    spec.task_mut()
        .networks
        .retain(|it| state.network(&it.target).is_some());
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
        container.secrets.clear();
        container.configs.clear();
    }
    let spec = Some(compare::by_id(state, spec));
    let change = Some(match (&step.action, &step.stored) {
        (Action::Create, _) => Change::Create(CreateServiceRequest { spec }),
        (Action::Update(_), Some(stored)) => Change::Update(UpdateServiceRequest {
            service_id: stored.id.clone(),
            service_version: stored.meta().version,
            spec,
            ..Default::default()
        }),
        _ => return None,
    });
    let mut forecasts = ForecastClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    // An error can have a cause that the deploy removes first, such as the port of a pruned service.
    forecasts
        .forecast_service(ForecastServiceRequest { change })
        .await
        .ok()
}
