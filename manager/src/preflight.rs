//! The service `Preflight`.

use prost::Message as _;
use skep_model::{cluster_image, features::PREFLIGHT, image_copy, node, preflight, validate};
use skep_orchestrator::{image_copies, images};
use skep_proto::{
    id,
    skep::node_call::Call,
    v1::{ServiceSpec, Task, task_spec::Runtime},
};
use skep_proto_internal::preflight::{
    CheckServiceRequest, CheckServiceResponse, CheckTaskCall, preflight_server::Preflight,
};
use skep_store::Snapshot;
use tonic::{Request, Response, Status, async_trait};

use crate::node_commands::CommandBroker;

#[async_trait]
impl Preflight for CommandBroker {
    async fn check_service(
        &self,
        request: Request<CheckServiceRequest>,
    ) -> Result<Response<CheckServiceResponse>, Status> {
        let (term, request) = (self.term()?, request.into_inner());
        let (node, mut spec) = (
            term.node(&request.node_id)?,
            request.spec.unwrap_or_default(),
        );
        if !PREFLIGHT.is_on(&node) {
            return Err(Status::unimplemented(format!(
                "{} cannot check a service",
                node::name(&node)
            )));
        }
        preflight::drop_references(&mut spec);
        validate::service(&spec).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut ports = spec.endpoint.take().unwrap_or_default().ports;
        ports.retain(|port| request.ports.contains(&port.published_port));
        let copy = image_copy::use_of(spec.annotations(), spec.task()).and_then(|used| {
            image_copies::find(
                &term.store.snapshot(),
                &used,
                cluster_image::architecture(&node),
            )
        });
        let image_id = cluster_image::of_task(spec.task()).or(copy.as_ref().map(cluster_image::id));
        let _permit = image_id
            .filter(|_| !request.only_ports)
            .map(|id| crate::images::permit_fetch(&term, &node.id, id));
        let task = (!request.only_ports).then(|| task_on(&term.store.snapshot(), spec, &node.id));
        let call = Call::CheckTask(CheckTaskCall { task, ports }.encode_to_vec().into());
        Ok(Response::new(term.ask(&node.id, call).await?))
    }
}

fn task_on(snapshot: &Snapshot, mut spec: ServiceSpec, node_id: &str) -> Task {
    if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime
        && let Some(reference) = images::for_node(snapshot, &container.image, node_id)
    {
        container.image = reference;
    }
    Task {
        id: id::random(),
        slot: 1,
        node_id: node_id.to_owned(),
        log_driver: spec.task().log_driver.clone(),
        service_annotations: spec.annotations,
        spec: spec.task.map(Into::into),
        ..Default::default()
    }
}
