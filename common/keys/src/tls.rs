//! The handshake. The client accepts one key. The manager accepts any, and looks it up afterwards.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    ServerConnection, SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::verify_tls13_signature_with_raw_key,
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{Credential, Key, PublicKey};

/// The protocol that a client speaks on its connection, after the manager has greeted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The control API, in HTTP/2.
    Control,
    /// The Docker API, in HTTP/1.1.
    Docker,
    /// The client of an invitation sends its public key, and gets a second greeting.
    Login,
    /// Nothing. The manager greets any key, so that an admin can try the way to it.
    Probe,
}

impl Purpose {
    const ALL: [Self; 4] = [Self::Control, Self::Docker, Self::Login, Self::Probe];

    /// Returns its name in ALPN.
    fn protocol(self) -> Vec<u8> {
        match self {
            Self::Control => "skep-control/1".into(),
            Self::Docker => "skep-docker/1".into(),
            Self::Login => "skep-login/1".into(),
            Self::Probe => "skep-probe/1".into(),
        }
    }
}

/// Returns the settings of a manager.
///
/// # Errors
/// If the provider lacks TLS 1.3.
pub fn server_config(key: &Key) -> Result<Arc<ServerConfig>, Error> {
    let own = AlwaysResolvesServerRawPublicKeys::new(key.for_tls());
    let mut config = ServerConfig::builder_with_provider(crate::provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(Verifier(None)))
        .with_cert_resolver(Arc::new(own));
    config.alpn_protocols = Purpose::ALL.map(Purpose::protocol).into();
    // Each connection must prove its key.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Returns the key that a client has proved to have, and its purpose.
pub fn peer(connection: &ServerConnection) -> Option<(PublicKey, Purpose)> {
    let key = PublicKey::of(connection.peer_certificates()?.first()?)?;
    let protocol = connection.alpn_protocol()?;
    let mut purposes = Purpose::ALL.into_iter();
    Some((key, purposes.find(|known| known.protocol() == protocol)?))
}

/// Makes the handshake of a client.
///
/// # Errors
/// Those of the stream and of TLS. See also [`is_other_server`].
pub async fn connect(
    stream: TcpStream,
    credential: &Credential,
    purpose: Purpose,
) -> io::Result<TlsStream<TcpStream>> {
    let own = AlwaysResolvesClientRawPublicKeys::new(credential.key.for_tls());
    let mut config = ClientConfig::builder_with_provider(crate::provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier(Some(credential.server))))
        .with_client_cert_resolver(Arc::new(own));
    config.alpn_protocols = vec![purpose.protocol()];
    config.resumption = Resumption::disabled();
    let name = ServerName::from(stream.peer_addr()?.ip());
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, stream).await
}

/// Whether [`connect`] has failed because the manager has another key than the credential names.
pub fn is_other_server(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::InvalidCertificate(_)))
}

/// Accepts only this key, or any.
#[derive(Debug)]
struct Verifier(Option<PublicKey>);

impl Verifier {
    fn check(&self, shown: &[u8]) -> Result<(), Error> {
        let shown = PublicKey::of(shown).ok_or(CertificateError::BadEncoding)?;
        match self.0.is_none_or(|wanted| wanted == shown) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The methods that both kinds of verifiers have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("only TLS 1.3 is offered".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = crate::provider().signature_verification_algorithms;
            let key = SubjectPublicKeyInfoDer::from(shown.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Verifier {
    signatures!();

    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use rustls::sign::CertifiedKey;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::Kind;

    /// Returns what the server learns, and the result of the client.
    async fn meet<T>(
        server: &Key,
        client: impl AsyncFnOnce(TcpStream) -> T,
    ) -> (Option<(PublicKey, Purpose)>, T) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
        let accept = async {
            let acceptor = TlsAcceptor::from(server_config(server).unwrap());
            let accepted = acceptor.accept(listener.accept().await.unwrap().0).await;
            peer(accepted.ok()?.get_ref().1)
        };
        tokio::join!(accept, client(stream.unwrap()))
    }

    #[tokio::test]
    async fn a_client_accepts_only_its_server_which_learns_its_key() {
        let (server, key) = (Key::generate(), Key::generate());
        let credential = Credential {
            kind: Kind::Key,
            addresses: Vec::new(),
            server: server.public(),
            key: key.clone(),
        };
        let client = async |stream| connect(stream, &credential, Purpose::Docker).await;
        let (seen, connected) = meet(&server, client).await;
        assert_eq!(seen, Some((key.public(), Purpose::Docker)));
        connected.unwrap();
        let (seen, connected) = meet(&Key::generate(), client).await;
        assert_eq!(seen, None);
        assert!(is_other_server(&connected.unwrap_err()));
    }

    #[tokio::test]
    async fn a_public_key_alone_opens_nothing() {
        let (server, user, stranger) = (Key::generate(), Key::generate(), Key::generate());
        let forged = CertifiedKey::new(user.for_tls().cert.clone(), stranger.for_tls().key.clone());
        let mut config = ClientConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier(None)))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                forged.into(),
            )));
        config.alpn_protocols = vec![Purpose::Control.protocol()];
        let connector = TlsConnector::from(Arc::new(config));
        let name = ServerName::try_from("a").unwrap();
        let (seen, connected) = meet(&server, async |stream| {
            connector.connect(name, stream).await
        })
        .await;
        // The client ends its handshake before the server checks it.
        connected.unwrap();
        assert_eq!(seen, None);
    }
}
