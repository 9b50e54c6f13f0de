//! Connections with TLS to managers on other machines.

use std::{future::poll_fn, io, pin::Pin, sync::Arc, task::Poll};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, ProtocolVersion, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tokio::{io::AsyncBufRead as _, net::TcpStream};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{Error, pem, tcp};

/// The certificates and the key for mutual TLS between a client and a manager, in PEM format.
#[derive(Clone)]
pub struct Certificates {
    /// The root certificates that may have signed the certificate of the manager.
    pub ca: Vec<u8>,
    /// The certificate of the client, followed by any intermediate certificates.
    pub chain: Vec<u8>,
    /// The private key of the client.
    pub key: Vec<u8>,
}

impl Certificates {
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let unusable = |name| move |reason: String| Error::Certificate { name, reason };
        let ca = unusable("root certificate of the manager");
        let mut roots = RootCertStore::empty();
        for root in certificates(&self.ca).map_err(ca)? {
            roots.add(root).map_err(|error| ca(error.to_string()))?;
        }
        let certificate = unusable("certificate of this client");
        let chain = certificates(&self.chain).map_err(certificate)?;
        let private_key = unusable("private key of this client");
        let key = PrivateKeyDer::from_pem_slice(&pem::clean(&self.key).map_err(private_key)?)
            .map_err(|error| private_key(format!("it is not valid PEM: {error}")))?;
        let builder = ClientConfig::builder_with_provider(skep_keys::provider());
        let mut config = builder
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                let builder = builder.with_root_certificates(roots);
                builder.with_client_auth_cert(chain, key)
            })
            .map_err(|error| match (error.to_string(), error) {
                (text, rustls::Error::InvalidCertificate(_)) => {
                    certificate(pem::explain(&text).map_or(text, str::to_owned))
                }
                (text, _) => private_key(text),
            })?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates =
        CertificateDer::pem_slice_iter(&pem::clean(file)?).collect::<Result<Vec<_>, _>>();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err("it has no PEM certificate".to_owned()),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(format!("it is not valid PEM: {error}")),
    }
}

/// Connects to the manager at `addr`, which is `HOST:PORT`. The errors are texts for people.
pub(crate) async fn dial(
    addr: &str,
    config: Arc<ClientConfig>,
) -> io::Result<TlsStream<TcpStream>> {
    let server = server_name(addr);
    let server = server.ok_or_else(|| io::Error::other("the name of the host is not valid"))?;
    let stream = tcp::connect(addr).await?;
    let stream = TlsConnector::from(config).connect(server, stream).await;
    let mut stream = stream.map_err(explain)?;
    accepted(&mut stream).await.map_err(explain)?;
    Ok(stream)
}

/// Waits until the manager has accepted the certificate of this client. In TLS 1.3, the manager checks it after the
/// client has completed its handshake. The manager then sends either session tickets or an alert. If the client sent
/// requests earlier, the alert could get lost.
async fn accepted(stream: &mut TlsStream<TcpStream>) -> io::Result<()> {
    let is_accepted = |stream: &TlsStream<TcpStream>| {
        let session = stream.get_ref().1;
        session.protocol_version() != Some(ProtocolVersion::TLSv1_3)
            || session.tls13_tickets_received() > 0
    };
    poll_fn(|cx| {
        let read = Pin::new(&mut *stream).poll_fill_buf(cx);
        match read.map_ok(<[u8]>::is_empty) {
            Poll::Ready(Ok(true)) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(read) => Poll::Ready(read.map(drop)),
            Poll::Pending if is_accepted(stream) => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Returns the host in `addr`, which must be in the certificate of the server.
fn server_name(addr: &str) -> Option<ServerName<'static>> {
    let (host, _) = addr.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).ok()
}

/// Describes the problem of a TLS connection for people.
fn explain(error: io::Error) -> io::Error {
    use rustls::Error as Tls;
    let tls = error
        .get_ref()
        .and_then(|error| error.downcast_ref::<Tls>());
    let text = match tls {
        Some(Tls::InvalidCertificate(problem)) => match problem {
            // `BadSignature` occurs if the CA has the same name but a different key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the given root certificate has not signed the certificate of the manager"
                    .to_owned()
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the certificate of the manager has expired".to_owned()
            }
            problem => {
                let problem = problem.to_string();
                let cause = pem::explain(&problem).unwrap_or(&problem);
                format!("the certificate of the manager cannot be used: {cause}")
            }
        },
        Some(Tls::AlertReceived(alert)) => match alert {
            AlertDescription::NoApplicationProtocol => {
                "the port belongs to another service, such as the Docker API".to_owned()
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the manager does not trust the CA that has signed the certificate of this client"
                    .to_owned()
            }
            AlertDescription::CertificateExpired => {
                "the certificate of this client has expired, or is not valid yet".to_owned()
            }
            AlertDescription::UnsupportedCertificate => {
                "the certificate of this client is not for clients; its extended key usage must be clientAuth"
                    .to_owned()
            }
            alert => format!("the manager refuses the connection: {alert:?}"),
        },
        Some(Tls::InvalidMessage(_)) => "the port does not speak TLS".to_owned(),
        _ if error.kind() == io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        _ => return error,
    };
    io::Error::other(text)
}

#[cfg(test)]
mod tests;
