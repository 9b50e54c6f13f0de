//! The service `ResourceAllocator`. Docker engines call it for `docker run --network` with a network of the cluster.
//!
//! An attachment is a task without a service. The allocator gives it an address, and the node receives it with its
//! other tasks. So the call returns before the address is known.

use prost::Message as _;
use skep_orchestrator::networks::is_ingress;
use skep_proto::{
    id,
    v1::{
        AttachNetworkRequest, AttachNetworkResponse, DetachNetworkRequest, DetachNetworkResponse,
        Network, NetworkAttachmentConfig, NetworkAttachmentSpec, TaskSpec, TaskState, TaskStatus,
        resource_allocator_server, task_spec::Runtime,
    },
};
use skep_store::{By, Store, Task, Tx};
use tonic::{Request, Response, Status, async_trait};

use crate::{
    control::{ApiError, find_network},
    dispatcher::caller,
};

/// The maximum size of a request in bytes. A real one has less than a hundred.
const MAX_REQUEST_BYTES: usize = 4 * 1024;

/// The maximum number of attachments of a node to one network. On the node each network is a bridge,
/// and a bridge of the Linux kernel has at most 1024 ports.
const MAX_ATTACHMENTS: usize = 1024;

/// The server of `ResourceAllocator`.
#[derive(Clone, Debug)]
pub(crate) struct ResourceAllocator {
    store: Store,
}

impl ResourceAllocator {
    pub(crate) fn new(store: Store) -> Self {
        Self { store }
    }
}

#[async_trait]
impl resource_allocator_server::ResourceAllocator for ResourceAllocator {
    async fn attach_network(
        &self,
        request: Request<AttachNetworkRequest>,
    ) -> Result<Response<AttachNetworkResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        let request = request.into_inner();
        if request.encoded_len() > MAX_REQUEST_BYTES {
            return Err(Status::invalid_argument(format!(
                "the request for an attachment has more than {MAX_REQUEST_BYTES} bytes"
            )));
        }
        let attached = self.store.update(|tx| attach(tx, node_id, request));
        Ok(Response::new(AttachNetworkResponse {
            attachment_id: attached.await?,
        }))
    }

    async fn detach_network(
        &self,
        request: Request<DetachNetworkRequest>,
    ) -> Result<Response<DetachNetworkResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        let id = request.into_inner().attachment_id;
        self.store.update(|tx| detach(tx, &node_id, &id)).await?;
        Ok(Response::new(DetachNetworkResponse {}))
    }
}

/// Creates the task of an attachment. Returns its ID.
fn attach(tx: &mut Tx, node_id: String, request: AttachNetworkRequest) -> Result<String, ApiError> {
    let config = request.config.ok_or_else(ApiError::missing)?;
    let target = &config.target;
    let network = find_network(tx, target)
        .ok_or_else(|| ApiError::NotFound(format!("network {target} not found")))?;
    if !network.spec().attachable || is_ingress(network) {
        return Err(ApiError::PermissionDenied(format!(
            "network {target} not manually attachable"
        )));
    }
    let present = tx
        .find::<Task>(By::node(&node_id))
        .filter(|task| is_attachment(task) && uses(task, network))
        .count();
    if present >= MAX_ATTACHMENTS {
        return Err(ApiError::FailedPrecondition(format!(
            "node {node_id} has {present} containers on network {target}, and no more are possible; remove some of them"
        )));
    }
    let task = Task {
        id: id::random(),
        node_id,
        spec: Some(
            TaskSpec {
                runtime: Some(Runtime::Attachment(NetworkAttachmentSpec {
                    container_id: request.container_id,
                })),
                networks: vec![NetworkAttachmentConfig {
                    target: network.id.clone(),
                    addresses: config.addresses,
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
        ),
        status: Some(TaskStatus {
            timestamp: Some(tx.now()),
            state: TaskState::New.into(),
            message: "created".to_owned(),
            ..Default::default()
        }),
        desired_state: TaskState::Running.into(),
        ..Default::default()
    };
    Ok(tx.create(task)?.id.clone())
}

/// Removes the task of an attachment.
fn detach(tx: &mut Tx, node_id: &str, id: &str) -> Result<(), ApiError> {
    let task = tx
        .get::<Task>(id)
        .filter(|task| is_attachment(task))
        .ok_or_else(|| ApiError::NotFound(format!("attachment {id} not found")))?;
    if task.node_id != node_id {
        return Err(ApiError::PermissionDenied(format!(
            "attachment {id} doesn't belong to this node"
        )));
    }
    tx.remove::<Task>(id)?;
    Ok(())
}

fn uses(task: &Task, network: &Network) -> bool {
    let mut networks = task.spec().networks.iter();
    networks.any(|attachment| attachment.target == network.id)
}

fn is_attachment(task: &Task) -> bool {
    matches!(task.spec().runtime, Some(Runtime::Attachment(_)))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::resource_allocator_server::ResourceAllocator as _;
    use skep_security::{Caller, Identity, Role};
    use tonic::Code;

    use super::*;
    use crate::control::testing::{NOW, Swarm, named, refusal, reply};

    fn from<T>(node_id: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Caller {
            remote_addr: "10.0.0.1:1".to_owned(),
            forwarded_by: None,
            identity: Some(Identity {
                node_id: node_id.to_owned(),
                role: Role::Worker,
                cluster_id: "c1".to_owned(),
            }),
        });
        request
    }

    fn asking(target: &str) -> AttachNetworkRequest {
        AttachNetworkRequest {
            config: Some(NetworkAttachmentConfig {
                target: target.to_owned(),
                addresses: vec!["10.0.1.9".to_owned()],
                ..Default::default()
            }),
            container_id: "container".to_owned(),
        }
    }

    async fn networks(swarm: &Swarm) {
        for (id, attachable, ingress) in [
            ("open", true, false),
            ("closed", false, false),
            ("mesh", true, true),
        ] {
            let mut network = Network {
                id: id.to_owned(),
                ..Default::default()
            };
            let spec = network.spec_mut();
            spec.annotations = named(&format!("name-of-{id}"));
            (spec.attachable, spec.ingress) = (attachable, ingress);
            swarm.put(network).await;
        }
    }

    #[tokio::test]
    async fn an_attachment_is_a_task_of_the_node_that_asks() {
        let swarm = Swarm::new();
        networks(&swarm).await;
        let allocator = ResourceAllocator::new(swarm.store.clone());
        let answer = allocator.attach_network(from("n1", asking("name-of-open")));
        let id = reply(answer.await).attachment_id;
        let task = swarm.stored::<Task>(&id).unwrap();
        assert_eq!((&*task.node_id, &*task.service_id), ("n1", ""));
        assert_eq!(task.status().state(), TaskState::New);
        assert_eq!(task.status().timestamp, Some(NOW));
        assert_eq!(task.desired_state(), TaskState::Running);
        let network = &task.spec().networks[0];
        assert_eq!(
            (&*network.target, &*network.addresses[0]),
            ("open", "10.0.1.9")
        );

        let detach = |node: &str, id: &str| {
            let attachment_id = id.to_owned();
            allocator.detach_network(from(node, DetachNetworkRequest { attachment_id }))
        };
        let text = format!("attachment {id} doesn't belong to this node");
        let foreign = detach("n2", &id).await;
        assert_eq!(refusal(foreign), (Code::PermissionDenied, text));
        reply(detach("n1", &id).await);
        assert_eq!(swarm.stored::<Task>(&id), None);
        let text = format!("attachment {id} not found");
        assert_eq!(
            refusal(detach("n1", &id).await),
            (Code::NotFound, text.clone())
        );

        // A task of a service is not an attachment.
        let task = Task {
            id: id.clone(),
            node_id: "n1".to_owned(),
            ..Default::default()
        };
        swarm.put(task).await;
        assert_eq!(refusal(detach("n1", &id).await), (Code::NotFound, text));
    }

    #[tokio::test]
    async fn only_attachable_networks_can_be_used() {
        let swarm = Swarm::new();
        networks(&swarm).await;
        let allocator = ResourceAllocator::new(swarm.store.clone());
        let ask = async |request| refusal(allocator.attach_network(from("n1", request)).await);
        for (target, code, text) in [
            ("none", Code::NotFound, "network none not found"),
            (
                "closed",
                Code::PermissionDenied,
                "network closed not manually attachable",
            ),
            (
                "mesh",
                Code::PermissionDenied,
                "network mesh not manually attachable",
            ),
        ] {
            assert_eq!(ask(asking(target)).await, (code, text.to_owned()));
        }
        let empty = AttachNetworkRequest::default();
        assert_eq!(ask(empty).await.0, Code::InvalidArgument);
        let mut large = asking("open");
        large.container_id = "x".repeat(MAX_REQUEST_BYTES);
        assert_eq!(ask(large).await.0, Code::InvalidArgument);
        let unproved = Request::new(asking("open"));
        assert_eq!(
            refusal(allocator.attach_network(unproved).await).0,
            Code::PermissionDenied
        );
        assert_eq!(swarm.store.snapshot().all::<Task>().count(), 0);
    }

    #[tokio::test]
    async fn a_node_has_a_limited_number_of_attachments() {
        let swarm = Swarm::new();
        networks(&swarm).await;
        let allocator = ResourceAllocator::new(swarm.store.clone());
        for _ in 0..MAX_ATTACHMENTS {
            reply(allocator.attach_network(from("n1", asking("open"))).await);
        }
        let (code, text) = refusal(allocator.attach_network(from("n1", asking("open"))).await);
        assert_eq!(code, Code::FailedPrecondition);
        assert!(text.contains("n1 has 1024 containers"), "{text}");
        reply(allocator.attach_network(from("n2", asking("open"))).await);
    }
}
