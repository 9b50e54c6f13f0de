//! Reads the domains of the cluster's proxy, and explains why one has no certificate.

mod certificate;
pub mod private;
pub mod secrets;

use std::collections::BTreeMap;

use skep_model::{https::Domain, routes};
use skep_proto::{
    skep::{DomainRecord, domain_record::Cause},
    v1::Service,
};

pub use self::certificate::Certificate;
use crate::{Client, Error, resources};

/// The seconds before its end from which a user's certificate is a problem.
const NOTICE: i64 = 14 * 24 * 3600;

/// A domain with its state.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Site {
    /// Its name.
    pub domain: Domain,
    /// The name of its service.
    pub service: String,
    /// Its certificate and its orders. This is empty until the leader has seen the domain.
    pub record: DomainRecord,
}

/// A problem of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trouble {
    /// The problem, without the name of the domain.
    pub problem: String,
    /// The action that helps.
    pub remedy: String,
}

/// Returns the domains of these services, ordered by name.
///
/// # Errors
/// Those of [`resources::list`].
pub async fn sites(client: &Client, services: &[Service]) -> Result<Vec<Site>, Error> {
    let sites = routes::sites(services.iter());
    if sites.is_empty() {
        return Ok(Vec::new());
    }
    let mut records = BTreeMap::from_iter(resources::list(client).await?);
    Ok(Vec::from_iter(sites.into_iter().map(
        |(domain, service)| Site {
            record: records.remove(domain.as_str()).unwrap_or_default(),
            service: service.spec().annotations().name.clone(),
            domain,
        },
    )))
}

impl Site {
    /// Whether it has a certificate at this time, in seconds since 1970.
    pub fn is_valid(&self, now: i64) -> bool {
        self.record.expires.is_some_and(|end| end.seconds > now)
    }

    /// Returns its problem. There is none while its first order runs.
    pub fn trouble(&self, now: i64) -> Option<Trouble> {
        let DomainRecord {
            expires,
            own,
            detail,
            ..
        } = &self.record;
        let again = |first: &str| format!("{first}, then run `swarmctl https retry`");
        let unreachable = |first: &str| {
            let (public, domain) = (again(first), &self.domain);
            format!(
                "{public}; if the domain is private, run `swarmctl https enable --private-domain {domain}`"
            )
        };
        let bring = "add one with `swarmctl https add-certificate`".to_owned();
        let (cause, remedy) = match self.record.cause() {
            Cause::None if *own && expires.is_some_and(|end| end.seconds < now + NOTICE) => {
                ("custom certificates are not renewed automatically", bring)
            }
            Cause::None if expires.is_none() || self.is_valid(now) => return None,
            Cause::None => (
                "the leader has not renewed it",
                "upgrade all managers, and read the log of the leader".to_owned(),
            ),
            Cause::NoOrders => ("the cluster does not order certificates", bring),
            Cause::NoAddress => (
                "the domain has no A or AAAA record",
                unreachable("point the domain's A records at your nodes"),
            ),
            Cause::Elsewhere => (
                "the domain does not point to this cluster",
                unreachable(
                    "point all its A and AAAA records at your nodes, and open their port 80",
                ),
            ),
            Cause::ClosedPort => (
                "port 80 is closed",
                unreachable("open it to the internet on each node that the domain points to"),
            ),
            Cause::RateLimit => (
                "the CA's rate limit was reached",
                "wait for the next attempt".to_owned(),
            ),
            Cause::Proxy => (
                "the proxy does not answer the ACME challenge",
                format!(
                    "if your own proxy has port 80, run `swarmctl https switch`; otherwise {}",
                    again("see `swarmctl service ps skep-https`")
                ),
            ),
            Cause::NoAuthority => (
                "the leader cannot reach the CA",
                again(
                    "allow the managers to connect to it, or trust its root certificate with `https enable \
                     --acme-root`",
                ),
            ),
            Cause::Other => (
                "the certificate order has failed",
                "fix the cause and run `swarmctl https retry`, or wait for the next attempt"
                    .to_owned(),
            ),
        };
        let end = expires.and_then(|end| jiff::Timestamp::from_second(end.seconds).ok());
        let state = match end {
            None => "it has no certificate".to_owned(),
            Some(end) if self.is_valid(now) => format!("its certificate expires at {end}"),
            Some(end) => format!("its certificate has expired at {end}"),
        };
        let detail = if detail.is_empty() {
            String::new()
        } else {
            format!(" ({detail})")
        };
        Some(Trouble {
            problem: format!("{state}, and {cause}{detail}"),
            remedy,
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::Timestamp;

    use super::*;

    #[test]
    fn a_domain_has_trouble_if_it_will_not_get_a_certificate_in_time() {
        let day = 24 * 3600;
        for (days, own, cause, expected) in [
            (None, false, Cause::None, None),
            (Some(1), false, Cause::None, None),
            (Some(15), true, Cause::None, None),
            (
                Some(13),
                true,
                Cause::None,
                Some("not renewed automatically"),
            ),
            (Some(-1), false, Cause::None, Some("has expired")),
            (
                Some(20),
                false,
                Cause::RateLimit,
                Some("expires at 1970-01-21T00:00:00Z, and the CA's rate limit was reached"),
            ),
            (
                None,
                false,
                Cause::ClosedPort,
                Some("no certificate, and port 80 is closed"),
            ),
        ] {
            let expires = days.map(|days| Timestamp {
                seconds: days * day,
                nanos: 0,
            });
            let site = Site {
                domain: "a.example".parse().unwrap(),
                service: String::new(),
                record: DomainRecord {
                    expires,
                    own,
                    cause: cause.into(),
                    ..Default::default()
                },
            };
            let problem = site.trouble(0).map(|trouble| trouble.problem);
            assert_eq!(problem.is_some(), expected.is_some(), "{problem:?}");
            assert!(
                problem
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default()),
                "{expected:?}"
            );
        }
    }
}
