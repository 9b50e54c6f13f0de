//! The guard as a server of the control API.

use futures_util::{StreamExt as _, stream::BoxStream};
use skep_proto::{
    skep::{GetRaftStatusRequest, GetRaftStatusResponse, raft_status_server::RaftStatus},
    v1::{control_server::Control, logs_server::Logs, watch_server::Watch, *},
};
use tonic::{Request, Response, Status};

use super::{FORBIDDEN, Guard, denied};

/// Implements all calls of the control API. An allowed call has a method of the same name on [`Guard`].
macro_rules! control {
    (
        allowed { $($allowed:ident($allowed_request:ident) -> $allowed_response:ident,)* }
        refused { $($refused:ident($refused_request:ident) -> $refused_response:ident,)* }
    ) => {
        #[tonic::async_trait]
        impl Control for Guard {
            $(async fn $allowed(
                &self,
                request: Request<$allowed_request>,
            ) -> Result<Response<$allowed_response>, Status> {
                Guard::$allowed(self, request.into_inner()).await.map(Response::from)
            })*
            $(async fn $refused(
                &self,
                _: Request<$refused_request>,
            ) -> Result<Response<$refused_response>, Status> {
                Err(denied(FORBIDDEN))
            })*
        }
    };
}

control! {
    allowed {
    get_node(GetNodeRequest) -> GetNodeResponse,
    list_nodes(ListNodesRequest) -> ListNodesResponse,
    get_task(GetTaskRequest) -> GetTaskResponse,
    list_tasks(ListTasksRequest) -> ListTasksResponse,
    get_service(GetServiceRequest) -> GetServiceResponse,
    list_services(ListServicesRequest) -> ListServicesResponse,
    list_service_statuses(ListServiceStatusesRequest) -> ListServiceStatusesResponse,
    create_service(CreateServiceRequest) -> CreateServiceResponse,
    update_service(UpdateServiceRequest) -> UpdateServiceResponse,
    remove_service(RemoveServiceRequest) -> RemoveServiceResponse,
    get_network(GetNetworkRequest) -> GetNetworkResponse,
    list_networks(ListNetworksRequest) -> ListNetworksResponse,
    create_network(CreateNetworkRequest) -> CreateNetworkResponse,
    remove_network(RemoveNetworkRequest) -> RemoveNetworkResponse,
    get_secret(GetSecretRequest) -> GetSecretResponse,
    list_secrets(ListSecretsRequest) -> ListSecretsResponse,
    create_secret(CreateSecretRequest) -> CreateSecretResponse,
    update_secret(UpdateSecretRequest) -> UpdateSecretResponse,
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse,
    get_config(GetConfigRequest) -> GetConfigResponse,
    list_configs(ListConfigsRequest) -> ListConfigsResponse,
    create_config(CreateConfigRequest) -> CreateConfigResponse,
    update_config(UpdateConfigRequest) -> UpdateConfigResponse,
    remove_config(RemoveConfigRequest) -> RemoveConfigResponse,
    get_volume(GetVolumeRequest) -> GetVolumeResponse,
    list_volumes(ListVolumesRequest) -> ListVolumesResponse,
    list_clusters(ListClustersRequest) -> ListClustersResponse,
    }
    refused {
    update_node(UpdateNodeRequest) -> UpdateNodeResponse,
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse,
    remove_task(RemoveTaskRequest) -> RemoveTaskResponse,
    get_cluster(GetClusterRequest) -> GetClusterResponse,
    update_cluster(UpdateClusterRequest) -> UpdateClusterResponse,
    get_extension(GetExtensionRequest) -> GetExtensionResponse,
    create_extension(CreateExtensionRequest) -> CreateExtensionResponse,
    remove_extension(RemoveExtensionRequest) -> RemoveExtensionResponse,
    get_resource(GetResourceRequest) -> GetResourceResponse,
    update_resource(UpdateResourceRequest) -> UpdateResourceResponse,
    list_resources(ListResourcesRequest) -> ListResourcesResponse,
    create_resource(CreateResourceRequest) -> CreateResourceResponse,
    remove_resource(RemoveResourceRequest) -> RemoveResourceResponse,
    create_volume(CreateVolumeRequest) -> CreateVolumeResponse,
    update_volume(UpdateVolumeRequest) -> UpdateVolumeResponse,
    remove_volume(RemoveVolumeRequest) -> RemoveVolumeResponse,
    }
}

#[tonic::async_trait]
impl Logs for Guard {
    type SubscribeLogsStream = BoxStream<'static, Result<SubscribeLogsMessage, Status>>;

    async fn subscribe_logs(
        &self,
        request: Request<SubscribeLogsRequest>,
    ) -> Result<Response<Self::SubscribeLogsStream>, Status> {
        let request = request.into_inner();
        let selector = request.selector.clone().unwrap_or_default();
        let LogSelector {
            service_ids,
            node_ids,
            task_ids,
        } = selector;
        if !node_ids.is_empty() && self.access.stack.is_some() {
            return Err(denied("this socket does not have the logs of whole nodes"));
        }
        // Both calls fail if the client does not see the object.
        for service_id in service_ids {
            let insert_defaults = false;
            let request = GetServiceRequest {
                service_id,
                insert_defaults,
            };
            Guard::get_service(self, request).await?;
        }
        for task_id in task_ids {
            Guard::get_task(self, GetTaskRequest { task_id }).await?;
        }
        let messages = self.manager.logs().subscribe_logs(request).await?;
        Ok(messages.map(|messages| messages.boxed()))
    }
}

#[tonic::async_trait]
impl Watch for Guard {
    type WatchStream = BoxStream<'static, Result<WatchMessage, Status>>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let client = watch_client::WatchClient::new(self.manager.channel());
        let mut client = client.max_decoding_message_size(usize::MAX);
        // Forward the whole request, because its gRPC metadata contains a watch option.
        let messages = client.watch(request).await?;
        let guard = self.clone();
        // Keep a message even if all its events are filtered out. The client needs its version to resume the watch.
        let visible = move |message: Result<WatchMessage, Status>| {
            let mut message = message?;
            message.events.retain(|event| {
                let objects = [&event.object, &event.old_object];
                objects
                    .into_iter()
                    .flatten()
                    .all(|it| guard.sees_object(it))
            });
            Ok(message)
        };
        Ok(messages.map(|messages| messages.map(visible).boxed()))
    }
}

#[tonic::async_trait]
impl RaftStatus for Guard {
    /// Returns only the first version from which a watch can start.
    async fn get_raft_status(
        &self,
        _: Request<GetRaftStatusRequest>,
    ) -> Result<Response<GetRaftStatusResponse>, Status> {
        let status = self.manager.raft_status().await;
        let status = status.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(GetRaftStatusResponse {
            first_index: status.unwrap_or_default().first_index,
            ..Default::default()
        }))
    }
}
