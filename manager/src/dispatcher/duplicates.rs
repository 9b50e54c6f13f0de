//! Reports that two machines use the identity of one node.
//!
//! The registry decides which machine keeps the session. This module writes the problem into the
//! status of the node, where `node ls` shows it. The refused machine gets the same text.

use skep_model::reason::Notice;
use skep_proto::v1::{Node, NodeDescription};
use skep_store::{Error, Store};
use tonic::Status;
use tracing::{info, warn};

/// The information that a machine sends when it opens a session.
pub(super) struct Claim {
    /// The value of [`skep_proto::INSTANCE`]. Stock engines do not send it.
    instance: Option<String>,
    /// The IP address of the machine, if it is known.
    pub addr: Option<String>,
    pub description: Option<NodeDescription>,
}

impl Claim {
    pub fn new(
        instance: Option<String>,
        addr: Option<String>,
        description: Option<NodeDescription>,
    ) -> Self {
        Self {
            instance,
            addr,
            description,
        }
    }

    /// Returns a name that distinguishes two machines and does not change while an agent runs. For stock
    /// engines it is the hostname, because they send nothing else.
    pub fn instance(&self) -> String {
        let hostname = || self.hostname().to_owned();
        self.instance.clone().unwrap_or_else(hostname)
    }

    fn hostname(&self) -> &str {
        let description = self.description.as_ref();
        description.map_or("", |description| &description.hostname)
    }
}

/// Records that a second machine asks for the session of a node. Returns the error for it.
pub(super) async fn refuse(store: &Store, node_id: &str, claim: &Claim) -> Status {
    let text = |node: &Node| {
        let hostname = node.description.as_ref().map_or("", |it| &it.hostname);
        format!(
            "{}: {} has its session, and {} is refused; on the one that is a copy, stop the \
             daemon, delete its state directory and join it as a new node",
            Notice::DuplicateIdentity,
            name(hostname, &node.status().addr),
            name(claim.hostname(), claim.addr.as_deref().unwrap_or_default()),
        )
    };
    let noted = store.update(|tx| {
        let node = tx.get::<Node>(node_id).ok_or(Error::NotFound)?;
        let text = text(node);
        let is_new = node.status().message != text;
        if is_new {
            let mut node = Node::clone(node);
            node.status_mut().message.clone_from(&text);
            tx.update(node)?;
        }
        Ok::<_, Error>((text, is_new))
    });
    match noted.await {
        Ok((text, is_new)) => {
            if is_new {
                warn!(node = node_id, "{text}");
            }
            Status::already_exists(text)
        }
        Err(error) => super::status::from_store(error),
    }
}

/// Removes the record after the second machine has stopped asking.
pub(super) async fn settle(store: &Store, node_id: &str) {
    info!(
        node = node_id,
        "second machine with the identity of this node has disappeared"
    );
    let removed = store.update(|tx| {
        let node = tx.get::<Node>(node_id).ok_or(Error::NotFound)?;
        if Notice::DuplicateIdentity.begins(&node.status().message) {
            let mut node = Node::clone(node);
            node.status_mut().message.clear();
            tx.update(node)?;
        }
        Ok::<_, Error>(())
    });
    if let Err(error) = removed.await {
        warn!(node = node_id, %error, "cannot clear the status message of a node");
    }
}

fn name(hostname: &str, addr: &str) -> String {
    match addr {
        "" => format!("{hostname:?}"),
        addr => format!("{hostname:?} ({addr})"),
    }
}
