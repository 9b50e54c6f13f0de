//! Decides from the answers of the proxy and the nodes whether an address works. This module does no I/O.

use std::{collections::BTreeSet, net::SocketAddr};

use skep_model::https::NOT_HTTP;
use skep_proto::v1::port_config::Protocol;
use skep_proto_internal::reachability::{TaskInspection, task_inspection::Reply};

use super::{
    failure::Failure,
    targets::{Kind, Request, Scheme, Target},
    visit::Visit,
};

/// The number of other ports that a message names.
const MAX_OTHERS: usize = 5;

/// The answer of a node about one task.
pub(super) struct Inspected {
    /// Such as `shop_web.2 on node1`.
    pub task: String,
    pub found: TaskInspection,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Neither the proxy nor a node could check it.
    #[default]
    Unknown,
    /// It has the status that the application has sent, if that is known.
    Works(Option<u16>),
    Fails(Failure),
    /// It fails in the task with this name, and other tasks work.
    FailsPartly(Failure, String),
}

impl Verdict {
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Fails(failure) | Self::FailsPartly(failure, _) => Some(failure),
            _ => None,
        }
    }
}

/// Whether a status shows a broken application. Some servers send 501 for a path or a method that they do not know.
fn is_error(request: &Request, status: u16) -> bool {
    status >= 500 && status != 501 || request.must_exist && status == 404
}

/// Whether the answer through the proxy is a good one of the application.
pub(super) fn is_conclusive(target: &Target, visit: &Visit) -> bool {
    match (visit, target.request()) {
        // The proxy itself denies a request, or sends it to a login page.
        (Visit::Answer(status), Some(request)) => {
            !is_error(request, *status) && (*status < 300 || !request.is_protected)
        }
        _ => false,
    }
}

pub(super) fn judge(target: &Target, visit: Option<&Visit>, inspections: &[Inspected]) -> Verdict {
    let working = inspections
        .iter()
        .find_map(|inspected| of_task(target, &inspected.found).ok());
    let failing = inspections
        .iter()
        .find_map(|inspected| Some((of_task(target, &inspected.found).err()?, &inspected.task)));
    let of_tasks = match (working, failing) {
        (None, None) => Verdict::Unknown,
        (Some(status), None) => Verdict::Works(status),
        (None, Some((failure, _))) => Verdict::Fails(failure),
        (Some(_), Some((failure, task))) => Verdict::FailsPartly(failure, task.clone()),
    };
    let Some((visit, request)) = visit.zip(target.request()) else {
        return of_tasks;
    };
    let dropped = |status| {
        request
            .fault
            .clone()
            .map_or(Failure::Dropped(status), Failure::Labels)
    };
    Verdict::Fails(match (visit, of_tasks) {
        (Visit::NoProxy, _) => Failure::Proxy,
        (Visit::NoRoute, _) => dropped(404),
        (Visit::Loop, _) => Failure::Loop,
        (_, partial @ Verdict::FailsPartly(..)) => return partial,
        // A visitor is served, although a request from the node is not.
        (Visit::Answer(status), _) if is_conclusive(target, visit) => {
            return Verdict::Works(Some(*status));
        }
        (Visit::ProxyError(503), _) if request.fault.is_some() => dropped(503),
        (_, Verdict::Fails(failure)) => failure,
        (Visit::Answer(status), _) if is_error(request, *status) => Failure::Status(*status),
        // A node that cannot inspect its tasks would otherwise keep an earlier failure for ever.
        (Visit::Answer(_), Verdict::Unknown)
            if target
                .replicas
                .iter()
                .all(|replica| target.inspection(replica).is_none()) =>
        {
            return Verdict::Works(None);
        }
        (Visit::Answer(_), works) => return works,
        // Some gRPC servers reset the stream of a request that is not a call.
        (Visit::ProxyError(500 | 502), of_tasks) if request.backend == Scheme::Grpc => {
            return of_tasks;
        }
        (Visit::ProxyError(503), _) => dropped(503),
        (Visit::ProxyError(500), Verdict::Works(Some(_))) => Failure::Middleware,
        (_, Verdict::Works(Some(_))) => Failure::Unreachable,
        (Visit::Timeout, _) => Failure::Timeout,
        (Visit::ProxyError(_), _) => Failure::NoAnswer,
    })
}

/// Returns the status of a task that works, if it was asked for a page.
fn of_task(target: &Target, found: &TaskInspection) -> Result<Option<u16>, Failure> {
    let port = target.port.unwrap_or_default();
    let status = u16::try_from(found.status).unwrap_or(u16::MAX);
    match found.reply() {
        Reply::Http
            if target
                .request()
                .is_some_and(|request| is_error(request, status)) =>
        {
            Err(Failure::Status(status))
        }
        Reply::Http => Ok(Some(status)),
        Reply::Tls => Err(Failure::Tls(port)),
        Reply::OtherProtocol => Err(Failure::OtherProtocol(port)),
        Reply::Closed => Err(Failure::Closed),
        Reply::Timeout => Err(Failure::Timeout),
        Reply::Refused => of_listeners(target, found).and(Err(Failure::Refused(port))),
        Reply::NotAsked => of_listeners(target, found).map(|()| None),
    }
}

fn of_listeners(target: &Target, found: &TaskInspection) -> Result<(), Failure> {
    let port = target.port.unwrap_or_default();
    let texts = match &target.kind {
        Kind::Port(published) if published.protocol == Protocol::Udp => &found.udp_listeners,
        _ => &found.tcp_listeners,
    };
    let sockets = texts
        .iter()
        .filter_map(|text| text.parse::<SocketAddr>().ok());
    let (own, others): (Vec<_>, Vec<_>) = sockets.partition(|socket| socket.port() == port);
    let is_reachable = |socket: &&SocketAddr| !socket.ip().is_loopback();
    if let Some(first) = own.first() {
        return own
            .iter()
            .find(is_reachable)
            .map(drop)
            .ok_or_else(|| Failure::Loopback(first.to_string()));
    }
    // A port with a purpose of its own is no sign of a mistake. It may only have opened earlier.
    let may_be_meant = |other: &u16| match &target.kind {
        Kind::Port(published) => {
            published.protocol == Protocol::Tcp && !published.siblings.contains(other)
        }
        Kind::Page(_) => !NOT_HTTP.contains(&u32::from(*other)),
    };
    let others = BTreeSet::from_iter(others.iter().filter(is_reachable).map(SocketAddr::port));
    let others = Vec::from_iter(others.into_iter().filter(may_be_meant).take(MAX_OTHERS));
    Err(match others.is_empty() {
        true => Failure::NoListener(port),
        false => Failure::OtherPorts { port, others },
    })
}
