//! Connections of users with a key, through whichever manager answers first.

use std::{io, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper_util::rt::TokioIo;
pub use skep_keys::{Credential, Key, Kind, PublicKey, Purpose, Unreadable};
use skep_keys::{greeting, is_other_server};
use skep_proto::skep::Greeting;
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::client::TlsStream;
use tonic::{Status, transport::Endpoint};

use crate::{Client, Error, connection::KEEPALIVE, tcp};

/// The start of an address in [`Error::Unreachable`].
pub const SCHEME: &str = "skep://";

/// The time limit for a greeting. A manager without a leader waits four seconds for one.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The time after which the next address is tried too.
const HEAD_START: Duration = Duration::from_millis(150);

/// A connection that a manager has accepted.
#[derive(Debug)]
pub struct Greeted {
    /// The stream, for the purpose that it was opened with.
    pub stream: TlsStream<TcpStream>,
    /// The user and the rights.
    pub greeting: Greeting,
    /// The address of the manager.
    pub address: String,
}

fn unreachable(address: &str, reason: String) -> Error {
    Error::Unreachable {
        sockets: vec![format!("{SCHEME}{address}").into()],
        reason,
        is_forbidden: false,
    }
}

/// Waits for a greeting that accepts the client.
async fn accepted<T>(
    address: &str,
    greeted: impl Future<Output = io::Result<(T, Greeting)>>,
) -> Result<(T, Greeting), Error> {
    let reason = match timeout(TIMEOUT, greeted).await {
        Ok(Ok((stream, greeting))) if greeting.refusal.is_empty() => return Ok((stream, greeting)),
        Ok(Ok((_, greeting))) if greeting.is_final => {
            return Err(Status::unauthenticated(greeting.refusal).into());
        }
        Ok(Ok((_, greeting))) => greeting.refusal,
        Ok(Err(error)) if is_other_server(&error) => {
            "the key or invitation is for another cluster".to_owned()
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            "the port belongs to another service".to_owned()
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    Err(unreachable(address, reason))
}

/// Connects to one manager.
///
/// # Errors
/// [`Error::Refused`] if all managers would refuse the key, and otherwise [`Error::Unreachable`].
pub async fn dial_at(
    address: &str,
    credential: &Credential,
    purpose: Purpose,
) -> Result<Greeted, Error> {
    let greeted = async {
        let stream = tcp::connect(address).await?;
        let mut stream = skep_keys::connect(stream, credential, purpose).await?;
        let greeting = greeting::read(&mut stream).await?;
        Ok((stream, greeting))
    };
    let (stream, greeting) = accepted(address, Box::pin(greeted)).await?;
    let address = address.to_owned();
    Ok(Greeted {
        stream,
        greeting,
        address,
    })
}

/// Connects to any manager. The earlier addresses get a head start.
///
/// # Errors
/// Those of [`dial_at`].
pub async fn dial(credential: &Credential, purpose: Purpose) -> Result<Greeted, Error> {
    let (mut untried, mut attempts) = (credential.addresses.iter(), FuturesUnordered::new());
    let (mut tried, mut reasons) = (Vec::new(), Vec::new());
    loop {
        attempts.extend(
            untried
                .next()
                .map(|address| dial_at(address, credential, purpose)),
        );
        let ended = tokio::select! {
            ended = attempts.next() => ended,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
        };
        match ended {
            Some(Err(Error::Unreachable {
                sockets, reason, ..
            })) => {
                tried.extend(sockets);
                reasons.extend((!reasons.contains(&reason)).then_some(reason));
            }
            Some(decided) => return decided,
            None => break,
        }
    }
    Err(Error::Unreachable {
        sockets: tried,
        reason: reasons.join("; "),
        is_forbidden: false,
    })
}

/// Lets `key` take the place of an invitation. Repeating this with the same key does no harm.
///
/// # Errors
/// Those of [`dial_at`].
pub async fn log_in(invitation: &Credential, key: Key) -> Result<(Credential, Greeting), Error> {
    let Greeted {
        mut stream,
        address,
        ..
    } = dial(invitation, Purpose::Login).await?;
    let registered = async {
        stream.write_all(&key.public().0).await?;
        stream.flush().await?;
        Ok(((), greeting::read(&mut stream).await?))
    };
    let ((), greeting) = accepted(&address, registered).await?;
    let mut credential = Credential {
        kind: Kind::Key,
        key,
        ..invitation.clone()
    };
    learn(&mut credential, &address, &greeting);
    Ok((credential, greeting))
}

/// Gives a credential the addresses that the managers have now. The one that has answered comes first.
fn learn(credential: &mut Credential, address: &str, greeting: &Greeting) {
    let known = if greeting.addresses.is_empty() {
        &credential.addresses
    } else {
        &greeting.addresses
    };
    let others = known
        .iter()
        .filter(|other| *other != address && skep_keys::is_address(other));
    let all = [address.to_owned()].into_iter().chain(others.cloned());
    credential.addresses = all.take(skep_keys::MAX_ADDRESSES).collect();
}

impl Client {
    /// Connects with the key of a user, and updates the addresses in `credential`. If the connection breaks, the next
    /// call tries all managers again.
    ///
    /// # Errors
    /// Those of [`dial_at`].
    pub async fn connect_with_key(credential: &mut Credential) -> Result<(Self, Greeting), Error> {
        let Greeted {
            stream,
            greeting,
            address,
        } = dial(credential, Purpose::Control).await?;
        learn(credential, &address, &greeting);
        let (mut first, credential) = (Some(stream), credential.clone());
        let connector = tower::service_fn(move |_| {
            let (first, credential) = (first.take(), credential.clone());
            Box::pin(async move {
                Ok::<_, Error>(TokioIo::new(match first {
                    Some(stream) => stream,
                    None => dial(&credential, Purpose::Control).await?.stream,
                }))
            })
        });
        let channel = Endpoint::from_static("http://localhost")
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .connect_with_connector(connector)
            .await
            .map_err(|error| Error::unreachable(&[format!("{SCHEME}{address}").into()], &error))?;
        Ok((Self::new(channel), greeting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_that_names_no_addresses_makes_a_key_forget_none() {
        let mut credential = Credential {
            kind: Kind::Key,
            addresses: vec!["a:1".to_owned(), "b:1".to_owned()],
            server: PublicKey([0; 32]),
            key: Key([0; 32]),
        };
        learn(&mut credential, "b:1", &Greeting::default());
        assert_eq!(credential.addresses, ["b:1", "a:1"]);
        let addresses = vec!["c:1".to_owned(), "b:1".to_owned(), "a/:1".to_owned()];
        learn(
            &mut credential,
            "b:1",
            &Greeting {
                addresses,
                ..Default::default()
            },
        );
        assert_eq!(credential.addresses, ["b:1", "c:1"]);
    }
}
