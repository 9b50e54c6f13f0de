//! The connections of the ACME client.

use std::{error::Error as StdError, pin::Pin, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use reqwest::redirect::Policy;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use serde_json::Value;
use skep_proto::skep::domain_record::Cause;
use tokio::task::spawn_blocking;

use crate::failure::Failure;

/// The limits of one answer.
const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ANSWER: usize = 1 << 20;
/// The longest `Retry-After` that counts, in seconds. The rate limits of Let's Encrypt last up to a week.
const MAX_RETRY_AFTER: i64 = 7 * 24 * 3600;

/// A client that trusts the system's root certificates, and those of the settings.
#[derive(Clone)]
pub(crate) struct Transport {
    /// Uses the HTTP proxy of the daemon's environment.
    outward: reqwest::Client,
    /// Makes a new connection to this machine for each request.
    pub local: reqwest::Client,
}

impl Transport {
    pub async fn new(roots_in_pem: &str) -> Result<Self, Failure> {
        let roots = roots_in_pem.to_owned();
        let built = spawn_blocking(move || Self::build(&roots)).await;
        built
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| Failure::new(Cause::Other, error))
    }

    /// Blocks.
    fn build(roots_in_pem: &str) -> Result<Self, Box<dyn StdError + Send + Sync>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(roots_in_pem.as_bytes()).flatten(),
        );
        let tls = ClientConfig::builder_with_provider(skep_keys::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let builder = || {
            let builder = reqwest::Client::builder()
                .user_agent("skep")
                .redirect(Policy::none())
                .timeout(TIMEOUT);
            builder.tls_backend_preconfigured(tls.clone())
        };
        Ok(Self {
            outward: builder().build()?,
            local: builder().no_proxy().pool_max_idle_per_host(0).build()?,
        })
    }

    /// Returns the directory of an ACME server.
    pub async fn directory(&self, url: &str) -> Result<Value, Failure> {
        let answer = self.get(url).await?;
        let directory = serde_json::from_slice::<Value>(answer.body()).unwrap_or_default();
        if ["newNonce", "newAccount", "newOrder"]
            .iter()
            .all(|name| directory[*name].is_string())
        {
            return Ok(directory);
        }
        let status = answer.status();
        let detail = format!(
            "{url} is not an ACME directory, so check `--acme-server`; its status is {status}"
        );
        Err(Failure::new(Cause::Other, detail))
    }

    pub async fn get(&self, url: &str) -> Result<Response<Bytes>, Failure> {
        self.send(self.outward.get(url).build()).await
    }

    /// Fails if the CA is overloaded. The ACME client would drop the status and the headers of such an answer.
    async fn send(
        &self,
        request: reqwest::Result<reqwest::Request>,
    ) -> Result<Response<Bytes>, Failure> {
        let request = request.map_err(|error| Failure::of_error(Cause::Other, &error))?;
        let answer = self.outward.execute(request).await;
        let answer = answer.map_err(|error| Failure::of_error(Cause::NoAuthority, &error))?;
        let (parts, body) = Response::<reqwest::Body>::from(answer).into_parts();
        let body = Limited::new(body, MAX_ANSWER).collect().await;
        let body = body
            .map_err(|error| Failure::of_error(Cause::NoAuthority, &*error))?
            .to_bytes();
        if parts.status == StatusCode::TOO_MANY_REQUESTS || parts.status.is_server_error() {
            return Err(Failure::of_status(
                parts.status,
                &body,
                retry_at(&parts.headers, Timestamp::now()),
            ));
        }
        Ok(Response::from_parts(parts, body))
    }
}

/// Returns the time that the header `Retry-After` names, in seconds since 1970.
pub(crate) fn retry_at(headers: &HeaderMap, now: Timestamp) -> Option<i64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    // Rounding down would make the retry early.
    let now = now.as_second() + 1;
    let seconds = match value.parse::<i64>() {
        Ok(seconds) => seconds,
        Err(_) => {
            DateTimeParser::new()
                .parse_timestamp(value)
                .ok()?
                .as_second()
                - now
        }
    };
    Some(now + seconds.clamp(0, MAX_RETRY_AFTER))
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = http::Request::from_parts(parts, body.to_bytes());
            let answer = transport.send(request.try_into()).await;
            let (parts, body) = answer
                .map_err(|failure| Error::Other(Box::new(failure)))?
                .into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_delay_or_a_date() {
        for (value, expected) in [
            ("5", Some(106)),
            ("-5", Some(101)),
            ("9223372036854775807", Some(101 + MAX_RETRY_AFTER)),
            ("Thu, 01 Jan 1970 00:10:00 GMT", Some(600)),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            assert_eq!(
                retry_at(&headers, Timestamp::from_second(100).unwrap()),
                expected,
                "{value}"
            );
        }
    }
}
