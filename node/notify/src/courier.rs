//! Sends a request to a receiver.

use std::{error::Error, fmt, io, time::Duration};

use reqwest::{
    Client, Response, StatusCode, Url,
    header::{CONTENT_TYPE, RETRY_AFTER},
    redirect::Policy,
};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::{sync::Mutex, task::spawn_blocking};

use crate::{letter::Letter, message::shorten};

/// The time in which a receiver must answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reading the system's certificates takes a while, so that waits for the first request. A failure repeats it.
static CLIENT: Mutex<Option<Client>> = Mutex::const_new(None);

/// The reason why a letter has not arrived. Its text has no part of the URL, and nothing of the answer, which could repeat it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The receiver may accept other content.
    Refused(StatusCode),
    /// The receiver asks for a pause of this length.
    RateLimited(Duration),
    Other(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(status) => write!(f, "it answers {status}"),
            Self::RateLimited(_) => write!(f, "it answers {}", StatusCode::TOO_MANY_REQUESTS),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

async fn shared_client() -> Result<Client, Box<dyn Error + Send + Sync>> {
    let mut shared = CLIENT.lock().await;
    Ok(match &*shared {
        Some(client) => client.clone(),
        None => shared.insert(spawn_blocking(client).await??).clone(),
    })
}

/// Returns the first cause of an error, and what can be done about one of TLS.
fn explain(error: &(dyn Error + 'static)) -> String {
    let wrapped = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    let inner = wrapped
        .map(|inner| inner as &dyn Error)
        .or_else(|| error.source());
    match (error.downcast_ref(), inner) {
        (Some(rustls::Error::InvalidCertificate(why)), _) => format!(
            "its certificate is not trusted ({why}); it must be valid for its name, and come from a CA that the system of each manager trusts"
        ),
        (Some(rustls::Error::InvalidMessage(_)), _) => {
            "it does not speak TLS on that port".to_owned()
        }
        (_, Some(inner)) => explain(inner),
        (_, None) => error.to_string(),
    }
}

fn client() -> Result<Client, Box<dyn Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = ClientConfig::builder_with_provider(skep_keys::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // A redirect could lead the message into the cluster's own network.
    let builder = Client::builder()
        .redirect(Policy::none())
        .pool_max_idle_per_host(0);
    let builder = builder.user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")));
    Ok(builder.tls_backend_preconfigured(tls).build()?)
}

/// Returns the pause that an answer asks for. Slack has it in a header, and Discord and Telegram also in the body.
async fn retry_after(mut answer: Response) -> Option<Duration> {
    let header = answer.headers().get(RETRY_AFTER);
    let seconds = match header.and_then(|value| value.to_str().ok()?.parse().ok()) {
        Some(seconds) => seconds,
        None => {
            // The first chunk is bounded, and has all of such a short answer.
            let body: Value = serde_json::from_slice(&answer.chunk().await.ok()??).ok()?;
            body.get("parameters").unwrap_or(&body)["retry_after"].as_f64()?
        }
    };
    Duration::try_from_secs_f64(seconds).ok()
}

async fn check(answer: Response) -> Result<(), Failure> {
    let status = answer.status();
    let other = |remark: &str| Failure::Other(format!("it answers {status}{remark}"));
    match status.as_u16() {
        200..300 => Ok(()),
        300..400 => Err(other(", and redirects are not followed")),
        400 | 413 | 414 | 422 => Err(Failure::Refused(status)),
        429 => Err(retry_after(answer)
            .await
            .map_or_else(|| other(""), Failure::RateLimited)),
        _ => Err(other("")),
    }
}

/// Sends a letter.
pub(crate) async fn send(url: &Url, letter: Letter) -> Result<(), Failure> {
    let client = shared_client().await;
    let client = client.map_err(|error| Failure::Other(format!("cannot prepare TLS: {error}")))?;
    let request = match letter.body {
        Some(body) => client
            .post(url.clone())
            .header(CONTENT_TYPE, letter.content_type)
            .body(body),
        None => client.get(url.clone()),
    };
    match request.query(&letter.query).timeout(TIMEOUT).send().await {
        Ok(answer) => check(answer).await,
        Err(error) if error.is_timeout() => Err(Failure::Other(format!(
            "it has not answered within {TIMEOUT:?}"
        ))),
        Err(error) => {
            *CLIENT.lock().await = None;
            let cause = explain(&error.without_url());
            let host = url.host_str().filter(|host| host.contains('.'));
            Err(Failure::Other(shorten(
                &host.map_or(cause.clone(), |host| cause.replace(host, "HOST")),
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_rate_limit_has_the_pause_of_its_header_or_its_body() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        for (rest, milliseconds) in [
            ("retry-after: 65\r\n\r\n", Some(65_000)),
            ("\r\n{\"retry_after\": 1.5}", Some(1500)),
            ("\r\n{\"parameters\": {\"retry_after\": 7}}", Some(7000)),
            ("retry-after: -1\r\n\r\n", None),
            ("\r\n{\"retry_after\": 1e300}", None),
            ("\r\n[]", None),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                let answer = format!("HTTP/1.1 429 Wait\r\n{rest}");
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let (result, ()) = tokio::join!(send(&url, Letter::default()), serve);
            let expected = match milliseconds {
                Some(pause) => Failure::RateLimited(Duration::from_millis(pause)),
                None => Failure::Other("it answers 429 Too Many Requests".to_owned()),
            };
            assert_eq!(result, Err(expected));
        }
    }

    #[tokio::test]
    async fn only_a_success_counts_and_no_error_has_the_url() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hunter2", listener.local_addr().unwrap());
        let secure = url.replace("http", "https");
        for (url, status, expected) in [
            (&url, "204 No Content", None),
            (
                &url,
                "500 hunter2",
                Some("it answers 500 Internal Server Error"),
            ),
            (&url, "302 Found", Some("redirects are not followed")),
            (&url, "nonsense", Some("invalid")),
            (&secure, "400 Bad Request", Some("does not speak TLS")),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                let answer =
                    format!("HTTP/1.1 {status}\r\nlocation: {url}\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let parsed = Url::parse(url).unwrap();
            let (result, ()) = tokio::join!(send(&parsed, Letter::default()), serve);
            assert_eq!(result.is_ok(), expected.is_none(), "{result:?}");
            let error = result
                .err()
                .map(|failure| failure.to_string())
                .unwrap_or_default();
            assert!(error.contains(expected.unwrap_or_default()), "{error}");
            assert!(
                !error.contains("hunter2") && !error.contains("127.0.0.1"),
                "{error}"
            );
        }
    }
}
