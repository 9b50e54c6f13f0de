//! Orders one certificate, with the challenge HTTP-01.

use std::{fmt::Display, time::Duration};

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair};
use skep_client::{
    Client,
    https::{
        Certificate,
        secrets::{self, Content, REFUSED_CONTACT},
    },
};
use skep_model::{https::Domain, labels::Labels};
use skep_proto::skep::domain_record::Cause;
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};

use crate::{
    failure::{Failure, explain, kind, one_line},
    file::CHALLENGES,
    renewal,
    transport::Transport,
    world::{EMAIL, SERVER, THUMBPRINT, World},
};

/// The limits of a whole order, of each wait for the authority, and of the wait for the proxy.
const ORDER_TIME: Duration = Duration::from_secs(180);
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.3)
    .timeout(Duration::from_secs(60));
const PROXY_TIME: Duration = Duration::from_secs(20);
/// The routing mesh chooses a replica at random. With this many requests for each, it misses one in a million times.
const PROBES: usize = 15;

/// The reason why an order has ended.
enum Stop {
    Acme(Error),
    Known(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error {
            Error::Other(other) => match other.downcast::<Failure>() {
                Ok(failure) => Self::Known(*failure),
                Err(other) => Self::Acme(Error::Other(other)),
            },
            error => Self::Acme(error),
        }
    }
}

fn stop(cause: Cause, detail: impl Display) -> Stop {
    Stop::Known(Failure::new(cause, detail))
}

/// Returns a new certificate. It also stores the account, if the cluster has none.
pub(crate) async fn order(
    client: &Client,
    world: &World,
    domain: &Domain,
) -> Result<Certificate, Failure> {
    let ended = timeout(ORDER_TIME, Box::pin(attempt(client, world, domain))).await;
    let problem = match ended.unwrap_or(Err(Stop::Acme(Error::Timeout(None)))) {
        Ok(certificate) => return Ok(certificate),
        Err(Stop::Known(failure)) => return Err(failure),
        Err(Stop::Acme(Error::Api(problem))) => problem,
        Err(Stop::Acme(error @ Error::Timeout(_))) => {
            return Err(Failure::new(Cause::NoAuthority, error));
        }
        Err(Stop::Acme(error)) => return Err(Failure::of_error(Cause::Other, &error)),
    };
    if let Some(account) = world
        .account
        .as_ref()
        .filter(|_| kind(&problem) == "accountDoesNotExist")
    {
        // The next attempt fails in the same way if this does.
        let _ = secrets::remove(client, account.secret_id.clone()).await;
    }
    let found = timeout(PROXY_TIME, lookup_host((domain.as_str(), 80))).await;
    let addresses = Vec::from_iter(
        found
            .into_iter()
            .flatten()
            .flatten()
            .map(|address| address.ip()),
    );
    Err(explain(&problem, &addresses, &world.addresses))
}

async fn attempt(client: &Client, world: &World, domain: &Domain) -> Result<Certificate, Stop> {
    let settings = &world.settings;
    let transport = Transport::new(&settings.acme_roots)
        .await
        .map_err(Stop::Known)?;
    // The ACME client would report a wrong URL only as an error in JSON.
    transport
        .directory(&settings.acme_server)
        .await
        .map_err(Stop::Known)?;
    let account = account(client, world, transport.clone()).await?;
    let probed = timeout(
        PROXY_TIME,
        probe(&transport, domain, account.key_thumbprint(), world.replicas),
    )
    .await;
    probed.map_err(|_| stop(Cause::Proxy, ""))?;

    let mut order = new_order(&account, world, domain).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge
                .ok_or_else(|| stop(Cause::Other, "the CA offers no HTTP-01 challenge"))?
                .set_ready()
                .await?;
        }
    }
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        return Err(refusal(&mut order).await?);
    }
    let (key, request) = signing_request(domain)
        .map_err(|why| stop(Cause::Other, format!("cannot create a key: {why}")))?;
    order.finalize_csr(request.der()).await?;
    let chain = order.poll_certificate(&POLLING).await?;
    let certificate = Certificate::parse(format!("{chain}\n{}", key.serialize_pem()).as_bytes());
    certificate.map_err(|why| stop(Cause::Other, format!("the CA has sent a file, but {why}")))
}

/// Creates a key, and the request for its certificate. The ACME client would choose P-384, which slows each handshake.
fn signing_request(domain: &Domain) -> Result<(KeyPair, CertificateSigningRequest), rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([domain.to_string()])?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key)?;
    Ok((key, request))
}

/// Names the certificate that the order replaces, which exempts it from the rate limits of Let's Encrypt.
async fn new_order(account: &Account, world: &World, domain: &Domain) -> Result<Order, Stop> {
    let names = [Identifier::Dns(domain.to_string())];
    let old = world
        .certificate(domain)
        .filter(|old| old.server.as_ref() == Some(&world.settings.acme_server));
    if let Some(identifier) = old.and_then(|old| renewal::identifier(&old.certificate)) {
        let replacement = NewOrder::new(&names).replaces(identifier);
        match account.new_order(&replacement).await.map_err(Stop::from) {
            // The CA has no ARI, the account is new, or an interrupted order has already named the certificate.
            Err(Stop::Acme(_)) => {}
            result => return result,
        }
    }
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

/// Returns the error of the challenge that has failed.
async fn refusal(order: &mut Order) -> Result<Stop, Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges
            .iter()
            .find_map(|challenge| challenge.error.clone())
        {
            return Ok(Stop::Acme(Error::Api(problem)));
        }
    }
    Ok(stop(Cause::Other, "the CA gives no reason"))
}

async fn account(client: &Client, world: &World, transport: Transport) -> Result<Account, Stop> {
    let builder = || Account::builder_with_http(Box::new(transport.clone()));
    let settings = &world.settings;
    if let Some(stored) = &world.account {
        let credentials = serde_json::from_slice(&stored.credentials).map_err(Error::Json)?;
        return Ok(builder().from_credentials(credentials).await?);
    }
    let contact = format!("mailto:{}", settings.email);
    let contact = Vec::from_iter((!settings.email.is_empty()).then_some(&*contact));
    let mut new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (server, mut labels) = (&settings.acme_server, Labels::new());
    let (account, credentials) = match builder().create(&new, server.clone(), None).await {
        Err(Error::Api(problem))
            if !contact.is_empty()
                && matches!(kind(&problem), "invalidContact" | "unsupportedContact") =>
        {
            let refusal = format!("{}: {}", settings.email, problem.detail.unwrap_or_default());
            labels.insert(REFUSED_CONTACT.to_owned(), one_line(&refusal));
            new.contact = &[];
            builder().create(&new, server.clone(), None).await?
        }
        created => created?,
    };
    let identity = [
        (SERVER, &*settings.acme_server),
        (EMAIL, &settings.email),
        (THUMBPRINT, account.key_thumbprint()),
    ];
    labels.extend(identity.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let data = serde_json::to_string(&credentials).map_err(Error::Json)?;
    Content::Account
        .store(client, data, labels)
        .await
        .map_err(|error| stop(Cause::Other, error))?;
    Ok(account)
}

/// Waits until each replica of the proxy answers a challenge. A failed validation would count against a limit.
async fn probe(transport: &Transport, domain: &Domain, thumbprint: &str, replicas: usize) {
    let (url, expected) = (
        format!("http://127.0.0.1{CHALLENGES}probe"),
        format!("probe.{thumbprint}"),
    );
    let answers = async || {
        let mut answer = transport
            .local
            .get(&url)
            .header(http::header::HOST, domain.as_str())
            .send()
            .await
            .ok()?;
        (answer.chunk().await.ok()?? == expected).then_some(())
    };
    let mut in_a_row = 0;
    while in_a_row < PROBES * replicas {
        in_a_row += 1;
        if answers().await.is_none() {
            in_a_row = 0;
            sleep(Duration::from_millis(250)).await;
        }
    }
}
