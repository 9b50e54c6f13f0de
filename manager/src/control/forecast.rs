//! Shows what a change of a service or a node would do.

use skep_model::validate;
use skep_orchestrator::forecast::{self, Action};
use skep_proto::{
    skep::{
        ForecastNodeRequest, ForecastNodeResponse, ForecastServiceRequest, ForecastServiceResponse,
        ServiceTaskForecast, TaskForecast, forecast_server::Forecast,
        forecast_service_request::Change, task_forecast,
    },
    warnings,
};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use super::{ApiError, Control, node, service};
use crate::time;

#[tonic::async_trait]
impl Forecast for Control {
    async fn forecast_service(
        &self,
        request: Request<ForecastServiceRequest>,
    ) -> Result<Response<ForecastServiceResponse>, Status> {
        let request = request.into_inner();
        validate::values("ForecastServiceRequest", &request).map_err(ApiError::from)?;
        let change = request.change.ok_or_else(ApiError::missing)?;
        let snapshot = self.store.snapshot();
        // A large service takes some time.
        let forecast = spawn_blocking(move || match change {
            Change::Create(request) => forecast::forecast(&snapshot, time::now(), |tx| {
                service::create_in(tx, service::accept(request.spec)?)
            }),
            Change::Update(request) => {
                let update = service::accept_update(request)?;
                forecast::forecast(&snapshot, time::now(), |tx| service::update_in(tx, update))
            }
        });
        let forecast = forecast
            .await
            .map_err(|error| Status::internal(format!("the simulation failed: {error}")))??;
        let mut response = Response::new(ForecastServiceResponse {
            tasks: forecast.tasks.into_iter().map(to_wire).collect(),
            duration: forecast.duration.try_into().ok(),
            complete: forecast.is_complete,
        });
        warnings::attach(response.metadata_mut(), &forecast.warnings);
        Ok(response)
    }

    async fn forecast_node(
        &self,
        request: Request<ForecastNodeRequest>,
    ) -> Result<Response<ForecastNodeResponse>, Status> {
        let request = request.into_inner();
        validate::values("ForecastNodeRequest", &request).map_err(ApiError::from)?;
        let update = request.update.ok_or_else(ApiError::missing)?;
        let snapshot = self.store.snapshot();
        let raft = (self.raft)();
        let forecast = spawn_blocking(move || {
            let change = |tx: &mut _| node::update_in(tx, update, &raft);
            forecast::forecast_node(&snapshot, time::now(), change)
        });
        let forecast = forecast
            .await
            .map_err(|error| Status::internal(format!("the simulation failed: {error}")))??;
        let tasks = forecast.tasks.into_iter();
        let tasks = tasks.map(|(service_id, task)| ServiceTaskForecast {
            service_id,
            task: Some(to_wire(task)),
        });
        Ok(Response::new(ForecastNodeResponse {
            tasks: tasks.collect(),
            duration: forecast.duration.try_into().ok(),
            complete: forecast.is_complete,
        }))
    }
}

fn to_wire(task: forecast::TaskForecast) -> TaskForecast {
    let action = match task.action {
        Action::Keep => task_forecast::Action::Keep,
        Action::Create => task_forecast::Action::Create,
        Action::Replace => task_forecast::Action::Replace,
        Action::Move => task_forecast::Action::Move,
        Action::Remove => task_forecast::Action::Remove,
    };
    TaskForecast {
        slot: task.slot,
        action: action.into(),
        node_before: task.node_before.unwrap_or_default(),
        node_after: task.node_after.unwrap_or_default(),
        reason: task.reason,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        CreateServiceRequest, Node, NodeSpec, Service, UpdateNodeRequest, node_spec::Availability,
        node_status,
    };
    use tonic::Code;

    use super::*;
    use crate::control::testing::*;

    async fn forecast(swarm: &Swarm, change: Change) -> Result<ForecastServiceResponse, Status> {
        let request = ForecastServiceRequest {
            change: Some(change),
        };
        let answer = swarm.control.forecast_service(Request::new(request)).await;
        answer.map(Response::into_inner)
    }

    #[tokio::test]
    async fn a_forecast_names_the_nodes_and_writes_nothing() {
        let swarm = Swarm::new();
        let mut node = Node {
            id: "n1".to_owned(),
            ..Default::default()
        };
        node.status_mut().set_state(node_status::State::Ready);
        swarm.put(node).await;
        let create = |spec| Change::Create(CreateServiceRequest { spec: Some(spec) });
        let planned = forecast(&swarm, create(service_spec("web"))).await.unwrap();
        assert!(planned.complete);
        let nodes: Vec<_> = planned
            .tasks
            .iter()
            .map(|task| task.node_after.as_str())
            .collect();
        assert_eq!(nodes, ["n1", "n1"]);
        assert_eq!(swarm.store.snapshot().count::<Service>(), 0);

        let refused = forecast(&swarm, create(service_spec("")))
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
    }

    #[tokio::test]
    async fn a_node_is_not_drained_by_a_forecast() {
        let swarm = Swarm::new();
        let node = Node {
            id: "n1".to_owned(),
            ..Default::default()
        };
        let node = swarm.put(node).await;
        let mut spec = NodeSpec::default();
        spec.set_availability(Availability::Drain);
        let update = UpdateNodeRequest {
            node_id: "n1".to_owned(),
            node_version: node.meta().version,
            spec: Some(spec),
        };
        let request = ForecastNodeRequest {
            update: Some(update),
        };
        let planned = reply(swarm.control.forecast_node(ask(request)).await);
        assert!(planned.complete && planned.tasks.is_empty(), "{planned:?}");
        let stored = swarm.stored::<Node>("n1").unwrap();
        assert_eq!(stored.spec().availability(), Availability::Active);

        let empty = ForecastNodeRequest::default();
        let (code, _) = refusal(swarm.control.forecast_node(ask(empty)).await);
        assert_eq!(code, Code::InvalidArgument);
    }
}
