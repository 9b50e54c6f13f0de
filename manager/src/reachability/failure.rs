//! The reasons why an address does not work, with their remedies.

use skep_model::{
    https::PROXY,
    labels::{CHECK, DOMAIN_PORT},
    reachability::TIMEOUT,
};
use skep_proto_internal::reachability::address_check::Cause;

use super::targets::{Mistake, Target};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    #[error("nothing listens on {0}")]
    NoListener(u16),
    #[error("nothing listens on {port}; the task listens on {}", list(others))]
    OtherPorts { port: u16, others: Vec<u16> },
    #[error("the task listens only on {0}")]
    Loopback(String),
    #[error("the task refuses IPv4 connections on {0}")]
    Refused(u16),
    #[error("the task expects TLS on {0}")]
    Tls(u16),
    #[error("the task does not speak HTTP on {0}")]
    OtherProtocol(u16),
    #[error("the task closes the connection without an answer")]
    Closed,
    #[error("the application does not answer within {TIMEOUT:?}")]
    Timeout,
    #[error("the application answers {0}")]
    Status(u16),
    #[error("the application redirects each request to itself")]
    Loop,
    #[error("{}", .0.problem)]
    Labels(Mistake),
    #[error("the proxy has refused its route, and answers {0}")]
    Dropped(u16),
    #[error("a middleware of the proxy fails with 500, although the task answers")]
    Middleware,
    #[error("the proxy does not reach the task, although the task answers on its node")]
    Unreachable,
    /// No node could tell more.
    #[error("the proxy gets no answer from the task")]
    NoAnswer,
    #[error("the proxy accepts no HTTPS connections")]
    Proxy,
}

fn list(ports: &[u16]) -> String {
    Vec::from_iter(ports.iter().map(u16::to_string)).join(", ")
}

impl Failure {
    pub fn cause(&self) -> Cause {
        match self {
            Self::NoListener(_) | Self::Status(503) | Self::NoAnswer => Cause::NotReady,
            Self::OtherPorts { .. }
            | Self::Loopback(_)
            | Self::Refused(_)
            | Self::Tls(_)
            | Self::OtherProtocol(_)
            | Self::Loop => Cause::Setting,
            Self::Closed | Self::Timeout | Self::Status(_) | Self::Middleware => Cause::Application,
            Self::Labels(_) | Self::Dropped(_) => Cause::Route,
            Self::Unreachable => Cause::Network,
            Self::Proxy => Cause::Proxy,
        }
    }

    pub fn remedy(&self, target: &Target) -> String {
        let logs = format!("read its log (swarmctl service logs {})", target.service);
        match (self, target.request()) {
            (Self::OtherPorts { others, .. }, Some(_)) => {
                format!("set the label {DOMAIN_PORT} to the application's port, such as {}, or {logs}", others[0])
            }
            (Self::OtherPorts { others, .. }, None) => {
                format!("publish the application's port, such as {}, or {logs}", others[0])
            }
            (Self::Loopback(_) | Self::Refused(_), _) => "let the application listen on 0.0.0.0".to_owned(),
            (Self::Tls(_) | Self::OtherProtocol(_), _) => {
                format!("set the label {DOMAIN_PORT} to a port with plain HTTP")
            }
            (Self::Loop, _) => {
                "let the application trust the header X-Forwarded-Proto, or turn off its own redirect to HTTPS".to_owned()
            }
            (Self::Labels(mistake), _) => mistake.remedy.clone(),
            (Self::Dropped(_) | Self::Middleware, _) => {
                format!("correct the label that the proxy's log names (swarmctl service logs {PROXY})")
            }
            (Self::Unreachable, _) => {
                "check the firewalls between the managers and the node of the task (swarmctl doctor)".to_owned()
            }
            (Self::Proxy, _) => {
                format!("check the proxy (swarmctl service ps {PROXY}), and the firewall of port 443")
            }
            (_, Some(request)) => {
                format!("{logs}; if {} is not meant to work, choose another path with the label {CHECK}", request.path)
            }
            (_, None) => format!("{logs}; if the port is no longer used, remove it"),
        }
    }
}
