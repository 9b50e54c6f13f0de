//! The files with the certificates for `tcp://`. Their names are those of Docker's client.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::{Deserialize, Serialize};
use skep_client::Certificates;

use super::Host;
use crate::Error;

/// The files with the certificates for `tcp://`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct CertificateFiles {
    /// For tcp://: root certificate that has signed the certificate of the manager [default: ca.pem in $SWARM_CERT_PATH
    /// or ~/.docker]
    #[arg(long, value_name = "PEM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tlscacert: Option<PathBuf>,
    /// For tcp://: certificate of this client [default: cert.pem in $SWARM_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "PEM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tlscert: Option<PathBuf>,
    /// For tcp://: private key of this client [default: key.pem in $SWARM_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "PEM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tlskey: Option<PathBuf>,
}

impl CertificateFiles {
    /// Fills in the missing paths from `other`.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            tlscacert: self.tlscacert.or(other.tlscacert),
            tlscert: self.tlscert.or(other.tlscert),
            tlskey: self.tlskey.or(other.tlskey),
        }
    }

    /// Checks that files were only given if `host` needs them.
    pub(crate) fn check(&self, host: &Host) -> Result<(), Error> {
        if matches!(host, Host::Tcp(_)) || *self == Self::default() {
            return Ok(());
        }
        let text = "--tlscacert, --tlscert and --tlskey are only for managers at tcp://";
        Err(Error::Usage(text.to_owned()))
    }

    /// Returns the path of the private key if other users of this machine can read it.
    pub(crate) fn exposed_key(&self) -> Option<&Path> {
        let key = self.tlskey.as_deref()?;
        let mode = fs::metadata(key).ok()?.permissions().mode();
        (mode & 0o077 != 0).then_some(key)
    }

    /// Returns absolute paths for all files. A file that was not given gets its default path.
    ///
    /// # Errors
    /// If there is no directory for a file that was not given.
    pub(crate) fn absolute(&self) -> Result<Self, Error> {
        let absolute = |given: &Option<PathBuf>, name: &str, flag: &str| {
            let path = given.clone().or_else(|| Some(directory()?.join(name)));
            let path = path.ok_or_else(|| Error::Usage(format!("{flag} is missing")))?;
            let path = std::path::absolute(&path);
            path.map_err(|error| Error::Usage(format!("{flag}: {error}")))
        };
        Ok(Self {
            tlscacert: Some(absolute(&self.tlscacert, "ca.pem", "--tlscacert")?),
            tlscert: Some(absolute(&self.tlscert, "cert.pem", "--tlscert")?),
            tlskey: Some(absolute(&self.tlskey, "key.pem", "--tlskey")?),
        })
    }

    /// Reads the files.
    ///
    /// # Errors
    /// The text names the file that cannot be read, and the flag for it.
    pub(crate) fn read(&self) -> Result<Certificates, Error> {
        let files = self.absolute()?;
        Ok(Certificates {
            ca: read(files.tlscacert.as_deref(), "--tlscacert")?,
            chain: read(files.tlscert.as_deref(), "--tlscert")?,
            key: read(files.tlskey.as_deref(), "--tlskey")?,
        })
    }
}

/// Returns the default directory for certificate files.
fn directory() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let given = variable("SWARM_CERT_PATH").map(PathBuf::from);
    given.or_else(|| Some(PathBuf::from(variable("HOME")?).join(".docker")))
}

fn read(path: Option<&Path>, flag: &str) -> Result<Vec<u8>, Error> {
    let path = path.unwrap_or(Path::new(""));
    fs::read(path).map_err(|error| {
        let path = path.display();
        Error::Usage(format!(
            "a manager at tcp:// needs certificates, and {path} cannot be read: {error}; choose another file with \
             {flag}"
        ))
    })
}
