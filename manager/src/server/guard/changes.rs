//! Changes of services by the clients of a stack.

use skep_model::{labels::STACK, reason::Conflict, schedule::has_seen_spec, team};
use skep_proto::v1::{
    CreateServiceRequest, CreateServiceResponse, GetConfigRequest, GetSecretRequest,
    GetServiceRequest, ListServicesRequest, ListVolumesRequest, RemoveServiceRequest,
    RemoveServiceResponse, ServiceSpec, UpdateServiceRequest, UpdateServiceResponse,
    list_volumes_request, update_service_request::Rollback,
};
use tonic::{Response, Status};

use super::{Guard, denied, objects::Owned as _};

impl Guard {
    pub(super) async fn create_service(
        &self,
        mut request: CreateServiceRequest,
    ) -> Result<Response<CreateServiceResponse>, Status> {
        let spec = request.spec.get_or_insert_default();
        self.claim(spec.annotations_mut())?;
        self.check_spec(spec).await?;
        let mut control = self.control();
        control.create_service(request).await
    }

    pub(super) async fn update_service(
        &self,
        mut request: UpdateServiceRequest,
    ) -> Result<Response<UpdateServiceResponse>, Status> {
        let spec = request.spec.get_or_insert_default();
        self.claim(spec.annotations_mut())?;
        self.check_spec(spec).await?;
        let id = GetServiceRequest {
            service_id: request.service_id.clone(),
            insert_defaults: false,
        };
        let current = Guard::get_service(self, id).await?.service;
        let current = current.unwrap_or_default();
        // The manager refuses the update if the spec changes after this check.
        if !request
            .service_version
            .is_some_and(|it| has_seen_spec(&current, it))
        {
            return Err(Status::unknown(Conflict::Version.text()));
        }
        // Check the current spec too, because a failed update can roll back to it. An operator may have given that spec
        // more privileges, and the client can control the content of its image.
        let mut specs = vec![current.spec()];
        if request.rollback() == Rollback::Previous {
            specs.extend(&current.previous_spec);
        }
        for spec in specs {
            self.check_spec(spec).await.map_err(|status| {
                denied(format!(
                    "only an operator can update this service, because one of its specs has more rights than this \
                     socket: {}",
                    status.message()
                ))
            })?;
        }
        let mut control = self.control();
        control.update_service(request).await
    }

    pub(super) async fn remove_service(
        &self,
        request: RemoveServiceRequest,
    ) -> Result<RemoveServiceResponse, Status> {
        self.writable_stack()?;
        let id = GetServiceRequest {
            service_id: request.service_id.clone(),
            insert_defaults: false,
        };
        Guard::get_service(self, id).await?;
        let mut control = self.control();
        Ok(control.remove_service(request).await?.into_inner())
    }

    /// Checks that a service can do no harm, and that everything it refers to belongs to the stack.
    pub(super) async fn check_spec(&self, service: &ServiceSpec) -> Result<(), Status> {
        let stack = self.writable_stack()?;
        let references = team::check_service(service, stack).map_err(denied)?;
        for id in references.networks {
            let found = self.own_network(id).await;
            found.map_err(|_| {
                denied(format!("network {id} does not belong to the stack {stack}"))
            })?;
        }
        for id in references.secrets {
            let secret_id = id.to_owned();
            let found = Guard::get_secret(self, GetSecretRequest { secret_id }).await;
            found
                .map_err(|_| denied(format!("secret {id} does not belong to the stack {stack}")))?;
        }
        for id in references.configs {
            let config_id = id.to_owned();
            let found = Guard::get_config(self, GetConfigRequest { config_id }).await;
            found
                .map_err(|_| denied(format!("config {id} does not belong to the stack {stack}")))?;
        }
        for name in references.cluster_volumes {
            let filters = Some(list_volumes_request::Filters {
                names: vec![name.to_owned()],
                ..Default::default()
            });
            let found = Guard::list_volumes(self, ListVolumesRequest { filters }).await?;
            if found.volumes.is_empty() {
                let message = format!("volume {name} does not belong to the stack {stack}");
                return Err(denied(message));
            }
        }
        self.check_volume_names(&references.volumes, stack).await
    }

    /// Refuses volumes of another stack with a longer name: `shop_eu_data` belongs to `shop_eu`, not to `shop`.
    async fn check_volume_names(&self, names: &[&str], stack: &str) -> Result<(), Status> {
        if names.is_empty() {
            return Ok(());
        }
        let mut control = self.control();
        let services = control
            .list_services(ListServicesRequest::default())
            .await?;
        let services = services.into_inner().services;
        let stacks = services
            .iter()
            .filter_map(|service| service.labels().get(STACK));
        for other in stacks.filter(|other| other.len() > stack.len()) {
            if let Some(name) = names.iter().find(|name| team::is_volume_of(name, other)) {
                let message = format!("volume {name} does not belong to the stack {stack}");
                return Err(denied(message));
            }
        }
        Ok(())
    }
}
