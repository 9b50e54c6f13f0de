use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use rustls::{ServerConfig, server::WebPkiClientVerifier};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::*;

type Ca = CertifiedIssuer<'static, KeyPair>;

fn ca(name: &str) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}

/// Returns a certificate and its key, as PEM. The certificate is valid for `host`, and expired if `is_expired`.
fn issue(
    ca: &Ca,
    usage: ExtendedKeyUsagePurpose,
    host: &str,
    is_expired: bool,
) -> (String, String) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.extended_key_usages = vec![usage];
    if is_expired {
        params.not_after = (SystemTime::now() - Duration::from_secs(60)).into();
    }
    let certificate = params.signed_by(&key, ca).unwrap();
    (certificate.pem(), key.serialize_pem())
}

/// Accepts one client whose certificate was signed by `clients`. Answers its first byte with one byte.
async fn serve(listener: TcpListener, (chain, key): (String, String), clients: &Ca, alpn: &str) {
    let mut roots = RootCertStore::empty();
    roots.add(clients.der().clone()).unwrap();
    let provider = skep_keys::provider();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.unwrap())
        .with_single_cert(
            certificates(chain.as_bytes()).unwrap(),
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        )
        .unwrap();
    config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    let (stream, _) = listener.accept().await.unwrap();
    if let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await {
        let byte = stream.read_u8().await.unwrap();
        stream.write_u8(byte).await.unwrap();
    }
}

#[tokio::test]
async fn a_connection_that_fails_says_why() {
    let (own, other, same_name) = (ca("own"), ca("other"), ca("own"));
    let server =
        |ca, host, is_expired| issue(ca, ExtendedKeyUsagePurpose::ServerAuth, host, is_expired);
    let client = |ca, is_expired| issue(ca, ExtendedKeyUsagePurpose::ClientAuth, "ann", is_expired);
    let good = || server(&own, "127.0.0.1", false);
    for (server, client, alpn, expected) in [
        (good(), client(&own, false), "h2", None),
        (
            server(&other, "127.0.0.1", false),
            client(&own, false),
            "h2",
            Some("the given root certificate has not signed"),
        ),
        (
            server(&same_name, "127.0.0.1", false),
            client(&own, false),
            "h2",
            Some("the given root certificate has not signed"),
        ),
        (
            good(),
            client(&same_name, false),
            "h2",
            Some("does not trust the CA"),
        ),
        (
            server(&own, "127.0.0.1", true),
            client(&own, false),
            "h2",
            Some("the certificate of the manager has expired"),
        ),
        (
            server(&own, "manager-1", false),
            client(&own, false),
            "h2",
            Some("only valid for DnsName(\"manager-1\")"),
        ),
        (
            good(),
            client(&other, false),
            "h2",
            Some("does not trust the CA"),
        ),
        (good(), good(), "h2", Some("is not for clients")),
        (
            good(),
            client(&own, true),
            "h2",
            Some("the certificate of this client has expired"),
        ),
        (
            good(),
            client(&own, false),
            "http/1.1",
            Some("another service"),
        ),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let certificates = Certificates {
            ca: own.pem().into_bytes(),
            chain: client.0.into_bytes(),
            key: client.1.into_bytes(),
        };
        let config = certificates.config().unwrap();
        let dialled = async {
            let mut stream = dial(&addr, config).await?;
            stream.write_u8(b'x').await?;
            stream.read_u8().await
        };
        let ((), answer) = tokio::join!(serve(listener, server, &own, alpn), dialled);
        match (answer, expected) {
            (Ok(byte), None) => assert_eq!(byte, b'x'),
            (Err(error), Some(expected)) => {
                assert!(error.to_string().contains(expected), "{error}");
            }
            (answer, expected) => panic!("{answer:?} instead of {expected:?}"),
        }
    }
}

#[test]
fn the_server_is_named_by_its_host() {
    for (addr, name) in [
        ("manager-1:4243", Some("manager-1")),
        ("192.0.2.1:4243", Some("192.0.2.1")),
        ("[2001:db8::1]:4243", Some("2001:db8::1")),
        ("manager 1:4243", None),
        ("manager-1", None),
    ] {
        let found = server_name(addr).map(|found| found.to_str().into_owned());
        assert_eq!(found.as_deref(), name);
    }
}

#[test]
fn a_wrong_file_is_named() {
    let certificates = Certificates {
        ca: b"nothing".to_vec(),
        chain: Vec::new(),
        key: Vec::new(),
    };
    let refused = certificates.config().unwrap_err().to_string();
    assert!(
        refused.contains("root certificate of the manager"),
        "{refused}"
    );
}
