//! The secrets in which the cluster keeps certificates, and its account with an ACME server.

use skep_model::labels::{Labels, STACK};
use skep_proto::{
    id,
    v1::{
        CreateSecretRequest, GetSecretRequest, ListSecretsRequest, RemoveSecretRequest, Secret,
        SecretSpec, UpdateSecretRequest, list_secrets_request::Filters,
    },
};
use tonic::Code;

use crate::{Client, Error};

/// The label with the names of a certificate, separated by commas.
pub const NAMES: &str = "skep.https.names";
/// The label with the end of a certificate, in RFC 3339.
pub const EXPIRES: &str = "skep.https.expires";
/// The label of an account without a contact. It has the address that the CA has refused, and the reason.
pub const REFUSED_CONTACT: &str = "skep.https.refused-contact";

/// The content of a secret. The start of its name tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// A certificate that a user has brought.
    Own,
    /// A certificate that the cluster has ordered.
    Issued,
    /// The key of the account.
    Account,
}

impl Content {
    /// Returns the start of the names of such secrets.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Own => "skep-https-own-",
            Self::Issued => "skep-https-issued-",
            Self::Account => "skep-https-account-",
        }
    }

    /// Whether a secret has this content. A team can choose the same name, but its secrets have a stack.
    pub fn is_in(self, secret: &Secret) -> bool {
        has_prefix(secret, self.prefix())
    }

    /// Returns such secrets, without their data.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn list(self, client: &Client) -> Result<Vec<Secret>, Error> {
        list(client, self.prefix()).await
    }

    /// Creates such a secret.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn store(self, client: &Client, data: String, labels: Labels) -> Result<(), Error> {
        store(client, self.prefix(), data, labels).await
    }
}

pub(super) fn has_prefix(secret: &Secret, prefix: &str) -> bool {
    let annotations = secret.spec().annotations();
    annotations.name.starts_with(prefix) && !annotations.labels.contains_key(STACK)
}

pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<Secret>, Error> {
    let filters = Some(Filters {
        name_prefixes: vec![prefix.to_owned()],
        ..Default::default()
    });
    let mut found = client
        .control()
        .list_secrets(ListSecretsRequest { filters })
        .await?
        .into_inner()
        .secrets;
    found.retain(|secret| has_prefix(secret, prefix));
    Ok(found)
}

pub(super) async fn store(
    client: &Client,
    prefix: &str,
    data: String,
    labels: Labels,
) -> Result<(), Error> {
    let mut spec = SecretSpec {
        data: data.into(),
        ..Default::default()
    };
    let annotations = spec.annotations_mut();
    (annotations.name, annotations.labels) = (format!("{prefix}{:.12}", id::random()), labels);
    client
        .control()
        .create_secret(CreateSecretRequest { spec: Some(spec) })
        .await?;
    Ok(())
}

impl super::Certificate {
    /// Returns the labels of its secret, which tell people what that is.
    pub fn labels(&self) -> Labels {
        let expires = jiff::Timestamp::from_second(self.expires).unwrap_or(jiff::Timestamp::MAX);
        [
            (NAMES.to_owned(), self.names.join(",")),
            (EXPIRES.to_owned(), expires.to_string()),
        ]
        .into()
    }
}

/// Adds labels to a secret, or changes their values.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn add_labels(client: &Client, secret_id: String, labels: Labels) -> Result<(), Error> {
    let mut control = client.control();
    let found = control.get_secret(GetSecretRequest { secret_id }).await?;
    let mut secret = found.into_inner().secret.unwrap_or_default();
    secret.spec_mut().annotations_mut().labels.extend(labels);
    let request = UpdateSecretRequest {
        secret_version: secret.meta().version,
        secret_id: secret.id,
        spec: secret.spec,
    };
    control.update_secret(request).await?;
    Ok(())
}

/// Removes a secret, if it exists.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn remove(client: &Client, secret_id: String) -> Result<(), Error> {
    match client
        .control()
        .remove_secret(RemoveSecretRequest { secret_id })
        .await
    {
        Err(status) if status.code() != Code::NotFound => Err(status.into()),
        _ => Ok(()),
    }
}
