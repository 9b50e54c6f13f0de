//! The private domains of `swarmctl https enable`, and `swarmctl https root`.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use skep_client::{Client, https::private};
use skep_model::{features::PRIVATE_DOMAINS, https::Domain, node};
use skep_proto::v1::{Node, NodeRole};
use tokio::time::{Instant, sleep};

use crate::{Error, commands::Session};

/// Each suffix becomes a part of the root certificate.
const MAX_SUFFIXES: usize = 50;
/// The time in which the leader signs the root. It may have to finish an order first.
const TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(super) struct PrivateFlags {
    /// Issue the certificates of this domain and its subdomains from the cluster's own CA; see `https root`
    #[arg(long, value_name = "DOMAIN", value_parser = suffix)]
    private_domain: Vec<String>,
    /// Order the certificates of a private domain from the ACME server again
    #[arg(long, value_name = "DOMAIN", value_parser = suffix)]
    private_domain_rm: Vec<String>,
}

fn suffix(text: &str) -> Result<String, String> {
    let name = text
        .strip_prefix("*.")
        .or(text.strip_prefix('.'))
        .unwrap_or(text);
    // A suffix can be a single word, and a domain cannot.
    let is_valid = format!("a.{name}").parse::<Domain>().is_ok();
    is_valid
        .then(|| name.to_ascii_lowercase())
        .ok_or_else(|| "expected a domain or its end, such as corp.example.com or lan".to_owned())
}

impl PrivateFlags {
    /// Returns the suffixes after the change.
    pub(super) fn apply(
        &self,
        mut suffixes: BTreeSet<String>,
        nodes: &[Node],
    ) -> Result<BTreeSet<String>, Error> {
        let is_old =
            |node: &&Node| node.role() == NodeRole::Manager && !PRIVATE_DOMAINS.is_on(node);
        if let Some(old) = nodes
            .iter()
            .find(is_old)
            .filter(|_| !self.private_domain.is_empty())
        {
            return Err(Error::Https(format!(
                "the manager {} has an older swarmd, which would order public certificates for private domains; upgrade it",
                node::name(old)
            )));
        }
        for suffix in &self.private_domain_rm {
            if !suffixes.remove(suffix) {
                return Err(Error::Https(format!(
                    "{suffix} is not a private domain that an admin has added; `swarmctl https status` lists them"
                )));
            }
        }
        suffixes.extend(self.private_domain.iter().cloned());
        if suffixes.len() > MAX_SUFFIXES {
            return Err(Error::Usage(format!(
                "a cluster has at most {MAX_SUFFIXES} private domains; name a parent domain, which includes its subdomains"
            )));
        }
        Ok(suffixes)
    }
}

/// Returns the line that tells how visitors get a valid certificate for these suffixes.
pub(super) fn advice(suffixes: BTreeSet<String>) -> String {
    format!(
        "Private domains: {}. Their visitors must trust the certificate that `swarmctl https root` prints.",
        Vec::from_iter(suffixes).join(", ")
    )
}

/// Prints the root, as soon as it is valid for all private domains of the settings.
pub(super) async fn print_root(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    let (configured, start) = (private::configured(client).await?, Instant::now());
    loop {
        let root = private::root(client).await?.unwrap_or_default();
        let is_current = private::suffixes(&root).is_superset(&configured);
        let refusal = match root.get(private::CERTIFICATE) {
            Some(certificate) if is_current => return Ok(write!(session.io.out, "{certificate}")?),
            None if configured.is_empty() => {
                "the cluster has no root certificate that you can see; an admin creates it with `swarmctl https enable --private-domain DOMAIN`"
            }
            _ if start.elapsed() > TIMEOUT => {
                "the leader has not signed the root certificate; run `swarmctl doctor`"
            }
            _ => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        return Err(Error::Https(refusal.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suffix_is_a_domain_or_its_end() {
        for text in ["lan", ".lan", "*.LAN"] {
            assert_eq!(suffix(text).unwrap(), "lan");
        }
        for text in [
            "",
            ".",
            "*",
            "a,b",
            "a b",
            "a.*.b",
            "https://a.lan",
            "10.0.0.1",
            "b\u{fc}ro",
        ] {
            assert!(suffix(text).is_err(), "{text}");
        }
    }

    #[test]
    fn suffixes_are_bounded_and_need_new_managers() {
        let flags = |added: usize, removed: &[&str]| PrivateFlags {
            private_domain: (0..added).map(|number| format!("a{number}")).collect(),
            private_domain_rm: removed.iter().map(|name| (*name).to_owned()).collect(),
        };
        let stored = || BTreeSet::from(["lan".to_owned()]);
        let mut old = [Node::default()];
        old[0].set_role(NodeRole::Manager);
        assert_eq!(flags(0, &[]).apply(stored(), &old).unwrap(), stored());
        assert!(flags(0, &["lan"]).apply(stored(), &old).unwrap().is_empty());
        assert_eq!(flags(1, &[]).apply(stored(), &[]).unwrap().len(), 2);
        assert!(flags(1, &[]).apply(stored(), &old).is_err());
        assert!(flags(0, &["home"]).apply(stored(), &[]).is_err());
        assert!(flags(MAX_SUFFIXES, &[]).apply(stored(), &[]).is_err());
    }
}
