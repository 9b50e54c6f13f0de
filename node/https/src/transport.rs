//! The connections of the ACME client.

use std::{error::Error as StdError, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use reqwest::redirect::Policy;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};

/// The limits of one answer.
const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ANSWER: usize = 1 << 20;

/// A client that trusts the system's root certificates, and those of the settings.
#[derive(Clone)]
pub(crate) struct Transport {
    /// Uses the HTTP proxy of the daemon's environment.
    outward: reqwest::Client,
    /// Makes a new connection to this machine for each request.
    pub local: reqwest::Client,
}

impl Transport {
    /// Blocks.
    pub fn new(roots_in_pem: &str) -> Result<Self, Box<dyn StdError + Send + Sync>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(roots_in_pem.as_bytes()).flatten(),
        );
        let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let builder = || {
            let builder = reqwest::Client::builder()
                .redirect(Policy::none())
                .timeout(TIMEOUT);
            builder.tls_backend_preconfigured(tls.clone())
        };
        Ok(Self {
            outward: builder().build()?,
            local: builder().no_proxy().pool_max_idle_per_host(0).build()?,
        })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, other) = (self.outward.clone(), |error: reqwest::Error| {
            Error::Other(error.into())
        });
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = http::Request::from_parts(parts, body.to_bytes())
                .try_into()
                .map_err(other)?;
            let answer = http::Response::from(client.execute(request).await.map_err(other)?);
            Ok(answer.map(|body| Limited::new(body, MAX_ANSWER)).into())
        })
    }
}
