//! The certificates for clients from other machines: those of the Docker API and of the control API.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, anyhow};
use skep_client::pem;
use skep_security::{Protocol, https_server};
use tokio_rustls::rustls::ServerConfig;
use tracing::warn;

use crate::args::DockerApi;

/// Loads the certificates for a server.
///
/// # Errors
/// Fails if a file is missing or cannot be used.
pub(crate) fn server(
    options: &DockerApi,
    protocol: Protocol,
    verifies_clients: bool,
) -> anyhow::Result<Arc<ServerConfig>> {
    let chain = read("--tlscert", options.tlscert.as_deref(), "cert.pem")?;
    let key = read("--tlskey", options.tlskey.as_deref(), "key.pem")?;
    let roots = match verifies_clients {
        true => Some(read("--tlscacert", options.tlscacert.as_deref(), "ca.pem")?),
        false => None,
    };
    https_server(protocol, &chain, &key, roots.as_deref()).map_err(|error| {
        match pem::explain(&error.to_string()) {
            Some(cause) => anyhow!("the file of --tlscert cannot be used: {cause}"),
            None => error.into(),
        }
    })
}

/// Reads the file that an option names. The default is the file with this name in `~/.docker`.
fn read(option: &str, given: Option<&Path>, name: &str) -> anyhow::Result<Vec<u8>> {
    let default = || {
        Some(
            PathBuf::from(env::var_os("HOME")?)
                .join(".docker")
                .join(name),
        )
    };
    let path = given.map(Path::to_owned).or_else(default);
    let path = path.with_context(|| format!("{option} is missing"))?;
    let is_exposed = fs::metadata(&path).is_ok_and(|it| it.permissions().mode() & 0o007 != 0);
    if option == "--tlskey" && is_exposed {
        warn!(path = %path.display(), "all users of this machine can use the private key; run `chmod o= FILE`");
    }
    let (file, path) = (fs::read(&path), path.display());
    let file =
        file.with_context(|| format!("cannot read {path}; choose another file with {option}"))?;
    pem::clean(&file).map_err(|cause| anyhow!("{option} {path}: {cause}"))
}
