//! The cluster's own CA for private domains. It shares nothing with the CA of the nodes.
//!
//! Visitors install its root, so name constraints limit that to the private suffixes. If these change, the leader signs
//! the root again with the same name and key. An installed root then stays valid for its own suffixes.

use std::{collections::BTreeSet, error::Error as StdError};

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints,
};
use skep_client::https::{
    Certificate,
    private::{CERTIFICATE, PREFIX, RESERVED, choose_root, labels, suffixes},
};
use skep_model::{
    https::{Domain, SETTINGS},
    labels::Labels,
    resource,
};
use skep_proto::{
    skep::HttpsSettings,
    v1::{Resource, Secret},
};
use skep_store::{By, Snapshot};
use time::{Duration, OffsetDateTime};

const ROOT_LIFETIME: Duration = Duration::days(20 * 365);
const LIFETIME: Duration = Duration::days(90);
/// The clock of a visitor may be this far behind.
const CLOCK_SKEW: Duration = Duration::hours(1);

pub(crate) type Error = Box<dyn StdError + Send + Sync>;

/// The secret with the key of the CA.
#[derive(Default)]
pub(crate) struct Root {
    pub secret_id: String,
    /// In PEM.
    pub key: String,
    /// The suffixes for which its certificate is valid.
    pub suffixes: BTreeSet<String>,
}

/// The stored state of private domains.
#[derive(Default)]
pub(crate) struct Private {
    /// The suffixes that an admin has named.
    pub suffixes: BTreeSet<String>,
    pub root: Option<Root>,
}

impl Private {
    pub fn read(snapshot: &Snapshot) -> Self {
        let name = resource::name::<HttpsSettings>(SETTINGS);
        let settings = snapshot.find::<Resource>(By::name(&name));
        let secrets = snapshot.find::<Secret>(By::name_prefix(PREFIX));
        Self {
            suffixes: settings
                .flat_map(|found| suffixes(&found.annotations().labels))
                .collect(),
            root: choose_root(secrets.map(|secret| &**secret)).map(|secret| Root {
                secret_id: secret.id.clone(),
                key: String::from_utf8_lossy(&secret.spec().data).into_owned(),
                suffixes: suffixes(&secret.spec().annotations().labels),
            }),
        }
    }

    /// Returns the suffix that makes a domain private. Another CA than Let's Encrypt may serve the reserved ones.
    pub fn suffix(&self, domain: &Domain, acme_server: &str) -> Option<&str> {
        let host = acme_server.split('/').nth(2).unwrap_or_default();
        let reserved = if host.ends_with(".api.letsencrypt.org") {
            RESERVED
        } else {
            &[]
        };
        let mut all = self
            .suffixes
            .iter()
            .map(String::as_str)
            .chain(reserved.iter().copied());
        all.find(|suffix| {
            let start = domain.as_str().strip_suffix(*suffix);
            start.is_some_and(|start| start.is_empty() || start.ends_with('.'))
        })
    }
}

fn parameters(
    names: Vec<String>,
    now: i64,
    lifetime: Duration,
) -> Result<CertificateParams, Error> {
    let (mut params, now) = (
        CertificateParams::new(names)?,
        OffsetDateTime::from_unix_timestamp(now)?,
    );
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + lifetime);
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Skep");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

fn root_parameters(key: &KeyPair, now: i64) -> Result<CertificateParams, Error> {
    let mut params = parameters(Vec::new(), now, ROOT_LIFETIME)?;
    // A visitor can trust the roots of several clusters, so their names differ.
    let end = key
        .public_key_raw()
        .last_chunk()
        .copied()
        .map_or(0, u32::from_be_bytes);
    params.distinguished_name.push(
        DnType::CommonName,
        format!("Skep private domains {end:08x}"),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

pub(crate) fn generate_key() -> Result<String, Error> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem())
}

/// Returns the labels of the root, with a certificate for these suffixes. There must be at least one.
pub(crate) fn sign_root(key: &str, suffixes: &BTreeSet<String>, now: i64) -> Result<Labels, Error> {
    let key = KeyPair::from_pem(key)?;
    let mut params = root_parameters(&key, now)?;
    // The default depends only on the key, and Firefox refuses two certificates with the same issuer and serial number.
    params.serial_number = Some(now.unsigned_abs().into());
    let all_addresses = [
        CidrSubnet::V4([0; 4], [0; 4]),
        CidrSubnet::V6([0; 16], [0; 16]),
    ];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: suffixes
            .iter()
            .cloned()
            .map(GeneralSubtree::DnsName)
            .collect(),
        excluded_subtrees: all_addresses.map(GeneralSubtree::IpAddress).into(),
    });
    let mut labels = labels(suffixes);
    labels.insert(CERTIFICATE.to_owned(), params.self_signed(&key)?.pem());
    Ok(labels)
}

/// Returns a new certificate, signed with the key of the root.
pub(crate) fn issue(root_key: &str, domain: &Domain, now: i64) -> Result<Certificate, Error> {
    let (root_key, key) = (
        KeyPair::from_pem(root_key)?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    let issuer = Issuer::new(root_parameters(&root_key, now)?, root_key);
    let mut params = parameters(vec![domain.to_string()], now, LIFETIME)?;
    (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let text = params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem();
    Ok(Certificate::parse(text.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
        pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    };

    use super::*;

    #[test]
    fn a_suffix_covers_whole_labels_and_reserved_ones_need_lets_encrypt() {
        let private = Private {
            suffixes: ["corp.example".to_owned()].into(),
            root: None,
        };
        let public = "https://acme-v02.api.letsencrypt.org/directory";
        for (name, server, expected) in [
            ("corp.example", "", Some("corp.example")),
            ("a.b.corp.example", public, Some("corp.example")),
            ("mycorp.example", public, None),
            ("nas.home.arpa", public, Some("home.arpa")),
            ("wiki.internal", public, Some("internal")),
            ("wiki.internal", "https://ca.internal/dir", None),
            ("wiki.internal", "", None),
            ("internal.example", public, None),
        ] {
            assert_eq!(
                private.suffix(&name.parse().unwrap(), server),
                expected,
                "{name} {server}"
            );
        }
    }

    #[test]
    fn a_visitor_trusts_the_root_only_for_its_suffixes() {
        let (key, now) = (generate_key().unwrap(), jiff::Timestamp::now().as_second());
        let root = sign_root(&key, &["lan".to_owned()].into(), now).unwrap();
        let der = |text: &str| CertificateDer::from_pem_slice(text.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(&root[CERTIFICATE])).unwrap();
        let provider = skep_keys::provider();
        let visitor = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .unwrap();
        for (name, is_trusted) in [("nas.lan", true), ("bank.example", false)] {
            let issued = issue(&key, &name.parse().unwrap(), now).unwrap();
            let host = ServerName::try_from(name).unwrap();
            let result =
                visitor.verify_server_cert(&der(&issued.chain), &[], &host, &[], UnixTime::now());
            assert_eq!(result.is_ok(), is_trusted, "{result:?}");
        }
    }
}
