//! A certificate for the proxy, with its chain and its key.

use std::{fmt, sync::Arc};

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::{
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use skep_model::https::Domain;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, parse_x509_certificate};

/// A checked certificate. Its texts are PEM without any comment.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// The certificate itself, and then those of its issuers.
    pub chain: String,
    /// The private key.
    pub key: String,
    /// Its domains and wildcards, in lower case.
    pub names: Vec<String>,
    /// The start of its validity, in seconds since 1970.
    pub starts: i64,
    /// The end of its validity.
    pub expires: i64,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate for {:?}", self.names)
    }
}

impl Certificate {
    /// Reads a chain and its key from PEM. The blocks can have any order.
    ///
    /// # Errors
    /// Says what is wrong, with the remedy.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let blocks = pem::parse_many(crate::pem::clean(text)?)
            .map_err(|error| format!("it is not PEM: {error}"))?;
        let is_plain = |block: &&Pem| {
            let is_letter = |byte: u8| byte == b' ' || byte.is_ascii_uppercase();
            block.tag().len() < 32 && block.tag().bytes().all(is_letter)
        };
        let plain = blocks.iter().filter(is_plain);
        let mut certificates =
            Vec::from_iter(plain.clone().filter(|block| block.tag() == "CERTIFICATE"));
        if certificates.is_empty() {
            return Err("it has no certificate in PEM".to_owned());
        }
        let key = encode(plain.filter(|block| block.tag().ends_with("PRIVATE KEY")));
        let own = position_of_key(&certificates, &key)?;
        certificates[..=own].rotate_right(1);
        sort_issuers(&mut certificates);
        let (_, leaf) = parse_x509_certificate(certificates[0].contents())
            .map_err(|error| format!("the certificate is damaged: {error}"))?;
        let alternatives = leaf.subject_alternative_name().ok().flatten();
        let names = alternatives
            .iter()
            .flat_map(|found| &found.value.general_names);
        let names = Vec::from_iter(names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        }));
        if names.is_empty() {
            return Err("the certificate names no domain; it needs a subjectAltName".to_owned());
        }
        Ok(Self {
            starts: leaf.validity().not_before.timestamp(),
            expires: leaf.validity().not_after.timestamp(),
            chain: encode(certificates.iter().copied()),
            key,
            names,
        })
    }

    /// Whether it has a name for this domain.
    pub fn covers(&self, domain: &Domain) -> bool {
        self.names.iter().any(|name| domain.matches(name))
    }

    /// Returns the name of its issuer, if the chain lacks that certificate.
    pub fn missing_issuer(&self) -> Option<String> {
        let chain = pem::parse_many(&self.chain).ok()?;
        let own = chain.first()?;
        let (_, leaf) = parse_x509_certificate(own.contents()).ok()?;
        let is_present = chain.iter().any(|other| has_issued(other, &leaf));
        (!is_present).then(|| leaf.issuer().to_string())
    }
}

fn encode<'a>(blocks: impl Iterator<Item = &'a Pem>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    blocks
        .map(|block| pem::encode_config(&Pem::new(block.tag(), block.contents()), config))
        .collect()
}

/// Returns the position of the certificate to which a key belongs.
fn position_of_key(certificates: &[&Pem], key: &str) -> Result<usize, String> {
    let private = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| "it has no private key in PEM; name that file too")?;
    let signer = ring::sign::any_supported_type(&private).map_err(|error| {
        format!("the key cannot be used ({error}); use RSA from 2048 bits, P-256 or P-384")
    })?;
    let mut refusal = "the key does not match any certificate".to_owned();
    for (position, block) in certificates.iter().enumerate() {
        let chain = vec![CertificateDer::from(block.contents().to_vec())];
        match CertifiedKey::new(chain, Arc::clone(&signer)).keys_match() {
            Ok(()) => return Ok(position),
            Err(rustls::Error::InconsistentKeys(_)) => {}
            Err(error) => refusal = format!("a certificate cannot be used ({error})"),
        }
    }
    Err(refusal)
}

fn has_issued(issuer: &Pem, certificate: &X509Certificate<'_>) -> bool {
    parse_x509_certificate(issuer.contents())
        .is_ok_and(|(_, issuer)| issuer.subject().as_raw() == certificate.issuer().as_raw())
}

/// Moves the issuer of each certificate right behind it. The first certificate stays in its place.
fn sort_issuers(chain: &mut [&Pem]) {
    for next in 1..chain.len() {
        let previous = chain[next - 1];
        if let Ok((_, issued)) = parse_x509_certificate(previous.contents())
            && let Some(distance) = chain[next..]
                .iter()
                .position(|other| has_issued(other, &issued))
        {
            chain[next..=next + distance].rotate_right(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(name: &str) -> (String, String) {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn a_chain_is_sorted_and_its_missing_intermediate_is_found() {
        let (mut issuer, mut blocks, mut key) = (None, Vec::new(), String::new());
        for name in ["root", "intermediate", "a.example"] {
            let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, name);
            let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let signed = match &issuer {
                Some(issuer) => params.signed_by(&pair, issuer),
                None => params.self_signed(&pair),
            };
            blocks.insert(0, signed.unwrap().pem());
            key = pair.serialize_pem();
            issuer = Some(rcgen::Issuer::new(params, pair));
        }
        let parse = |order: &[usize]| {
            let chain = String::from_iter(order.iter().map(|index| &*blocks[*index]));
            Certificate::parse((chain + &key).as_bytes()).unwrap()
        };
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2], [0, 2, 1]] {
            assert_eq!(parse(&order).chain, blocks.concat(), "{order:?}");
        }
        assert_eq!(parse(&[1, 0]).missing_issuer(), None);
        assert_eq!(parse(&[0]).missing_issuer().unwrap(), "CN=intermediate");
        assert_eq!(parse(&[0, 2]).missing_issuer().unwrap(), "CN=intermediate");
    }

    #[test]
    fn only_the_blocks_of_a_matching_pair_are_kept() {
        let ((chain, key), (_, other_key)) = (files("*.A.example"), files("b.example"));
        let parse = |text: String| Certificate::parse(text.as_bytes());
        let parsed = parse(format!("{{{{ a template }}}}\r\n{key}comment\n{chain}")).unwrap();
        assert_eq!((&parsed.chain, &parsed.key), (&chain, &key));
        assert_eq!(parsed.missing_issuer(), None);
        assert!(parsed.covers(&"shop.a.example".parse().unwrap()));
        let (nameless, its_key) = files("192.0.2.1");
        for (text, cause) in [
            (format!("{chain}{other_key}"), "does not match"),
            (chain, "no private key"),
            (key, "no certificate"),
            (nameless + &its_key, "names no domain"),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{cause}");
        }
    }
}
