//! Sockets with fewer rights: for reading only, or for a team that may only see and change its own stack.
//!
//! Handlers reach the cluster only through the control API. So a gateway with limited [`Access`] talks to a [`Guard`]
//! in the same process instead of the manager. The guard refuses or forwards each call. It removes from the responses
//! everything that the client must not see. A handler that forgets a check can therefore do no harm. Calls are refused
//! unless they are explicitly allowed.
//!
//! # Threat model of a socket for a stack
//!
//! The clients of the socket are people, scripts and CI jobs that may do anything with their stack, and are not trusted
//! with anything else. They may send any request. They must not become root on a node, and must not read or change
//! anything of other stacks. Objects belong to a stack if they have its label `com.docker.stack.namespace`. The guard
//! adds this label to new objects, and refuses requests that would change it.
//!
//! | attack | defence |
//! |---|---|
//! | `docker run`, `exec`, `cp`, plugins | the socket never reaches the Docker engine |
//! | the image `process`, plugins as services | only containers are allowed |
//! | host mounts, devices, volume driver options | only `tmpfs`, anonymous volumes, and volumes named `STACK_…` |
//! | capabilities, seccomp, AppArmor, SELinux, generic resources | refused |
//! | the networks `host` and `bridge`, networks of others by name or ID | networks must have the label |
//! | networks of others by VXLAN number | only overlay networks without special options can be created |
//! | secrets and configs of others by ID | they must have the label |
//! | secrets and configs of others in templates | a template can only read those of its own task |
//! | secrets from a driver | refused: a driver decides by name, which the client chooses |
//! | a rollback to a spec of the operator | the current and the previous spec must be allowed, too |
//! | log drivers, which send from the host's network | only drivers that write files |
//! | ports of the host's own services | no ports below 1024 but 80 and 443, and none of the cluster |
//! | join tokens, the unlock key, the CA, changes of nodes | refused; nodes are shown with name and state only |
//! | logs and events of others | logs need an object with the label, events are filtered by it |
//!
//! These risks remain:
//!
//! - Clients can use up the resources of the cluster, and published ports that are free.
//! - They can take any free name, even one that another stack will need. The label of an object shows its owner.
//! - They can run every image that a node has, even one that was pulled with the credentials of others.
//! - Containers can reach the network services of their node. Containers that publish ports can reach each other across
//!   stacks, because they share the ingress network.
//! - Errors can contain names of others, for example if a name or a port is taken.
//! - Programs that obey the labels of services, such as Traefik, also obey those of this stack.
//! - The volumes of a stack `shop_eu` have names that begin with `shop_`. The guard protects them from the stack `shop`
//!   only while `shop_eu` has services. So avoid pairs of stack names such as `shop` and `shop_eu`.

mod changes;
mod objects;
mod service;
mod spec;

use std::{io, sync::Arc};

use futures_util::stream;
use http::StatusCode;
use hyper_util::rt::TokioIo;
use skep_client::Client;
use skep_proto::{
    skep::raft_status_server::RaftStatusServer,
    v1::{
        Annotations, control_server::ControlServer, logs_server::LogsServer,
        watch_server::WatchServer,
    },
};
use tokio::{
    io::{DuplexStream, duplex},
    sync::mpsc,
};
use tonic::{
    Status,
    body::Body,
    service::Routes,
    transport::{Endpoint, Server},
};
use tracing::error;

use crate::{api::Map, error::Error};

/// The label that contains the name of an object's stack.
const NAMESPACE: &str = "com.docker.stack.namespace";

/// The buffer of the connection between a gateway and its guard, in bytes.
const BUFFER: usize = 64 * 1024;

/// The permissions of a gateway's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Whether the clients have read-only access.
    pub is_read_only: bool,
    /// The only stack whose objects they see and change.
    pub stack: Option<String>,
}

impl Access {
    /// Whether clients may do everything.
    pub fn is_full(&self) -> bool {
        *self == Self::default()
    }

    /// Returns an error unless clients may do everything.
    pub(crate) fn check_full(&self) -> Result<(), Error> {
        match self.is_full() {
            true => Ok(()),
            false => Err(Error::new(StatusCode::FORBIDDEN, FORBIDDEN)),
        }
    }
}

/// The answer to requests that concern the whole cluster.
const FORBIDDEN: &str =
    "this socket has limited rights, and this request concerns the whole cluster";

/// Forwards the allowed calls to the manager.
#[derive(Clone)]
struct Guard {
    manager: Client,
    access: Arc<Access>,
}

/// Returns a client that can only do what `access` allows. `manager` is a client that can do everything.
pub fn client(manager: Client, access: Access) -> Result<Client, Error> {
    let guard = Guard {
        manager,
        access: Arc::new(access),
    };
    let refuse = || async { denied(FORBIDDEN).into_http::<Body>() };
    // The lists of a large cluster exceed the default limits.
    let control = ControlServer::new(guard.clone()).max_decoding_message_size(usize::MAX);
    let router = Routes::new(control)
        .add_service(LogsServer::new(guard.clone()))
        .add_service(WatchServer::new(guard.clone()))
        .add_service(RaftStatusServer::new(guard))
        .into_axum_router()
        .fallback(refuse);
    let (dialed, mut accepted) = mpsc::channel::<DuplexStream>(1);
    let incoming = stream::poll_fn(move |context| accepted.poll_recv(context));
    let incoming = futures_util::StreamExt::map(incoming, Ok::<_, io::Error>);
    // The server ends after the last clone of the client is dropped.
    tokio::spawn(async move {
        let server = Server::builder().add_routes(Routes::from(router));
        if let Err(error) = server.serve_with_incoming(incoming).await {
            error!(%error, "the guard of a socket of the docker API has ended");
        }
    });
    let dial = tower::service_fn(move |_| {
        let dialed = dialed.clone();
        async move {
            let (ours, theirs) = duplex(BUFFER);
            let sent = dialed.send(theirs).await;
            sent.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
            io::Result::Ok(TokioIo::new(ours))
        }
    });
    let endpoint = Endpoint::from_static("http://guard");
    Ok(Client::new(endpoint.connect_with_connector_lazy(dial)))
}

fn denied(message: impl Into<String>) -> Status {
    Status::permission_denied(message)
}

impl Guard {
    /// Refuses a change if the socket is read-only.
    fn check_write(&self) -> Result<(), Status> {
        match self.access.is_read_only {
            true => Err(denied("this socket is read-only")),
            false => Ok(()),
        }
    }

    /// Returns the stack that the client may change. Fails if the socket is read-only or has no stack.
    fn writable_stack(&self) -> Result<&str, Status> {
        self.check_write()?;
        let stack = self.access.stack.as_deref();
        stack.ok_or_else(|| denied(FORBIDDEN))
    }

    /// Whether the client sees an object with these labels.
    fn sees(&self, labels: &Map) -> bool {
        let stack = self.access.stack.as_ref();
        stack.is_none_or(|stack| labels.get(NAMESPACE) == Some(stack))
    }

    /// Adds the label of the stack to the filter of a list, so that the manager does not send the objects of others.
    fn narrow(&self, labels: &mut Map) {
        let Some(stack) = &self.access.stack else {
            return;
        };
        // If the client asks for another stack, it finds nothing, because all answers are filtered.
        let wanted = labels.entry(NAMESPACE.to_owned()).or_default();
        if wanted.is_empty() {
            wanted.clone_from(stack);
        }
    }

    /// Adds the label of the stack to an object.
    ///
    /// # Errors
    /// Fails if the client wants to give the object to another stack.
    fn claim(&self, annotations: &mut Annotations) -> Result<(), Status> {
        let stack = self.writable_stack()?;
        let label = annotations.labels.entry(NAMESPACE.to_owned()).or_default();
        if label.is_empty() {
            stack.clone_into(label);
        }
        match *label == stack {
            true => Ok(()),
            false => Err(denied(format!(
                "objects of this socket belong to the stack {stack}, so the label {NAMESPACE} cannot be {label:?}"
            ))),
        }
    }
}
