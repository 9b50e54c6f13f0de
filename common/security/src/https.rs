//! TLS for servers whose certificates do not come from a cluster.

use std::sync::Arc;

use rustls::{
    ServerConfig,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
};

use crate::{
    Error,
    crypto::{ALPN, VERSIONS, certificates, provider},
    tls::config::roots,
};

/// The protocol that clients must speak inside of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1, for the Docker API.
    Http1,
    /// HTTP/2, for gRPC.
    Http2,
}

/// Builds the configuration of a server from PEM files. `chain` begins with the certificate of the server. If there are
/// `client_roots`, each client needs a certificate that one of them has signed.
///
/// # Errors
/// [`Error::Unusable`] names the file.
pub fn https_server(
    protocol: Protocol,
    chain: &[u8],
    key: &[u8],
    client_roots: Option<&[u8]>,
) -> Result<Arc<ServerConfig>, Error> {
    let (certificate, private_key) = ("server certificate", "private key of the server");
    let chain = certificates(certificate, chain)?;
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|error| Error::unusable(private_key, format!("it is not valid PEM: {error}")))?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(|error| Error::unusable(certificate, error))?;
    let builder = match client_roots {
        Some(pem) => {
            let what = "root certificate for clients";
            let roots = roots(&certificates(what, pem)?)?;
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
            builder
                .with_client_cert_verifier(verifier.map_err(|error| Error::unusable(what, error))?)
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder
        .with_single_cert(chain, key)
        .map_err(|error| Error::unusable(private_key, error))?;
    config.alpn_protocols = vec![match protocol {
        Protocol::Http1 => b"http/1.1".to_vec(),
        Protocol::Http2 => ALPN.to_vec(),
    }];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RootCa;

    #[test]
    fn a_wrong_file_is_named() {
        let ca = RootCa::generate().unwrap();
        let other = RootCa::generate().unwrap();
        let (chain, key) = (ca.cert_pem(), ca.key_pem().unwrap());
        assert!(https_server(Protocol::Http1, chain, key, None).is_ok());
        assert!(https_server(Protocol::Http2, chain, key, Some(chain)).is_ok());
        let refusal = |chain: &[u8], key: &[u8], roots| {
            let refused = https_server(Protocol::Http1, chain, key, roots);
            refused.unwrap_err().to_string()
        };
        assert!(refusal(b"", key, None).contains("server certificate"));
        assert!(refusal(chain, b"", None).contains("private key"));
        assert!(refusal(chain, other.key_pem().unwrap(), None).contains("private key"));
        assert!(refusal(chain, key, Some(b"x")).contains("root certificate for clients"));
    }
}
