//! Reads from a registry: the part of the distribution specification that pulling needs.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use reqwest::{
    Client, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE},
    redirect::Policy,
};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use skep_model::image::{DOCKER_HUB, Reference};

use crate::{Credentials, Error, digest::Digest, error::invalid, manifest::MAX_DOCUMENT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for a registry that sends no data.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest answer of an authorisation server.
const MAX_TOKEN: u64 = 1 << 20;
/// How much of an error's text is read.
const MAX_ERROR: u64 = 4096;

/// The largest number of redirects of one request.
const MAX_REDIRECTS: usize = 10;

const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";

/// Creates the client for all registries. It trusts the root certificates of the system, and it observes `HTTPS_PROXY`
/// and `NO_PROXY`.
pub(crate) fn client() -> Result<Client, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        // This is only a warning, because registries on this machine work without TLS.
        tracing::warn!(
            "this system has no root certificates, so no registry can be trusted; install `ca-certificates`"
        );
    }
    client_that_trusts(roots)
}

fn client_that_trusts(roots: RootCertStore) -> Result<Client, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let failed =
        |error: &dyn std::fmt::Display| invalid!("cannot prepare TLS for registries: {error}");
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let tls = tls
        .map_err(|error| failed(&error))?
        .with_root_certificates(roots);
    let client = Client::builder()
        .tls_backend_preconfigured(tls.with_no_client_auth())
        // `Registry::send` follows them, because it knows who may see the credentials.
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")));
    client.build().map_err(|error| failed(&error))
}

/// A repository in a registry.
#[derive(Debug)]
pub(crate) struct Registry {
    client: Client,
    /// `https://HOST/v2/REPOSITORY`.
    base: String,
    host: String,
    repository: String,
    credentials: Credentials,
    /// The value of the header `Authorization`.
    authorization: Mutex<Option<String>>,
}

impl Registry {
    pub(crate) fn new(
        client: Client,
        reference: &Reference<'_>,
        credentials: &Credentials,
        insecure: &[String],
    ) -> Self {
        let host = match reference.registry() {
            DOCKER_HUB => "registry-1.docker.io",
            host => host,
        };
        let scheme = if is_insecure(host, insecure) {
            "http"
        } else {
            "https"
        };
        let repository = reference.repository();
        Self {
            client,
            base: format!("{scheme}://{host}/v2/{repository}"),
            host: host.to_owned(),
            repository,
            authorization: Mutex::new(match credentials {
                Credentials::RegistryToken(token) => Some(format!("Bearer {token}")),
                _ => None,
            }),
            credentials: credentials.clone(),
        }
    }

    /// Returns the manifest or index with this tag or digest.
    pub(crate) async fn manifest(&self, version: &str) -> Result<Vec<u8>, Error> {
        let url = format!("{}/manifests/{version}", self.base);
        let response = self
            .get(|client| client.get(&url).header(ACCEPT, MANIFESTS))
            .await?;
        self.read(response, MAX_DOCUMENT).await
    }

    /// Returns a small piece of content.
    pub(crate) async fn document(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let response = self.content(digest, 0).await?;
        self.read(response, MAX_DOCUMENT).await
    }

    /// Requests content from this offset. A registry without support for range requests sends the whole content.
    pub(crate) async fn content(&self, digest: &Digest, position: u64) -> Result<Response, Error> {
        let url = format!("{}/blobs/{digest}", self.base);
        self.get(|client| match position {
            0 => client.get(&url),
            _ => client.get(&url).header(RANGE, format!("bytes={position}-")),
        })
        .await
    }

    /// Sends a request, and gets a token first if the registry asks for one.
    async fn get(&self, request: impl Fn(&Client) -> RequestBuilder) -> Result<Response, Error> {
        let mut is_authorized = false;
        loop {
            let mut built = request(&self.client);
            if let Some(value) = &*self.authorization.lock() {
                built = built.header(AUTHORIZATION, value);
            }
            let response = self.send(built).await?;
            let is_own =
                Url::parse(&self.base).is_ok_and(|base| is_same_server(&base, response.url()));
            match response.status() {
                status if status.is_success() => return Ok(response),
                // A token can also expire during a long download. Another server could name any address for logins.
                StatusCode::UNAUTHORIZED if !is_authorized && is_own => {
                    let value = self.authorize(response.headers()).await?;
                    *self.authorization.lock() = Some(value);
                    is_authorized = true;
                }
                _ => return Err(self.refused(response).await),
            }
        }
    }

    /// Sends a request and follows redirects. Only the server that it is meant for receives its credentials.
    async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        let first = request.build().map_err(|error| self.failed(error))?;
        let mut url = first.url().clone();
        for _ in 0..=MAX_REDIRECTS {
            let is_same = is_same_server(first.url(), &url);
            let Some(mut request) = first
                .try_clone()
                .filter(|it| is_same || it.body().is_none())
            else {
                return Err(Error::Denied(format!(
                    "{}: the login leads to another server",
                    self.host
                )));
            };
            if !is_same {
                request.headers_mut().remove(AUTHORIZATION);
            }
            *request.url_mut() = url;
            let response = self
                .client
                .execute(request)
                .await
                .map_err(|error| self.failed(error))?;
            let location = response
                .headers()
                .get(LOCATION)
                .filter(|_| response.status().is_redirection());
            match location.and_then(|it| response.url().join(it.to_str().ok()?).ok()) {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(Error::Registry(format!(
            "{}: more than {MAX_REDIRECTS} redirects",
            self.host
        )))
    }

    /// Answers the challenge of a registry. Returns the value of the header `Authorization`.
    async fn authorize(&self, headers: &HeaderMap) -> Result<String, Error> {
        let denied = |reason: &str| Error::Denied(format!("{}: {reason}", self.host));
        let texts = headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        for text in texts {
            for challenge in http_auth::parse_challenges(text).unwrap_or_default() {
                let parameter = |name: &str| {
                    let mut all = challenge.params.iter();
                    let found = all.find(|(key, _)| key.eq_ignore_ascii_case(name));
                    found.map(|(_, value)| value.to_unescaped())
                };
                if challenge.scheme.eq_ignore_ascii_case("bearer") {
                    let realm =
                        parameter("realm").ok_or_else(|| denied("the challenge has no realm"))?;
                    let scope = parameter("scope")
                        .unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                    let service = parameter("service").unwrap_or_default();
                    return self.token(&realm, &service, &scope).await;
                }
                if let (true, Credentials::Password { user, password }) = (
                    challenge.scheme.eq_ignore_ascii_case("basic"),
                    &self.credentials,
                ) {
                    use base64::Engine as _;
                    let pair =
                        base64::prelude::BASE64_STANDARD.encode(format!("{user}:{password}"));
                    return Ok(format!("Basic {pair}"));
                }
            }
        }
        Err(denied(
            "the registry needs a login; use --with-registry-auth",
        ))
    }

    /// Gets a token from an authorisation server.
    async fn token(&self, realm: &str, service: &str, scope: &str) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Token {
            token: Option<String>,
            access_token: Option<String>,
        }
        let denied = |reason: &str| Error::Denied(format!("{}: {reason}", self.host));
        let url = Url::parse(realm).map_err(|_| denied("the address for logins is not valid"))?;
        if self.base.starts_with("https:") && url.scheme() != "https" {
            return Err(denied("the address for logins is not encrypted"));
        }
        let request = match &self.credentials {
            Credentials::IdentityToken(token) => self.client.post(url).form(&[
                ("grant_type", "refresh_token"),
                ("client_id", "skep"),
                ("service", service),
                ("scope", scope),
                ("refresh_token", token),
            ]),
            other => {
                let request = self
                    .client
                    .get(url)
                    .query(&[("service", service), ("scope", scope)]);
                match other {
                    Credentials::Password { user, password } => {
                        request.basic_auth(user, Some(password))
                    }
                    _ => request,
                }
            }
        };
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(self.refused(response).await);
        }
        let answer = self.read(response, MAX_TOKEN).await?;
        let token = serde_json::from_slice::<Token>(&answer).ok();
        let token = token.and_then(|answer| answer.token.or(answer.access_token));
        let token = token.ok_or_else(|| denied("the login returned no token"))?;
        Ok(format!("Bearer {token}"))
    }

    async fn read(&self, mut response: Response, limit: u64) -> Result<Vec<u8>, Error> {
        let mut content = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.failed(error))? {
            if (content.len() + chunk.len()) as u64 > limit {
                return Err(invalid!("{} sent more than {limit} bytes", self.host));
            }
            content.extend_from_slice(&chunk);
        }
        Ok(content)
    }

    /// Describes a request that got no answer.
    pub(crate) fn failed(&self, error: reqwest::Error) -> Error {
        // The address of a download can contain a secret.
        let error = error.without_url();
        let mut text = format!("{}: {error}", self.host);
        let mut cause = std::error::Error::source(&error);
        while let Some(next) = cause {
            text.push_str(&format!(": {next}"));
            cause = next.source();
        }
        Error::Registry(text)
    }

    /// Describes an answer that is an error, with the registry's own text.
    async fn refused(&self, mut response: Response) -> Error {
        #[derive(Deserialize)]
        struct Body {
            errors: Vec<Item>,
        }
        #[derive(Deserialize)]
        struct Item {
            #[serde(default)]
            code: String,
            #[serde(default)]
            message: String,
        }
        let mut body = Vec::new();
        while let Ok(Some(chunk)) = response.chunk().await {
            let room = MAX_ERROR as usize - body.len();
            body.extend_from_slice(&chunk[..chunk.len().min(room)]);
            if chunk.len() >= room {
                break;
            }
        }
        let items =
            serde_json::from_slice::<Body>(&body).map_or_else(|_| Vec::new(), |body| body.errors);
        let told = items.first().map(|item| match &*item.message {
            "" => item.code.clone(),
            message => message.to_owned(),
        });
        let status = response.status();
        let told = told.unwrap_or_else(|| status.to_string());
        let text = format!("{}: {told}", self.host);
        match status {
            StatusCode::NOT_FOUND => Error::NotFound(text),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied(text),
            _ => Error::Registry(text),
        }
    }
}

/// Whether `to` is on the server of `from`, perhaps with TLS instead of without.
fn is_same_server(from: &Url, to: &Url) -> bool {
    from.host() == to.host()
        && from.port() == to.port()
        && [from.scheme(), "https"].contains(&to.scheme())
}

/// Returns whether a registry is reached without TLS.
fn is_insecure(host: &str, insecure: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => host.split(':').next().unwrap_or(host),
    };
    let address = name.parse::<std::net::IpAddr>();
    let is_local = name == "localhost" || address.is_ok_and(|address| address.is_loopback());
    is_local || insecure.iter().any(|known| known == host || known == name)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use tokio_rustls::TlsAcceptor;

    use super::*;

    #[tokio::test]
    async fn only_registries_with_a_trusted_certificate_are_asked() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(tls));
            while let Ok((connection, _)) = listener.accept().await {
                if let Ok(mut connection) = acceptor.accept(connection).await {
                    let _ = connection.read(&mut [0; 4096]).await;
                    let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
                    let _ = connection.write_all(answer).await;
                }
            }
        });
        let manifest = async |client: Client| {
            let name = format!("lab:{port}/app:1");
            let reference = Reference::parse(&name).unwrap();
            let mut registry = Registry::new(client, &reference, &Credentials::Anonymous, &[]);
            assert!(registry.base.starts_with("https://lab"));
            registry.base = format!("https://localhost:{port}/v2/app");
            registry.manifest("1").await
        };
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let trusting = client_that_trusts(roots).unwrap();
        assert_eq!(manifest(trusting).await.unwrap(), b"{}");
        let error = manifest(client().unwrap()).await.unwrap_err().to_string();
        assert!(error.contains("certificate"), "{error}");
        server.abort();
    }

    #[test]
    fn only_local_and_named_registries_are_reached_without_tls() {
        let insecure = ["old:5000".to_owned(), "lab".to_owned()];
        for (host, expected) in [
            ("localhost:5000", true),
            ("127.0.0.1", true),
            ("[::1]:5000", true),
            ("old:5000", true),
            ("old:5001", false),
            ("lab:1", true),
            ("docker.io", false),
            ("localhost.example.com", false),
        ] {
            assert_eq!(is_insecure(host, &insecure), expected, "{host}");
        }
    }
}
