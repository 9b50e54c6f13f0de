//! Errors that prevent the start of a node.

use std::{io, path::PathBuf};

use skep_manager::manager;

use crate::{control_socket, state_dir};

/// An error that prevents the start of a node. The text says what to do about it.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The texts explain the variants.
pub enum Error {
    #[error(transparent)]
    StateDir(#[from] state_dir::Error),
    #[error(transparent)]
    Security(#[from] skep_security::Error),
    #[error(transparent)]
    Manager(#[from] manager::Error),
    #[error(transparent)]
    Agent(#[from] skep_agent::Error),
    #[error(transparent)]
    ControlSocket(#[from] control_socket::Error),
    #[error("cannot listen on {addr}: {source}; {}", listen_advice(.source))]
    Listen { addr: String, source: io::Error },
    #[error("this node is locked, and cannot wait for its unlock key: {0}")]
    Locked(io::Error),
    #[error("{0}")]
    Address(String),
    #[error(
        "state directory {} belongs to a node of another cluster than the manager at {addr}; leave out \
         --join-addr to resume this node, or choose another directory with --state-dir", path.display()
    )]
    OtherCluster { path: PathBuf, addr: String },
    #[error("to join the cluster of {addr} a token is needed; add --join-token")]
    NoToken { addr: String },
    #[error(
        "--force-new-cluster needs a manager's raft log, and there is none in {}; leave it out, \
         or choose the state directory of a manager with --state-dir", path.display()
    )]
    NothingToForce { path: PathBuf },
    #[error(
        "--force-new-cluster needs a manager's raft log, and the node in {} is a worker; leave \
         it out, or choose the state directory of a manager with --state-dir", path.display()
    )]
    ForcedWorker { path: PathBuf },
}

/// Returns advice for a manager that cannot listen on its address.
fn listen_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "stop what uses it or choose another port with --listen-remote-api"
        }
        io::ErrorKind::AddrNotAvailable => {
            "no interface of this machine has this address; give one that it has to --listen-remote-api, \
             and an address that other nodes can reach to --advertise-addr"
        }
        _ => "choose another address with --listen-remote-api",
    }
}
