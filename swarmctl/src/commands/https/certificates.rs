//! `swarmctl https add-certificate` and `rm-certificate`, and what `status` says about the sources of certificates.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use clap::Args;
use skep_client::{
    Client,
    https::{
        Certificate, private,
        secrets::{self, Content, NAMES, REFUSED_CONTACT},
    },
    pem,
};
use skep_proto::v1::Secret;

use crate::{Error, commands::Session};

const MAX_FILE: u64 = 100 << 10;

/// Give the proxy a certificate of your own, such as a wildcard
///
/// While it is valid, the cluster orders no certificates for its domains. It replaces a custom certificate that has no
/// other domains.
#[derive(Debug, Args)]
pub(crate) struct Add {
    /// PEM file with the certificate and its intermediate certificates, in any order
    chain: PathBuf,
    /// PEM file with its private key, unless that is in the first file
    key: Option<PathBuf>,
}

/// Remove a certificate that `add-certificate` has stored
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// One of its names, such as '*.example.com'
    name: String,
}

pub(super) fn read_pem(path: &Path) -> Result<String, Error> {
    let (mut content, refuse) = (Vec::new(), |why: String| {
        Error::Usage(format!("{}: {why}", path.display()))
    });
    let read = File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut content));
    if read.map_err(|error| refuse(error.to_string()))? as u64 > MAX_FILE {
        return Err(refuse(format!(
            "it has more than {} KiB, so it is not a certificate",
            MAX_FILE >> 10
        )));
    }
    Ok(String::from_utf8_lossy(&pem::clean(&content).map_err(refuse)?).into_owned())
}

pub(super) fn names(secret: &Secret) -> impl Iterator<Item = &str> {
    let label = secret.spec().annotations().labels.get(NAMES);
    label.map_or("", String::as_str).split(',')
}

/// Prints the private domains, and warns if the CA has refused the contact.
pub(super) async fn print_issuers(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    for account in Content::Account.list(client).await? {
        if let Some(refused) = account.spec().annotations().labels.get(REFUSED_CONTACT) {
            session.print_warnings(&[format!(
                "the cluster orders without a contact, because the CA refuses {refused}; `swarmctl https enable --email` sets another"
            )])?;
        }
    }
    let mut suffixes = private::configured(client).await?;
    // The root also has the reserved suffixes that are in use.
    let root = private::root(client).await?.unwrap_or_default();
    suffixes.extend(
        private::suffixes(&root)
            .into_iter()
            .filter(|suffix| private::RESERVED.contains(&&**suffix)),
    );
    if suffixes.is_empty() {
        return Ok(());
    }
    session.print_line(&super::private::advice(suffixes))
}

impl Add {
    pub(super) async fn run(self, session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
        let text = read_pem(&self.chain)?
            + &self
                .key
                .as_deref()
                .map(read_pem)
                .transpose()?
                .unwrap_or_default();
        let refuse = |why: String| Error::Usage(format!("{}: {why}", self.chain.display()));
        let certificate = Certificate::parse(text.as_bytes()).map_err(refuse)?;
        if !(certificate.starts..certificate.expires).contains(&jiff::Timestamp::now().as_second())
        {
            return Err(refuse(
                "the certificate has expired, or is not valid yet".to_owned(),
            ));
        }
        let old = Content::Own.list(client).await?;
        Content::Own
            .store(
                client,
                format!("{}{}", certificate.chain, certificate.key),
                certificate.labels(),
            )
            .await?;
        let is_replaced = |secret: &Secret| {
            names(secret).all(|name| certificate.names.iter().any(|new| new == name))
        };
        for secret in old.into_iter().filter(is_replaced) {
            secrets::remove(client, secret.id).await?;
        }
        if let Some(issuer) = certificate.missing_issuer() {
            session.print_warnings(&[format!(
                "{} lacks the intermediate certificate {issuer:?}, so curl and other clients refuse it unless they trust that issuer; add the full chain, such as fullchain.pem",
                self.chain.display()
            )])?;
        }
        session.print_line(&format!(
            "The proxy gets the certificate for {}.",
            certificate.names.join(", ")
        ))
    }
}

impl Rm {
    pub(super) async fn run(self, session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
        let mut found = Content::Own.list(client).await?;
        found.retain(|secret| names(secret).any(|name| name.eq_ignore_ascii_case(&self.name)));
        if found.is_empty() {
            return Err(Error::Https(format!(
                "no added certificate has the name {:?}; `swarmctl https status` lists them",
                self.name
            )));
        }
        for secret in found {
            let names = Vec::from_iter(names(&secret)).join(", ");
            secrets::remove(client, secret.id).await?;
            session.print_line(&format!("Removed the certificate for {names}."))?;
        }
        Ok(())
    }
}
