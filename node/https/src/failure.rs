//! Finds the cause of a failed request to the CA. This module does no I/O.

use std::{
    error::Error as StdError,
    fmt::Display,
    net::{IpAddr, SocketAddr},
};

use http::StatusCode;
use instant_acme::Problem;
use skep_proto::skep::domain_record::Cause;

/// The longest text that the cluster stores from a CA, in characters.
const MAX_DETAIL: usize = 400;

/// The reason why an order, or another request to the CA, has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct Failure {
    pub cause: Cause,
    /// One line of bounded length.
    pub detail: String,
    /// The time from the CA's header `Retry-After`, in seconds since 1970.
    pub retry_at: Option<i64>,
}

/// Returns a text of the CA as one line of bounded length.
pub(crate) fn one_line(text: &str) -> String {
    let plain = text
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter });
    plain.take(MAX_DETAIL).collect()
}

impl Failure {
    pub fn new(cause: Cause, detail: impl Display) -> Self {
        Self {
            cause,
            detail: one_line(&detail.to_string()),
            retry_at: None,
        }
    }

    /// Describes an error by its innermost source.
    pub fn of_error(cause: Cause, error: &dyn StdError) -> Self {
        match error.source() {
            Some(source) => Self::of_error(cause, source),
            None => Self::new(cause, error),
        }
    }

    /// Describes the status 429, or one from 500. Such an answer can come from a load balancer, and have any body.
    pub fn of_status(status: StatusCode, body: &[u8], retry_at: Option<i64>) -> Self {
        let problem = serde_json::from_slice::<Problem>(body).ok();
        let said = match problem.and_then(|problem| problem.detail) {
            Some(detail) => format!("says: {detail}"),
            None => format!("answers {status}"),
        };
        let failure = match status {
            StatusCode::TOO_MANY_REQUESTS => Self::new(Cause::RateLimit, format!("the CA {said}")),
            _ => Self::new(Cause::Other, format!("the CA is unavailable, and {said}")),
        };
        Self {
            retry_at,
            ..failure
        }
    }
}

/// Returns the last part of a problem's type, such as `rateLimited`.
pub(crate) fn kind(problem: &Problem) -> &str {
    let urn = problem.r#type.as_deref().unwrap_or_default();
    urn.rsplit(':').next().unwrap_or_default()
}

/// Returns the first IP address in a text. Boulder and Pebble name the one to which they have connected.
fn named_address(text: &str) -> Option<IpAddr> {
    text.split(' ').find_map(|word| {
        let word = word.strip_suffix(':').unwrap_or(word);
        let with_port = word.parse::<SocketAddr>().map(|address| address.ip());
        with_port.or_else(|_| word.parse()).ok()
    })
}

/// Finds the cause of a CA's refusal. The domain has `addresses`, as far as this manager knows.
pub(crate) fn explain(problem: &Problem, addresses: &[IpAddr], nodes: &[IpAddr]) -> Failure {
    let (kind, said) = (
        kind(problem),
        problem.detail.as_deref().unwrap_or(kind(problem)),
    );
    // The cluster knows the addresses of its nodes in one family.
    let foreign = addresses.iter().find(|address| {
        nodes.iter().any(|node| node.is_ipv4() == address.is_ipv4()) && !nodes.contains(address)
    });
    let leads_here = foreign.is_none() && addresses.iter().any(|address| nodes.contains(address));
    let named = named_address(said);
    let is_wrong_answer = matches!(kind, "unauthorized" | "incorrectResponse" | "tls");
    // A CA prefers IPv6. Some try IPv4 if they cannot connect, but none does after a wrong answer.
    let preferred = addresses
        .iter()
        .copied()
        .find(IpAddr::is_ipv6)
        .filter(|_| is_wrong_answer);
    let stale = named
        .or(preferred)
        .filter(|address| address.is_ipv6() && !nodes.contains(address));
    let is_broken_dns = ["SERVFAIL", "DNSSEC", "timed out"]
        .iter()
        .any(|word| said.contains(word));
    let (cause, hint) = match kind {
        "rateLimited" => (Cause::RateLimit, ""),
        "dns" | "caa" if said.contains("looking up CAA") => (
            Cause::Other,
            "the lookup of the domain's CAA records fails, so check its name servers and DNSSEC; ",
        ),
        "caa" => (Cause::Other, "a CAA record does not allow this CA; "),
        "dns" if is_broken_dns => (
            Cause::Other,
            "the lookup of the domain fails, so check its name servers and DNSSEC; ",
        ),
        "dns" => (Cause::NoAddress, ""),
        "rejectedIdentifier" => (
            Cause::Other,
            "the CA does not serve this name, but `swarmctl https enable --private-domain` can; ",
        ),
        _ if kind != "connection" && !is_wrong_answer => (Cause::Other, ""),
        _ if stale.is_some() => (Cause::Elsewhere, ""),
        "connection" if leads_here => (Cause::ClosedPort, ""),
        // The CA can have other name servers than this manager.
        "connection" if addresses.is_empty() && named.is_none() => (Cause::NoAddress, ""),
        _ if leads_here => (Cause::Other, ""),
        _ => (Cause::Elsewhere, ""),
    };
    let hint = match (cause, stale, foreign) {
        (Cause::Elsewhere, Some(address), _) => {
            format!(
                "its AAAA record {address} does not lead to the proxy, so correct or remove it; "
            )
        }
        (Cause::Elsewhere, _, Some(address)) => format!("no node has joined with {address}; "),
        _ => hint.to_owned(),
    };
    Failure::new(cause, format!("{hint}the CA says: {said}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_and_the_addresses_of_the_name_tell_the_cause() {
        let (node, other, six) = ("192.0.2.1", "192.0.2.9", "2001:db8::");
        let (plain, foreign, stale) = (
            "the CA says",
            "no node has joined with 192.0.2.9",
            "its AAAA record 2001:db8:: ",
        );
        // The texts are those of Boulder and Pebble.
        let caa = "DNS problem: SERVFAIL looking up CAA for a.example";
        for (kind, said, addresses, cause, start) in [
            ("rateLimited", "", &[node][..], Cause::RateLimit, plain),
            (
                "dns",
                "DNS problem: NXDOMAIN looking up A",
                &[],
                Cause::NoAddress,
                plain,
            ),
            (
                "dns",
                "DNS problem: SERVFAIL looking up A",
                &[],
                Cause::Other,
                "the lookup of the domain fails",
            ),
            (
                "dns",
                caa,
                &[node],
                Cause::Other,
                "the lookup of the domain's CAA",
            ),
            (
                "caa",
                caa,
                &[node],
                Cause::Other,
                "the lookup of the domain's CAA",
            ),
            (
                "caa",
                "CAA record prevents issuance",
                &[node],
                Cause::Other,
                "a CAA record",
            ),
            (
                "rejectedIdentifier",
                "",
                &[],
                Cause::Other,
                "the CA does not serve",
            ),
            ("connection", "", &[], Cause::NoAddress, plain),
            ("connection", "", &[node], Cause::ClosedPort, plain),
            (
                "connection",
                "192.0.2.1: Fetching",
                &[node, six],
                Cause::ClosedPort,
                plain,
            ),
            (
                "connection",
                "dial tcp [2001:db8::]:80: refused",
                &[node],
                Cause::Elsewhere,
                stale,
            ),
            ("connection", "", &[node, other], Cause::Elsewhere, foreign),
            ("unauthorized", "", &[other], Cause::Elsewhere, foreign),
            (
                "unauthorized",
                "2001:db8::: Invalid response",
                &[node],
                Cause::Elsewhere,
                stale,
            ),
            (
                "unauthorized",
                "returned 404",
                &[node, six],
                Cause::Elsewhere,
                stale,
            ),
            (
                "unauthorized",
                "192.0.2.1: Invalid response",
                &[node, six],
                Cause::Other,
                plain,
            ),
            ("malformed", "", &[other], Cause::Other, plain),
        ] {
            let problem =
                json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": said });
            let addresses = Vec::from_iter(addresses.iter().map(|text| text.parse().unwrap()));
            let failure = explain(
                &serde_json::from_value(problem).unwrap(),
                &addresses,
                &[node.parse().unwrap()],
            );
            assert_eq!(failure.cause, cause, "{kind} {said} {addresses:?}");
            assert!(failure.detail.starts_with(start), "{failure}");
        }
    }

    #[test]
    fn an_overloaded_ca_is_not_a_rate_limit() {
        let body =
            br#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "Service\nbusy"}"#;
        let busy = Failure::of_status(StatusCode::SERVICE_UNAVAILABLE, body, Some(5));
        assert_eq!(
            (busy.cause, &*busy.detail, busy.retry_at),
            (
                Cause::Other,
                "the CA is unavailable, and says: Service busy",
                Some(5)
            )
        );
        let limited = Failure::of_status(StatusCode::TOO_MANY_REQUESTS, b"<html>", None);
        assert_eq!(
            (limited.cause, &*limited.detail),
            (Cause::RateLimit, "the CA answers 429 Too Many Requests")
        );
    }
}
