//! How a manager becomes a member of its cluster: it founds or joins one, or it was a member before.

use std::sync::Arc;

use skep_proto::v1::JoinResponse;
use skep_raft::{DEFAULT_TICK, LogStore, Raft, SealedLog};
use skep_store::Store;
use tracing::info;

use super::{Config, Error, joining, remains};
use crate::leader::Founding;

/// How a manager becomes a member of its cluster. If the log says that it is a member already, it does
/// not found or join a cluster again.
#[derive(Clone, Debug)]
pub enum Startup {
    /// It founds a new cluster.
    Found(Founding),
    /// It asks the managers at these addresses (`host:port`), one after the other, to accept it. If it is a
    /// member already, it asks the first one for the addresses of the others.
    Join(Vec<String>),
    /// It must be a member already.
    Resume,
    /// It must be a member already, and forms a new group without the other members, which are lost.
    ForceNewCluster,
}

/// An open log, and the other data that Raft needs to start.
pub(super) struct Opened {
    pub(super) log: SealedLog<Box<dyn LogStore>>,
    /// The first objects of a new cluster.
    pub(super) founding: Option<Founding>,
    /// The response of the cluster that this manager has just joined.
    join: Option<JoinResponse>,
    /// The address of another manager, which knows the addresses of all members.
    contact: Option<String>,
}

/// Opens the log. If this manager is not a member yet, founds or joins a cluster.
pub(super) async fn open(config: &Config) -> Result<Opened, Error> {
    remains::discard(&config.raft_dir).map_err(Error::Remains)?;
    let log = skep_raft::open_log(&config.raft_dir, config.raft_log)?;
    let member = log.member()?;
    let is_member = member.is_some();
    if let Some(member) = member {
        let current = config.tls.current();
        let identity = current.identity();
        // This check comes before the decryption, which would fail with a less helpful error.
        member.check_owner(&identity.node_id, &identity.cluster_id)?;
    }
    let mut opened = Opened {
        log: SealedLog::open(log, Arc::new(config.key.clone()))?,
        founding: None,
        join: None,
        contact: None,
    };
    match &config.startup {
        Startup::Found(founding) => opened.founding = Some(founding.clone()),
        Startup::ForceNewCluster => {
            skep_raft::force_new_cluster(&mut opened.log, &config.advertise_addr)?;
            info!("this manager continues as the only member of a new Raft group");
        }
        Startup::Join(addrs) if is_member => opened.contact = addrs.first().cloned(),
        _ if is_member => {}
        Startup::Join(addrs) => {
            let (tls, own_addr) = (&config.tls, &config.advertise_addr);
            let joined = joining::join(tls, addrs, own_addr, &config.listener).await?;
            opened.join = Some(joined);
        }
        Startup::Resume => return Err(Error::NotTakenIn),
    }
    Ok(opened)
}

impl Opened {
    /// Whether this manager has just joined a cluster.
    pub(super) fn has_joined(&self) -> bool {
        self.join.is_some()
    }

    /// Starts Raft, which keeps `store` up to date.
    pub(super) async fn start_raft(self, config: &Config, store: &Store) -> Result<Raft, Error> {
        let current = config.tls.current();
        let identity = current.identity();
        let raft = skep_raft::Config {
            node_id: identity.node_id.clone(),
            cluster_id: identity.cluster_id.clone(),
            addr: config.advertise_addr.clone(),
            tick: DEFAULT_TICK,
            join: self.join,
            contact: self.contact,
        };
        let started = Raft::start(raft, store.clone(), config.tls.clone(), Box::new(self.log));
        Ok(started.await?)
    }
}
