//! The secrets in which the cluster keeps certificates, and its account with an ACME server.

use skep_model::labels::{Labels, STACK};
use skep_proto::{
    id,
    v1::{
        CreateSecretRequest, ListSecretsRequest, RemoveSecretRequest, Secret, SecretSpec,
        list_secrets_request::Filters,
    },
};
use tonic::Code;

use crate::{Client, Error};

/// The label with the names of a certificate, separated by commas.
pub const NAMES: &str = "skep.https.names";
/// The label with the end of a certificate, in RFC 3339.
pub const EXPIRES: &str = "skep.https.expires";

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
        let annotations = secret.spec().annotations();
        annotations.name.starts_with(self.prefix()) && !annotations.labels.contains_key(STACK)
    }

    /// Returns such secrets, without their data.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn list(self, client: &Client) -> Result<Vec<Secret>, Error> {
        let filters = Some(Filters {
            name_prefixes: vec![self.prefix().to_owned()],
            ..Default::default()
        });
        let mut found = client
            .control()
            .list_secrets(ListSecretsRequest { filters })
            .await?
            .into_inner()
            .secrets;
        found.retain(|secret| self.is_in(secret));
        Ok(found)
    }

    /// Creates such a secret.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn store(self, client: &Client, data: String, labels: Labels) -> Result<(), Error> {
        let mut spec = SecretSpec {
            data: data.into(),
            ..Default::default()
        };
        let annotations = spec.annotations_mut();
        (annotations.name, annotations.labels) =
            (format!("{}{:.12}", self.prefix(), id::random()), labels);
        client
            .control()
            .create_secret(CreateSecretRequest { spec: Some(spec) })
            .await?;
        Ok(())
    }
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
