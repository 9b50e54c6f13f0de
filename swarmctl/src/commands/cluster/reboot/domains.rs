//! Finds the domains whose DNS records lead to only one server. Their visitors cannot use the other servers.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use futures_util::{StreamExt as _, stream};
use skep_model::{https::Domain, routes};
use skep_proto::v1::Service;
use tokio::{
    net::lookup_host,
    time::{Instant, timeout_at},
};

/// The time for all look-ups together.
const TIMEOUT: Duration = Duration::from_secs(10);
const AT_ONCE: usize = 16;

/// The addresses of the cluster's domains. A domain whose look-up has failed has none.
pub(super) struct Records(BTreeMap<Domain, Vec<IpAddr>>);

impl Records {
    pub async fn look_up(services: &[Service]) -> Self {
        let deadline = Instant::now() + TIMEOUT;
        let domains = routes::sites(services.iter()).into_keys();
        let lookups = domains.map(async |domain| {
            let found = timeout_at(deadline, lookup_host((domain.as_str(), 0))).await;
            let found = found.into_iter().flatten().flatten();
            let addresses = Vec::from_iter(found.map(|address| address.ip()));
            (domain, addresses)
        });
        Self(stream::iter(lookups).buffered(AT_ONCE).collect().await)
    }

    /// Returns the domains that some visitors reach only at these addresses. A visitor may have only IPv4 or only IPv6.
    pub fn only_at(&self, own: &[IpAddr]) -> impl Iterator<Item = &Domain> {
        let found = self.0.iter().filter(|(_, addresses)| {
            let (ipv4, ipv6): (Vec<_>, Vec<_>) = addresses.iter().partition(|it| it.is_ipv4());
            let is_own =
                |family: &[IpAddr]| !family.is_empty() && family.iter().all(|it| own.contains(it));
            is_own(&ipv4) || is_own(&ipv6)
        });
        found.map(|(domain, _)| domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<IpAddr> {
        Vec::from_iter(text.split_whitespace().map(|it| it.parse().unwrap()))
    }

    #[test]
    fn a_domain_needs_another_address_in_each_family() {
        let records = [
            ("alone.example", "192.0.2.1"),
            ("both.example", "192.0.2.1 192.0.2.2"),
            ("elsewhere.example", "192.0.2.2"),
            ("ipv6.example", "192.0.2.1 192.0.2.2 2001:db8::1"),
            ("unknown.example", ""),
        ];
        let records = records.map(|(name, text)| (name.parse().unwrap(), addresses(text)));
        let (records, own) = (Records(records.into()), addresses("192.0.2.1 2001:db8::1"));
        let found = Vec::from_iter(records.only_at(&own).map(Domain::as_str));
        assert_eq!(found, ["alone.example", "ipv6.example"]);
    }
}
