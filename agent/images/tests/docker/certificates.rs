//! The certificates of the registries.

use std::{fs, path::Path, sync::Arc};

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
};
use rustls::{RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier};

type Authority = CertifiedIssuer<'static, KeyPair>;

/// The certificate that a registry presents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tls {
    /// From an authority that the system trusts.
    Public,
    /// From a private authority.
    Private,
    /// From the private authority, which must also have signed the client's certificate.
    Mutual,
    /// Self-signed and marked as an authority, as from `openssl req -x509`. The system trusts it.
    SelfSigned,
    /// Self-signed, trusted and expired.
    Expired,
    /// Self-signed and trusted, for another host.
    Misnamed,
}

/// A file in the registry's directory in `certs.d`.
#[derive(Clone, Copy)]
pub(crate) enum Installed {
    Authority,
    /// The registry's own certificate, without its authority.
    Server,
    Client,
    /// A client certificate from another authority. Its name comes first.
    OtherClient,
    ClientWithoutKey,
}

pub(crate) struct Certificates {
    public: Authority,
    private: Authority,
    self_signed: [Authority; 3],
    server: (Certificate, KeyPair),
}

fn parameters(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut parameters = CertificateParams::new(hosts).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn authority(name: &str, host: &str, last_year: i32) -> Authority {
    let mut parameters = parameters(name, &[host]);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    Authority::self_signed(
        parameters,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}

fn issue(authority: &Authority) -> (Certificate, KeyPair) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let parameters = parameters(
        "leaf",
        &["secure.test", "other.test", "registry-1.docker.io"],
    );
    (parameters.signed_by(&key, authority).unwrap(), key)
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let private = authority("private", "private.test", 4000);
        Self {
            public: authority("public", "public.test", 4000),
            server: issue(&private),
            private,
            self_signed: [
                authority("self-signed", "secure.test", 4000),
                authority("expired", "secure.test", 2001),
                authority("misnamed", "other.test", 4000),
            ],
        }
    }

    /// Returns the certificates that the system trusts.
    pub(crate) fn system(&self) -> String {
        let all = self.self_signed.iter().chain([&self.public]);
        all.map(|authority| authority.pem()).collect()
    }

    pub(crate) fn server(&self, tls: Tls) -> ServerConfig {
        let public = issue(&self.public);
        let own = |at: usize| (self.self_signed[at].der(), self.self_signed[at].key());
        let (certificate, key) = match tls {
            Tls::Public => (public.0.der(), &public.1),
            Tls::Private | Tls::Mutual => (self.server.0.der(), &self.server.1),
            Tls::SelfSigned => own(0),
            Tls::Expired => own(1),
            Tls::Misnamed => own(2),
        };
        let mut roots = RootCertStore::empty();
        roots.add(self.private.der().clone()).unwrap();
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange; see docs/internals/libraries.md"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients = match tls {
            Tls::Mutual => {
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                    .build()
                    .unwrap()
            }
            _ => WebPkiClientVerifier::no_client_auth(),
        };
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![certificate.clone()], key)
            .unwrap()
    }

    pub(crate) fn install(&self, file: Installed, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        let write = |name: &str, text: String| fs::write(directory.join(name), text).unwrap();
        let client = |name: &str, (certificate, key): (Certificate, KeyPair)| {
            write(&format!("{name}.cert"), certificate.pem());
            write(&format!("{name}.key"), key.serialize_pem());
        };
        match file {
            Installed::Authority => write("ca.crt", self.private.pem()),
            Installed::Server => write("server.crt", self.server.0.pem()),
            Installed::Client => client("client", issue(&self.private)),
            Installed::OtherClient => client("another", issue(&self.public)),
            Installed::ClientWithoutKey => write("lonely.cert", issue(&self.private).0.pem()),
        }
    }
}
