//! The settings of private domains, and the root certificate of the cluster's own CA for them.
//!
//! The root is one secret. Its data is the key, and its labels have the public parts.

use std::collections::BTreeSet;

use skep_model::{https::SETTINGS, labels::Labels, resource};
use skep_proto::{skep::HttpsSettings, v1::Secret};

use super::secrets;
use crate::{Client, Error, resources};

/// The label with suffixes of domains, separated by commas. The settings have those that an admin has made private, and
/// the root has those for which it is valid.
pub const SUFFIXES: &str = "skep.https.private";
/// The label of the root with its certificate in PEM.
pub const CERTIFICATE: &str = "skep.https.root";
/// The start of the name of the root's secret.
pub const PREFIX: &str = "skep-https-root-";

/// Suffixes that are not in the public DNS. They are private without a setting if the CA is Let's Encrypt.
pub const RESERVED: &[&str] = &[
    "corp",
    "home",
    "home.arpa",
    "internal",
    "intranet",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "test",
];

/// Returns the content of the label [`SUFFIXES`].
pub fn suffixes(labels: &Labels) -> BTreeSet<String> {
    let all = labels
        .get(SUFFIXES)
        .into_iter()
        .flat_map(|list| list.split_terminator(','));
    all.map(str::to_owned).collect()
}

/// Returns the label [`SUFFIXES`] with this content.
pub fn labels(suffixes: &BTreeSet<String>) -> Labels {
    let list = Vec::from_iter(suffixes.iter().map(String::as_str)).join(",");
    [(SUFFIXES.to_owned(), list)].into()
}

/// Returns the suffixes that an admin has made private.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn configured(client: &Client) -> Result<BTreeSet<String>, Error> {
    let filters = resources::by_name(resource::name::<HttpsSettings>(SETTINGS));
    let found = resources::find::<HttpsSettings>(client, filters).await?;
    Ok(found
        .iter()
        .flat_map(|settings| suffixes(&settings.annotations().labels))
        .collect())
}

/// Returns the root among some secrets. If an election has led to two, the older one counts.
pub fn choose_root<'a>(all: impl Iterator<Item = &'a Secret>) -> Option<&'a Secret> {
    all.filter(|secret| secrets::has_prefix(secret, PREFIX))
        .min_by_key(|secret| {
            let created = secret.meta().created_at;
            created.map(|time| (time.seconds, time.nanos))
        })
}

/// Returns the labels of the root, if the leader has created it and the caller sees it.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn root(client: &Client) -> Result<Option<Labels>, Error> {
    let all = secrets::list(client, PREFIX).await?;
    Ok(choose_root(all.iter()).map(|root| root.spec().annotations().labels.clone()))
}

/// Stores a new root.
///
/// # Errors
/// [`Error::Disconnected`] and [`Error::Refused`]
pub async fn store_root(client: &Client, key: String, labels: Labels) -> Result<(), Error> {
    secrets::store(client, PREFIX, key, labels).await
}
