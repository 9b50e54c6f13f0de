//! The calls that read objects, and those that change networks, secrets and configs.

use std::collections::BTreeSet;

use skep_model::{
    labels::{Labels, STACK},
    rights::Level,
    team,
};
use skep_proto::v1::*;
use tonic::Status;

use super::{Guard, denied, owners, sight::Owned};

/// Returns the same error for a hidden object as for one that does not exist.
pub(super) fn not_found(kind: &str, id: &str) -> Status {
    Status::not_found(format!("{kind} {id} not found"))
}

/// Implements the calls that return one object, or a list.
macro_rules! read {
    ($($get:ident($get_request:ident { $id:ident }) -> $get_response:ident { $one:ident },
       $list:ident($list_request:ident) -> $list_response:ident { $many:ident } $(with $narrow:ident)?;)*) => {
        impl Guard {
            $(pub(super) async fn $get(
                &self,
                request: $get_request,
            ) -> Result<$get_response, Status> {
                let missing = not_found(stringify!($one), &request.$id);
                let mut found = self.control().$get(request).await?.into_inner();
                let is_seen = found.$one.as_mut().is_some_and(|object| object.show(&self.sight()));
                is_seen.then_some(found).ok_or(missing)
            }

            #[allow(unused_mut)] // Only some requests are narrowed.
            pub(super) async fn $list(
                &self,
                mut request: $list_request,
            ) -> Result<$list_response, Status> {
                $(self.$narrow(&mut request.filters.get_or_insert_default().labels);)?
                let mut found = self.control().$list(request).await?.into_inner();
                let sight = self.sight();
                found.$many.retain_mut(|object| object.show(&sight));
                Ok(found)
            })*
        }
    };
}

read! {
    get_service(GetServiceRequest { service_id }) -> GetServiceResponse { service },
    list_services(ListServicesRequest) -> ListServicesResponse { services } with narrow;
    get_task(GetTaskRequest { task_id }) -> GetTaskResponse { task },
    list_tasks(ListTasksRequest) -> ListTasksResponse { tasks } with narrow;
    get_network(GetNetworkRequest { network_id }) -> GetNetworkResponse { network },
    list_networks(ListNetworksRequest) -> ListNetworksResponse { networks };
    get_secret(GetSecretRequest { secret_id }) -> GetSecretResponse { secret },
    list_secrets(ListSecretsRequest) -> ListSecretsResponse { secrets };
    get_config(GetConfigRequest { config_id }) -> GetConfigResponse { config },
    list_configs(ListConfigsRequest) -> ListConfigsResponse { configs };
    get_volume(GetVolumeRequest { volume_id }) -> GetVolumeResponse { volume },
    list_volumes(ListVolumesRequest) -> ListVolumesResponse { volumes };
    get_resource(GetResourceRequest { resource_id }) -> GetResourceResponse { resource },
    list_resources(ListResourcesRequest) -> ListResourcesResponse { resources };
}

/// Implements the calls that change secrets and configs.
macro_rules! change {
    ($($create:ident($create_request:ident) -> $create_response:ident,
       $update:ident($update_request:ident { $id:ident }) -> $update_response:ident,
       $remove:ident($remove_request:ident) -> $remove_response:ident,
       $get:ident($get_request:ident).$one:ident, $check:path)*) => {
        impl Guard {
            $(pub(super) async fn $create(
                &self,
                mut request: $create_request,
            ) -> Result<$create_response, Status> {
                let spec = request.spec.get_or_insert_default();
                self.claim_new(spec.annotations_mut())?;
                $check(spec).map_err(denied)?;
                Ok(self.control().$create(request).await?.into_inner())
            }

            pub(super) async fn $update(
                &self,
                mut request: $update_request,
            ) -> Result<$update_response, Status> {
                self.require_any(Level::Deployer)?;
                let $id = request.$id.clone();
                let stored = Guard::$get(self, $get_request { $id }).await?.$one.unwrap_or_default();
                let spec = request.spec.get_or_insert_default();
                self.keep_stack(stored.labels(), spec.annotations_mut())?;
                $check(spec).map_err(denied)?;
                Ok(self.control().$update(request).await?.into_inner())
            }

            pub(super) async fn $remove(
                &self,
                request: $remove_request,
            ) -> Result<$remove_response, Status> {
                self.require_any(Level::Deployer)?;
                let $id = request.$id.clone();
                let stored = Guard::$get(self, $get_request { $id }).await?.$one.unwrap_or_default();
                self.require_for(Level::Deployer, stored.labels())?;
                Ok(self.control().$remove(request).await?.into_inner())
            })*
        }
    };
}

change! {
    create_secret(CreateSecretRequest) -> CreateSecretResponse,
    update_secret(UpdateSecretRequest { secret_id }) -> UpdateSecretResponse,
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse,
    get_secret(GetSecretRequest).secret, team::check_secret
    create_config(CreateConfigRequest) -> CreateConfigResponse,
    update_config(UpdateConfigRequest { config_id }) -> UpdateConfigResponse,
    remove_config(RemoveConfigRequest) -> RemoveConfigResponse,
    get_config(GetConfigRequest).config, team::check_config
}

impl Guard {
    /// Adds the caller's only stack to the filter of a list, so that the manager does not send the objects of others.
    fn narrow(&self, labels: &mut Labels) {
        let Some(stack) = self.rights().only_stack(Level::Viewer) else {
            return;
        };
        // If the client asks for another stack, it finds nothing, because all answers are filtered.
        let wanted = labels.entry(STACK.to_owned()).or_default();
        if wanted.is_empty() {
            stack.clone_into(wanted);
        }
    }

    /// As [`Self::claim`], for an object that takes a name.
    pub(super) fn claim_new(&self, annotations: &mut Annotations) -> Result<String, Status> {
        let stack = self.claim(annotations)?;
        if self.rights().user().is_some() {
            let snapshot = self.shared.store.snapshot();
            let services = snapshot.all::<Service>().map(|service| &**service);
            owners::check_name(services, &stack, &annotations.name).map_err(denied)?;
        }
        Ok(stack)
    }

    /// Returns the stack of a stored object, and keeps its new spec in that one.
    pub(super) fn keep_stack(
        &self,
        stored: &Labels,
        new: &mut Annotations,
    ) -> Result<String, Status> {
        let stack = self.require_for(Level::Deployer, stored)?;
        let label = new.labels.entry(STACK.to_owned()).or_default();
        if !["", stack].contains(&&**label) {
            return Err(denied(format!(
                "this object belongs to the stack {stack}, so the label {STACK} cannot be {label:?}"
            )));
        }
        stack.clone_into(label);
        Ok(stack.to_owned())
    }

    pub(super) async fn create_network(
        &self,
        mut request: CreateNetworkRequest,
    ) -> Result<CreateNetworkResponse, Status> {
        let spec = request.spec.get_or_insert_default();
        self.claim_new(spec.annotations_mut())?;
        team::check_network(spec).map_err(denied)?;
        let mut control = self.control();
        Ok(control.create_network(request).await?.into_inner())
    }

    pub(super) async fn remove_network(
        &self,
        request: RemoveNetworkRequest,
    ) -> Result<RemoveNetworkResponse, Status> {
        self.require_any(Level::Admin)?;
        // Forward only the ID. The request may also contain a network name, which the guard does not check.
        let (network_id, name) = (request.network_id, String::new());
        let id = GetNetworkRequest {
            network_id: network_id.clone(),
            ..Default::default()
        };
        let stored = self.get_network(id).await?.network.unwrap_or_default();
        self.require_for(Level::Admin, stored.labels())?;
        Ok(self
            .control()
            .remove_network(RemoveNetworkRequest { name, network_id })
            .await?
            .into_inner())
    }

    pub(super) async fn list_service_statuses(
        &self,
        request: ListServiceStatusesRequest,
    ) -> Result<ListServiceStatusesResponse, Status> {
        let visible = Guard::list_services(self, ListServicesRequest::default()).await?;
        let visible: BTreeSet<_> = visible.services.into_iter().map(|it| it.id).collect();
        let mut control = self.control();
        let mut found = control.list_service_statuses(request).await?.into_inner();
        found
            .statuses
            .retain(|status| visible.contains(&status.service_id));
        Ok(found)
    }

    /// Returns a service that the caller sees.
    pub(super) async fn service(&self, service_id: String) -> Result<Service, Status> {
        let insert_defaults = false;
        let found = self
            .get_service(GetServiceRequest {
                service_id,
                insert_defaults,
            })
            .await?;
        Ok(found.service.unwrap_or_default())
    }
}
