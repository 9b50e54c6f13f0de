//! Adds advice to errors from the client library and the managers. The advice is added here because it is specific to
//! swarmctl, and because other clients depend on the managers' exact error texts.

use std::path::PathBuf;

use skep_client::{Error, convergence::NotConverged, keys::SCHEME};
use skep_model::reason::Notice;
use tonic::Status;

/// Returns the advice for a refusal of a manager.
fn for_refusal(status: &Status) -> Option<&'static str> {
    let has = |notice: Notice| notice.rest(status.message()).is_some();
    // This text is that of gRPC for Go.
    if status.message().contains("unknown service skep.") {
        Some(
            "a Docker engine leads the cluster, and this works only after the takeover: `swarmctl takeover`",
        )
    } else if has(Notice::NoIngress) {
        Some(
            "create one with `swarmctl network create --ingress ingress`, or publish the ports of the nodes themselves: \
             --publish published=8080,target=80,mode=host",
        )
    } else {
        has(Notice::NodeIsUp).then_some("run `swarmd leave` on it (`docker swarm leave` on an engine) or stop it first, or add --force")
    }
}

/// Whether the manager is on another machine, and reached without ssh.
fn is_remote(sockets: &[PathBuf]) -> bool {
    sockets.iter().any(|socket| socket.starts_with("tcp:"))
}

/// Whether all servers of a context were tried.
fn is_context(sockets: &[PathBuf]) -> bool {
    let mut names = sockets.iter().map(|socket| socket.to_string_lossy());
    names.any(|name| name.starts_with("context:"))
}

/// Returns the advice for a service that has not converged, as the end of a sentence.
pub(super) fn for_tasks(reason: &NotConverged, service: &str) -> String {
    match reason {
        NotConverged::Removed(_) | NotConverged::Unknown(_) => String::new(),
        _ => format!("; `swarmctl service ps {service}` shows its tasks"),
    }
}

/// Returns the text of `error`, with advice if there is any.
pub(super) fn with_advice(error: &Error) -> String {
    let text = error.to_string();
    let advice = match error {
        Error::Unreachable {
            is_forbidden: true, ..
        } => Some(
            "run this command as root (sudo) or as the user that runs swarmd, or name another socket with \
             --socket or SWARM_SOCKET",
        ),
        Error::Unreachable { sockets, .. }
            if sockets
                .iter()
                .any(|socket| socket.to_string_lossy().starts_with(SCHEME)) =>
        {
            Some(
                "an admin can check with `swarmctl user open` that the port is open, and that no firewall blocks it",
            )
        }
        Error::Unreachable { sockets, .. } if is_remote(sockets) => Some(
            "check the address, --tlscacert, --tlscert and --tlskey, and that a manager runs there with \
             --listen-control-tls",
        ),
        Error::Unreachable { sockets, .. } if is_context(sockets) => Some(
            "`swarmctl --host URL node ls` shows the cause for one server, and lets ssh ask its questions",
        ),
        Error::Unreachable { .. } => Some(
            "check that swarmd runs and that this node is a manager, or name another socket with --socket or \
             SWARM_SOCKET; `swarmctl cluster setup` creates a cluster, or connects to one through ssh",
        ),
        Error::Refused(status) => for_refusal(status),
        _ => None,
    };
    match advice {
        Some(advice) => format!("{text}; {advice}"),
        None => text,
    }
}
