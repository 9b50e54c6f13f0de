//! TLS for the TCP addresses of the Docker API. The options have the same meaning as in `dockerd`.

use anyhow::{Context as _, bail};
use skep_gateway::TlsConfig;
use skep_security::Protocol;

use crate::{args::Run, tls_files};

/// The certificates of the Docker API.
pub(super) struct Tls {
    pub(super) config: TlsConfig,
    /// Whether clients need a certificate.
    pub(super) verifies_clients: bool,
}

impl Tls {
    /// Loads the certificates, if the options ask for TLS.
    ///
    /// # Errors
    /// Fails if a file cannot be used, or if an option would have no effect.
    pub(super) fn load(args: &Run) -> anyhow::Result<Option<Self>> {
        let options = &args.docker_api;
        // As in `dockerd`, `--tlsverify=false` also turns TLS on.
        if !options.tls && options.tlsverify.is_none() {
            let files = [&options.tlscacert, &options.tlscert, &options.tlskey];
            // The control API may use the files.
            if args.control_port().is_none() && files.into_iter().any(Option::is_some) {
                bail!(
                    "--tlscacert, --tlscert and --tlskey have no effect without --tlsverify or --tls"
                );
            }
            return Ok(None);
        }
        let verifies_clients = options.tlsverify.unwrap_or(true);
        let config = tls_files::server(options, Protocol::Http1, verifies_clients);
        Ok(Some(Self {
            config: config.context("cannot use TLS for the Docker API")?,
            verifies_clients,
        }))
    }
}
