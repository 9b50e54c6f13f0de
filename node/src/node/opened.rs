//! A node that has opened its state directory but has not started yet.

use std::{fs, io, time::SystemTime};

use serde::{Deserialize, Serialize};
use skep_gateway::{Found, Reach};
use skep_manager::leader::NetworkSettings;
use skep_security::{Credentials, Role};
use tokio::time::Instant;

use crate::{
    Node,
    config::{Config, Join},
    error::Error,
    late::{self, Awaited},
    listeners::{ListenAddrs, Listeners},
    locked,
    membership::Stored,
    state_dir::{self, StateDir},
};

/// The prefix length of the subnets from a pool in the settings. It is also the default of Docker.
const SUBNET_SIZE: u32 = 24;

/// A node that has not started yet. It has locked its state directory and looked for its certificate there.
pub(crate) struct Opened {
    config: Config,
    state_dir: StateDir,
    certificate: Certificate,
    /// The settings for a new cluster.
    networks: NetworkSettings,
}

/// The certificate in a state directory.
enum Certificate {
    Absent,
    /// Its private key is encrypted, and the unlock key is not known.
    Locked,
    Loaded(Box<Stored>),
    /// The unlock key has arrived on the control socket, which is still open.
    Unlocked(Box<Stored>, Box<Listeners>),
}

/// The addresses that a client of the Docker API has chosen. Later starts use them, too.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Addresses {
    listen: String,
    advertise: String,
}

impl Opened {
    /// Opens the state directory of a node.
    pub(crate) fn new(mut config: Config) -> Result<Self, Error> {
        let state_dir = StateDir::open(&config.state_dir)?;
        let loaded = Credentials::load(&state_dir.certificates(), config.unlock_key.as_ref());
        let certificate = match loaded {
            Err(skep_security::Error::Locked) => Certificate::Locked,
            loaded => match loaded? {
                Some(stored) => Certificate::Loaded(Box::new(stored)),
                None => Certificate::Absent,
            },
        };
        load_addresses(&state_dir)?.replace(&mut config);
        let networks = config.address_pool.map(|pool| NetworkSettings {
            address_pools: vec![pool.to_string()],
            subnet_size: SUBNET_SIZE,
            ..NetworkSettings::default()
        });
        Ok(Self {
            config,
            state_dir,
            certificate,
            networks: networks.unwrap_or_default(),
        })
    }

    /// Whether the node is not a member of a cluster, and its configuration does not name one.
    pub(crate) fn is_new(&self) -> bool {
        matches!(self.certificate, Certificate::Absent)
            && self.config.join.is_none()
            && !self.config.force_new_cluster
    }

    /// Whether the node waits for its unlock key.
    pub(crate) fn is_locked(&self) -> bool {
        matches!(self.certificate, Certificate::Locked)
    }

    /// Makes the node create a cluster when it starts.
    ///
    /// # Errors
    /// Fails if the state directory cannot be written.
    pub(crate) fn found(&mut self, found: Found) -> Result<(), Error> {
        self.config.join = None;
        // Without data there is nothing to continue with, so this is an ordinary new cluster.
        self.config.force_new_cluster =
            found.force_new_cluster && !matches!(self.certificate, Certificate::Absent);
        self.networks = NetworkSettings {
            address_pools: found.address_pools,
            subnet_size: found.subnet_size,
            vxlan_port: found.data_path_port,
            ..NetworkSettings::default()
        };
        self.reach(found.reach)
    }

    /// Makes the node join a cluster when it starts.
    ///
    /// # Errors
    /// Fails if the state directory cannot be written.
    pub(crate) fn join(&mut self, join: Join, reach: Reach) -> Result<(), Error> {
        self.config.join = Some(join);
        self.reach(reach)
    }

    fn reach(&mut self, reach: Reach) -> Result<(), Error> {
        self.config.availability = reach.availability;
        let addresses = Addresses {
            listen: reach.listen_addr,
            advertise: reach.advertise_addr,
        };
        let saved = serde_json::to_vec(&addresses).map_err(io::Error::other);
        saved
            .and_then(|text| state_dir::write(&self.state_dir.addresses(), text))
            .map_err(|source| unusable(&self.state_dir, source))?;
        addresses.replace(&mut self.config);
        Ok(())
    }

    /// Waits for the unlock key, if the node is locked.
    ///
    /// # Errors
    /// Fails if the control socket cannot be opened.
    pub(crate) async fn unlocked(mut self) -> Result<Self, Error> {
        if self.is_locked() {
            let since = Instant::now();
            late::wait(|| late::manager(&self.config, since)).await;
            let mut listeners = ListenAddrs::new(&self.config).open().await?;
            let control = &mut listeners.control_socket;
            let stored = locked::until_unlocked(control, &self.state_dir.certificates()).await?;
            self.certificate = Certificate::Unlocked(Box::new(stored), Box::new(listeners));
        }
        Ok(self)
    }

    /// Waits until a member has the time, and a manager its addresses.
    async fn wait_for_host(&self) {
        let (Certificate::Loaded(stored) | Certificate::Unlocked(stored, _)) = &self.certificate
        else {
            return;
        };
        let (credentials, _) = &**stored;
        // With a later date, the certificate may be the one that is wrong. The running node replaces it then.
        let earliest = credentials.valid_from().min(credentials.root_valid_from());
        late::wait(|| async {
            (SystemTime::now() < earliest).then(|| Awaited::Clock(earliest.into()))
        })
        .await;
        // A manager that was locked has its listeners already.
        let is_loaded = matches!(self.certificate, Certificate::Loaded(_));
        if is_loaded
            && credentials.identity().role == Role::Manager
            && !self.state_dir.removed_mark().exists()
        {
            let since = Instant::now();
            late::wait(|| late::manager(&self.config, since)).await;
        }
    }

    /// Creates, joins or resumes a cluster.
    pub(crate) async fn start(self) -> Result<Node, Error> {
        Box::pin(self.wait_for_host()).await;
        let (stored, listeners) = match self.certificate {
            Certificate::Unlocked(stored, listeners) => (Some(*stored), Ok(*listeners)),
            certificate => {
                let listeners = ListenAddrs::new(&self.config).open().await;
                match certificate {
                    Certificate::Loaded(stored) => (Some(*stored), listeners),
                    Certificate::Locked => return Err(skep_security::Error::Locked.into()),
                    // A worker needs no listeners. So a failure to open them is an error only for a manager.
                    _ if self.config.join.is_none() && !self.config.force_new_cluster => {
                        (None, Ok(listeners?))
                    }
                    _ => (None, listeners),
                }
            }
        };
        self.state_dir.claim()?;
        let entered = Node::enter(
            self.config,
            self.state_dir,
            stored,
            listeners,
            self.networks,
        );
        Box::pin(entered).await
    }
}

impl Addresses {
    /// Overrides the addresses in `config` with those that the client has set.
    fn replace(&self, config: &mut Config) {
        if !self.listen.is_empty() {
            config.listen_remote_api.clone_from(&self.listen);
            // The configured advertise address was meant for the old listen address.
            config.advertise_addr = None;
        }
        if !self.advertise.is_empty() {
            config.advertise_addr = Some(self.advertise.clone());
        }
    }
}

fn load_addresses(state_dir: &StateDir) -> Result<Addresses, state_dir::Error> {
    let path = state_dir.addresses();
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text)
            .map_err(|source| state_dir::Error::DamagedAddresses { path, source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Addresses::default()),
        Err(source) => Err(unusable(state_dir, source)),
    }
}

fn unusable(state_dir: &StateDir, source: io::Error) -> state_dir::Error {
    state_dir::Error::Unusable {
        path: state_dir.path().to_owned(),
        source,
    }
}
