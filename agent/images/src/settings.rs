//! The settings of a store.

use std::path::PathBuf;

use crate::Limits;

/// The settings of a store.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Registries that may have any certificate, or no TLS: `HOST[:PORT]`, or a subnet such as `10.0.0.0/8`. Loopback
    /// registries need not be listed.
    pub insecure_registries: Vec<String>,
    /// The URLs of mirrors, which are asked in this order before Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// A directory with certificates for registries, in the layout of `/etc/docker/certs.d`. `None` means that one.
    pub registry_certs: Option<PathBuf>,
    /// A `config.json` of Docker with the node's own logins. Every task can use them.
    pub registry_logins: Option<PathBuf>,
    /// The minimum free disk space in percent. Below it, unused images from registries are removed.
    pub min_free_percent: u8,
    /// The limits for images.
    pub limits: Limits,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            insecure_registries: Vec::new(),
            registry_mirrors: Vec::new(),
            registry_certs: None,
            registry_logins: None,
            min_free_percent: 10,
            limits: Limits::default(),
        }
    }
}
