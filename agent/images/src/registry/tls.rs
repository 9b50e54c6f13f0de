//! TLS for registries: the system's authorities, Docker's directory `certs.d`, and connections without verification.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use crate::{Error, error::invalid};

type Certificate = CertificateDer<'static>;

/// The certificates that the system trusts. They are read once, because there are hundreds of files.
static SYSTEM: LazyLock<Vec<Certificate>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs().certs;
    if found.is_empty() {
        // This is only a warning, because registries on this machine and those in `certs.d` work.
        tracing::warn!(
            "this system has no root certificates for registries; install `ca-certificates`"
        );
    }
    found
});

/// Returns the configuration for a registry whose certificates are in `directory`, which need not exist. Blocks.
pub(super) fn config(directory: &Path, is_verified: bool) -> Result<ClientConfig, Error> {
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange; see docs/internals/libraries.md"
    )]
    let provider = Arc::new(crypto::ring::default_provider());
    let (mut trusted, mut own) = (Vec::new(), Vec::new());
    for path in files(directory)? {
        match path.extension().and_then(|it| it.to_str()) {
            Some("crt") => trusted.extend(certificates(&path)?),
            Some("cert") => own.push(Arc::new(identity(&path, &provider)?)),
            Some("key") if !path.with_extension("cert").exists() => {
                let (key, missing) = (path.display(), path.with_extension("cert"));
                return Err(invalid!(
                    "{key} needs its certificate in {}",
                    missing.display()
                ));
            }
            _ => {}
        }
    }
    let mut roots = RootCertStore::empty();
    if is_verified {
        trusted.extend_from_slice(&SYSTEM);
        roots.add_parsable_certificates(trusted.iter().cloned());
    }
    let verifier = Verifier {
        is_verified,
        roots,
        trusted,
        provider: Arc::clone(&provider),
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(builder
        .map_err(|error| invalid!("cannot prepare TLS for registries: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(Identities(own))))
}

fn files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let listed = fs::read_dir(directory).and_then(|all| all.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<_> = match listed {
        Ok(paths) => paths,
        // A daemon without root may not enter Docker's directory, and must still reach public registries.
        Err(_) if !directory.is_dir() => Vec::new(),
        Err::<_, io::Error>(error) => {
            return Err(Error::io(
                format!("cannot read {}", directory.display()),
                error,
            ));
        }
    };
    paths.sort_unstable();
    Ok(paths)
}

fn certificates(path: &Path) -> Result<Vec<Certificate>, Error> {
    let found = Certificate::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(invalid!(
            "{} has no certificate; save it as PEM",
            path.display()
        )),
        Err(error) => Err(invalid!(
            "cannot read the certificates in {}: {error}",
            path.display()
        )),
    }
}

/// Reads a client certificate and its key.
fn identity(path: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, Error> {
    let file = path.with_extension("key");
    let wrong = |error: &dyn std::fmt::Display| {
        let (path, file) = (path.display(), file.display());
        invalid!(
            "the client certificate {path} needs its unencrypted key in {file}: {error}; the file name of a CA \
             certificate must end with .crt"
        )
    };
    let key = PrivateKeyDer::from_pem_file(&file).map_err(|error| wrong(&error))?;
    let key = provider.key_provider.load_private_key(key);
    let identity = CertifiedKey::new(certificates(path)?, key.map_err(|error| wrong(&error))?);
    match identity.keys_match() {
        Err(error @ rustls::Error::InconsistentKeys(_)) => Err(wrong(&error)),
        // rustls cannot parse certificates of version 1, which `openssl x509 -req` makes and registries accept.
        _ => Ok(identity),
    }
}

#[derive(Debug)]
struct Identities(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for Identities {
    fn resolve(&self, authorities: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A certificate contains the name of its issuer in the encoding in which the server sends it.
        let names = |chain: &[Certificate], name: &[u8]| {
            chain
                .iter()
                .any(|it| memchr::memmem::find(it, name).is_some())
        };
        let mut all = self.0.iter();
        let wanted = all.find(|it| authorities.iter().any(|name| names(&it.cert, name)));
        wanted.or(self.0.first()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// Verifies servers as Go does: a certificate that is itself trusted needs no authority, and may be one.
#[derive(Debug)]
struct Verifier {
    is_verified: bool,
    roots: RootCertStore,
    trusted: Vec<Certificate>,
    provider: Arc<CryptoProvider>,
}

/// Returns whether a certificate only lacks a chain. webpki checks the dates before it reports these errors.
fn lacks_only_a_chain(error: &rustls::Error) -> bool {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
            matches!(
                other.0.downcast_ref(),
                Some(webpki::Error::CaUsedAsEndEntity)
            )
        }
        _ => false,
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.is_verified {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let algorithms = self.provider.signature_verification_algorithms.all;
            match verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                algorithms,
            ) {
                Err(error) if lacks_only_a_chain(&error) && self.trusted.contains(certificate) => {}
                verified => verified?,
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match self.is_verified {
            true => crypto::verify_tls12_signature(message, certificate, signature, algorithms),
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match self.is_verified {
            true => crypto::verify_tls13_signature(message, certificate, signature, algorithms),
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
