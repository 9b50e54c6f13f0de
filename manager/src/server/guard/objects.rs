//! The allowed calls of the control API, without those that change services.

use std::collections::BTreeSet;

use skep_model::{labels::Labels, team};
use skep_model::{machine, node::label};
use skep_proto::v1::{object::Object as Kind, *};
use tonic::Status;

use super::{Guard, denied};

/// An object that can belong to a stack.
pub(super) trait Owned {
    /// The labels that name the stack.
    fn labels(&self) -> &Labels;
}

macro_rules! owned {
    ($($object:ident)*) => {
        $(impl Owned for $object {
            fn labels(&self) -> &Labels {
                &self.spec().annotations().labels
            }
        })*
    };
}

owned!(Service Network Secret Config Volume);

impl Owned for Resource {
    fn labels(&self) -> &Labels {
        &self.annotations().labels
    }
}

impl Owned for Task {
    fn labels(&self) -> &Labels {
        // Managers copy the labels of the service when they create the task.
        &self.service_annotations().labels
    }
}

/// Implements the calls that return one object, or a list.
macro_rules! read {
    ($($get:ident($get_request:ident { $id:ident }) -> $get_response:ident { $one:ident },
       $list:ident($list_request:ident) -> $list_response:ident { $many:ident })*) => {
        impl Guard {
            $(pub(super) async fn $get(
                &self,
                request: $get_request,
            ) -> Result<$get_response, Status> {
                let id = request.$id.clone();
                let found = self.control().$get(request).await?.into_inner();
                match &found.$one {
                    Some(object) if self.sees(object.labels()) => Ok(found),
                    // A hidden object gets the same error as an object that does not exist.
                    _ => Err(Status::not_found(format!("{} {id} not found", stringify!($one)))),
                }
            }

            pub(super) async fn $list(
                &self,
                mut request: $list_request,
            ) -> Result<$list_response, Status> {
                self.narrow(&mut request.filters.get_or_insert_default().labels);
                let mut found = self.control().$list(request).await?.into_inner();
                found.$many.retain(|object| self.sees(object.labels()));
                Ok(found)
            })*
        }
    };
}

read! {
    get_service(GetServiceRequest { service_id }) -> GetServiceResponse { service },
    list_services(ListServicesRequest) -> ListServicesResponse { services }
    get_task(GetTaskRequest { task_id }) -> GetTaskResponse { task },
    list_tasks(ListTasksRequest) -> ListTasksResponse { tasks }
    get_network(GetNetworkRequest { network_id }) -> GetNetworkResponse { network },
    list_networks(ListNetworksRequest) -> ListNetworksResponse { networks }
    get_secret(GetSecretRequest { secret_id }) -> GetSecretResponse { secret },
    list_secrets(ListSecretsRequest) -> ListSecretsResponse { secrets }
    get_config(GetConfigRequest { config_id }) -> GetConfigResponse { config },
    list_configs(ListConfigsRequest) -> ListConfigsResponse { configs }
    get_volume(GetVolumeRequest { volume_id }) -> GetVolumeResponse { volume },
    list_volumes(ListVolumesRequest) -> ListVolumesResponse { volumes }
    get_resource(GetResourceRequest { resource_id }) -> GetResourceResponse { resource },
    list_resources(ListResourcesRequest) -> ListResourcesResponse { resources }
}

/// Implements the calls that change secrets and configs.
macro_rules! change {
    ($($create:ident($create_request:ident) -> $create_response:ident,
       $update:ident($update_request:ident { $id:ident }) -> $update_response:ident,
       $remove:ident($remove_request:ident) -> $remove_response:ident,
       $get:ident($get_request:ident), $check:path)*) => {
        impl Guard {
            $(pub(super) async fn $create(
                &self,
                mut request: $create_request,
            ) -> Result<$create_response, Status> {
                let spec = request.spec.get_or_insert_default();
                self.claim(spec.annotations_mut())?;
                $check(spec).map_err(denied)?;
                Ok(self.control().$create(request).await?.into_inner())
            }

            pub(super) async fn $update(
                &self,
                mut request: $update_request,
            ) -> Result<$update_response, Status> {
                let spec = request.spec.get_or_insert_default();
                self.claim(spec.annotations_mut())?;
                $check(spec).map_err(denied)?;
                let $id = request.$id.clone();
                Guard::$get(self, $get_request { $id }).await?;
                Ok(self.control().$update(request).await?.into_inner())
            }

            pub(super) async fn $remove(
                &self,
                request: $remove_request,
            ) -> Result<$remove_response, Status> {
                self.writable_stack()?;
                let $id = request.$id.clone();
                Guard::$get(self, $get_request { $id }).await?;
                Ok(self.control().$remove(request).await?.into_inner())
            })*
        }
    };
}

change! {
    create_secret(CreateSecretRequest) -> CreateSecretResponse,
    update_secret(UpdateSecretRequest { secret_id }) -> UpdateSecretResponse,
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse,
    get_secret(GetSecretRequest), team::check_secret
    create_config(CreateConfigRequest) -> CreateConfigResponse,
    update_config(UpdateConfigRequest { config_id }) -> UpdateConfigResponse,
    remove_config(RemoveConfigRequest) -> RemoveConfigResponse,
    get_config(GetConfigRequest), team::check_config
}

impl Guard {
    pub(super) async fn create_network(
        &self,
        mut request: CreateNetworkRequest,
    ) -> Result<CreateNetworkResponse, Status> {
        let spec = request.spec.get_or_insert_default();
        self.claim(spec.annotations_mut())?;
        team::check_network(spec).map_err(denied)?;
        let mut control = self.control();
        Ok(control.create_network(request).await?.into_inner())
    }

    pub(super) async fn remove_network(
        &self,
        request: RemoveNetworkRequest,
    ) -> Result<RemoveNetworkResponse, Status> {
        self.writable_stack()?;
        // Forward only the ID. The request may also contain a network name, which the guard does not check.
        let request = RemoveNetworkRequest {
            network_id: request.network_id,
            ..Default::default()
        };
        self.own_network(&request.network_id).await?;
        let mut control = self.control();
        Ok(control.remove_network(request).await?.into_inner())
    }

    /// Returns an error unless the client sees the network with this full ID.
    pub(super) async fn own_network(&self, id: &str) -> Result<(), Status> {
        let request = GetNetworkRequest {
            network_id: id.to_owned(),
            ..Default::default()
        };
        Guard::get_network(self, request).await.map(drop)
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

    pub(super) async fn get_node(
        &self,
        request: GetNodeRequest,
    ) -> Result<GetNodeResponse, Status> {
        let found = self.control().get_node(request).await?;
        let mut found = found.into_inner();
        found.node = found.node.map(|node| self.outline(node));
        Ok(found)
    }

    pub(super) async fn list_nodes(
        &self,
        request: ListNodesRequest,
    ) -> Result<ListNodesResponse, Status> {
        let filters = request.filters.as_ref();
        let has_labels = |filters: &list_nodes_request::Filters| {
            !(filters.labels.keys().all(|it| it == machine::ENGINE)
                && filters.node_labels.is_empty())
        };
        if self.access.stack.is_some() && filters.is_some_and(has_labels) {
            return Err(denied("this socket does not show the labels of nodes"));
        }
        let found = self.control().list_nodes(request).await?;
        let nodes = found.into_inner().nodes.into_iter();
        Ok(ListNodesResponse {
            nodes: nodes.map(|node| self.outline(node)).collect(),
        })
    }

    /// Returns what the client sees of a node. Clients need names and states of nodes to show where tasks run.
    fn outline(&self, node: Node) -> Node {
        if self.access.stack.is_none() {
            return node;
        }
        let (spec, description) = (node.spec(), node.description.clone().unwrap_or_default());
        // With these two labels, a client shows a machine as one node.
        let only = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        Node {
            spec: Some(NodeSpec {
                annotations: machine::swarmd_id(&node).map(|id| Annotations {
                    labels: only(machine::SWARMD, id),
                    ..Default::default()
                }),
                desired_role: spec.desired_role,
                membership: spec.membership,
                availability: spec.availability,
            }),
            description: Some(NodeDescription {
                hostname: description.hostname,
                platform: description.platform,
                engine: label(&node, machine::ENGINE).map(|id| EngineDescription {
                    labels: only(machine::ENGINE, id),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            status: node.status.as_ref().map(|status| NodeStatus {
                state: status.state,
                ..Default::default()
            }),
            role: node.role,
            meta: node.meta,
            id: node.id,
            ..Default::default()
        }
    }

    pub(super) async fn list_clusters(
        &self,
        request: ListClustersRequest,
    ) -> Result<ListClustersResponse, Status> {
        let found = self.control().list_clusters(request).await?;
        let mut found = found.into_inner();
        for cluster in &mut found.clusters {
            cluster.root_ca_mut().join_tokens = None;
            cluster.spec_mut().ca_config_mut().external_cas.clear();
        }
        Ok(found)
    }

    /// Whether the client sees the changes of this object.
    pub(super) fn sees_object(&self, object: &Object) -> bool {
        match &object.object {
            Some(Kind::Service(object)) => self.sees(object.labels()),
            Some(Kind::Task(object)) => self.sees(object.labels()),
            Some(Kind::Network(object)) => self.sees(object.labels()),
            Some(Kind::Secret(object)) => self.sees(object.labels()),
            Some(Kind::Config(object)) => self.sees(object.labels()),
            Some(Kind::Volume(object)) => self.sees(object.labels()),
            Some(Kind::Resource(object)) => self.sees(object.labels()),
            Some(Kind::Node(_)) => self.access.stack.is_none(),
            Some(Kind::Cluster(_) | Kind::Extension(_)) | None => false,
        }
    }
}
