//! Makes a node a member of a cluster: it creates a cluster, joins one, or resumes its membership.

use std::{fs, io, path::Path, time::SystemTime};

use skep_manager::{
    leader::{Founding, NetworkSettings},
    manager::{Ended, Manager, Startup},
};
use skep_proto::{id, v1::Cluster};
use skep_security::{
    Credentials, DEFAULT_NODE_CERT_EXPIRY, Identity, JoinToken, Kek, NodeKey, Role, RootCa, Tls,
    join,
};
use skep_store::{Kind, Route};
use tracing::{info, warn};

use crate::{
    address,
    config::{Config, Join},
    error::Error,
    state_dir::{self, StateDir},
};

/// The certificate of a node and its key file.
pub(crate) type Stored = (Credentials, NodeKey);

/// A member of a cluster.
pub(crate) struct Member {
    pub(crate) tls: Tls,
    pub(crate) key: NodeKey,
    /// The start mode of the manager, if the node is a manager.
    pub(crate) startup: Startup,
    /// Whether the node is creating a new cluster. If so, [`finish_founding`] must be called next.
    pub(crate) is_founding: bool,
}

/// Creates, joins or resumes a cluster. `stored` is the certificate of the node, if it has one. `networks` applies only
/// to a new cluster.
pub(crate) async fn enter(
    config: &Config,
    state_dir: &StateDir,
    stored: Option<Stored>,
    networks: NetworkSettings,
) -> Result<Member, Error> {
    match (stored, &config.join) {
        (Some((mut credentials, key)), join) => {
            if let Some(join) = join
                && let Some(token) = token_of_expired_worker(join, &credentials)?
            {
                match join::readmit(config.dialer.clone(), &join.addr, &token, &credentials).await {
                    Ok(readmitted) => {
                        key.save(&readmitted)?;
                        credentials = readmitted;
                    }
                    // An older leader can only add a new node.
                    Err(skep_security::Error::TokenRefused { .. }) => {
                        return join_cluster(config, state_dir, join).await;
                    }
                    Err(error) => warn!(%error, "cannot replace the expired certificate yet"),
                }
            }
            resume(config, state_dir, credentials, key).await
        }
        (None, _) if config.force_new_cluster => Err(Error::NothingToForce {
            path: state_dir.path().to_owned(),
        }),
        (None, Some(join)) => join_cluster(config, state_dir, join).await,
        (None, None) => found(config, state_dir, networks),
    }
}

/// Returns the join token of a worker whose certificate has expired. Managers refuse that certificate.
fn token_of_expired_worker(
    join: &Join,
    credentials: &Credentials,
) -> Result<Option<JoinToken>, Error> {
    let has_expired = credentials.expires_at() < SystemTime::now();
    match &join.token {
        Some(token) if has_expired && credentials.identity().role == Role::Worker => {
            let token: JoinToken = token.parse()?;
            // If the token is of another cluster, `resume` handles it.
            Ok(token.pins(credentials.root_pem()).then_some(token))
        }
        _ => Ok(None),
    }
}

/// Creates a new cluster. It is not valid before [`finish_founding`].
fn found(
    config: &Config,
    state_dir: &StateDir,
    networks: NetworkSettings,
) -> Result<Member, Error> {
    discard_unfinished(state_dir)?;
    state_dir::write(&state_dir.founding_mark(), "")
        .map_err(|source| unusable(state_dir, source))?;
    let ca = RootCa::generate()?;
    let identity = Identity {
        node_id: id::random(),
        role: Role::Manager,
        cluster_id: id::random(),
    };
    info!(cluster = identity.cluster_id, "founding a new cluster");
    let credentials = Credentials::self_issue(&ca, &identity, DEFAULT_NODE_CERT_EXPIRY)?;
    let key = NodeKey::new(&state_dir.certificates(), &credentials, Kek::default())?;
    Ok(Member {
        tls: Tls::with_dialer(credentials, config.dialer.clone()),
        key,
        startup: Startup::Found(Founding {
            ca,
            availability: config.availability,
            networks: NetworkSettings {
                mixes: config.gossip_relay,
                ..networks
            },
        }),
        is_founding: true,
    })
}

/// Waits until the log contains the new cluster, and then saves the certificate. From now on the cluster is
/// valid.
pub(crate) async fn finish_founding(
    state_dir: &StateDir,
    tls: &Tls,
    key: &NodeKey,
    manager: &Manager,
) -> Result<(), Error> {
    let (mut snapshot, mut subscription) = manager.store().watch([Route::Kind(Kind::Cluster)]);
    while snapshot.count::<Cluster>() == 0 {
        tokio::select! {
            _ = subscription.next() => snapshot = manager.store().snapshot(),
            ended = manager.stopped() => {
                let reason = match ended {
                    Ended::Failed(reason) => reason,
                    Ended::Removed => "it was removed".to_owned(),
                };
                return Err(Error::Address(reason));
            }
        }
    }
    key.save(&tls.current())?;
    remove_mark(state_dir, &state_dir.founding_mark())
}

/// Records that the manager of this node is a member of the Raft group.
pub(crate) fn finish_joining(state_dir: &StateDir) -> Result<(), Error> {
    remove_mark(state_dir, &state_dir.joining_mark())
}

/// Deletes the data of a cluster whose founding was interrupted. Does not touch any other log, even if the
/// certificate of the node is missing.
fn discard_unfinished(state_dir: &StateDir) -> Result<(), Error> {
    let raft = state_dir.raft();
    if raft.exists() {
        if !state_dir.founding_mark().exists() {
            return Err(state_dir::Error::NoCertificate {
                path: state_dir.path().to_owned(),
            }
            .into());
        }
        fs::remove_dir_all(&raft).map_err(|source| unusable(state_dir, source))?;
    }
    remove_mark(state_dir, &state_dir.joining_mark())?;
    remove_mark(state_dir, &state_dir.founding_mark())
}

fn remove_mark(state_dir: &StateDir, mark: &Path) -> Result<(), Error> {
    match fs::remove_file(mark) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(unusable(state_dir, source).into())
        }
        _ => Ok(()),
    }
}

fn unusable(state_dir: &StateDir, source: io::Error) -> state_dir::Error {
    state_dir::Error::Unusable {
        path: state_dir.path().to_owned(),
        source,
    }
}

/// Joins a cluster: gets a certificate from one of its managers.
async fn join_cluster(config: &Config, state_dir: &StateDir, to: &Join) -> Result<Member, Error> {
    let token = to.token.as_ref().ok_or_else(|| Error::NoToken {
        addr: to.addr.clone(),
    })?;
    let token: JoinToken = token.parse()?;
    discard_unfinished(state_dir)?;
    let joined = join::join(config.dialer.clone(), &to.addr, &token, config.availability);
    let credentials = Box::pin(joined).await?;
    // Only managers may read the unlock key of the cluster. So the key file of a worker is never locked.
    let kek = match credentials.identity().role {
        Role::Manager => {
            let key = join::unlock_key(config.dialer.clone(), &to.addr, &credentials);
            Box::pin(key).await?
        }
        Role::Worker => Kek::default(),
    };
    if credentials.identity().role == Role::Manager {
        // Write the address before the certificate. A node with a certificate skips this step, so a crash between the
        // two writes would otherwise lose the address.
        state_dir::write(&state_dir.joining_mark(), &to.addr)
            .map_err(|source| unusable(state_dir, source))?;
    }
    let key = NodeKey::new(&state_dir.certificates(), &credentials, kek)?;
    key.save(&credentials)?;
    info!(node = credentials.identity().node_id, role = ?credentials.identity().role, "joined");
    Ok(Member {
        tls: Tls::with_dialer(credentials, config.dialer.clone()),
        key,
        startup: Startup::Join(vec![to.addr.clone()]),
        is_founding: false,
    })
}

/// Returns to the cluster that has issued the certificate.
async fn resume(
    config: &Config,
    state_dir: &StateDir,
    credentials: Credentials,
    key: NodeKey,
) -> Result<Member, Error> {
    check_cluster(config, &credentials).await?;
    remove_mark(state_dir, &state_dir.founding_mark())?;
    let startup = match &config.join {
        _ if config.force_new_cluster => {
            check_forced(state_dir, &credentials)?;
            Startup::ForceNewCluster
        }
        Some(join) => Startup::Join(vec![join.addr.clone()]),
        // The last start may have been interrupted before the other managers accepted this one.
        None => match fs::read_to_string(state_dir.joining_mark()) {
            Ok(addr) if addr.contains(':') && address::check_form(&addr).is_ok() => {
                Startup::Join(vec![addr])
            }
            // The file is damaged. A manager that needs the address asks for --join-addr.
            Ok(_) => Startup::Resume,
            Err(err) if err.kind() == io::ErrorKind::NotFound => Startup::Resume,
            Err(source) => return Err(unusable(state_dir, source).into()),
        },
    };
    Ok(Member {
        tls: Tls::with_dialer(credentials, config.dialer.clone()),
        key,
        startup,
        is_founding: false,
    })
}

/// Checks that the node has the data of a manager, which a forced new cluster needs.
fn check_forced(state_dir: &StateDir, credentials: &Credentials) -> Result<(), Error> {
    let path = state_dir.path().to_owned();
    if credentials.identity().role != Role::Manager {
        return Err(Error::ForcedWorker { path });
    }
    // Check first, because the manager would silently create a new log.
    if !state_dir.raft().exists() {
        return Err(Error::NothingToForce { path });
    }
    Ok(())
}

/// Refuses to resume if the user wants to join another cluster.
///
/// A member needs no join token, and its configured token becomes stale when the root CA or the tokens are rotated. So
/// an unknown token is ignored. The node refuses only if the manager at the join address belongs to another cluster.
async fn check_cluster(config: &Config, credentials: &Credentials) -> Result<(), Error> {
    let Some(Join {
        addr,
        token: Some(token),
    }) = &config.join
    else {
        return Ok(());
    };
    let is_known = |token: JoinToken| token.pins(credentials.root_pem());
    if token.parse().is_ok_and(is_known) {
        info!("already a member of this cluster; resuming");
        return Ok(());
    }
    if join::is_of_other_cluster(config.dialer.clone(), addr, credentials).await {
        return Err(Error::OtherCluster {
            path: config.state_dir.clone(),
            addr: addr.clone(),
        });
    }
    warn!(
        "the join token is not one of this node's cluster, perhaps because the root CA was rotated; it is \
         ignored, since this node is a member already"
    );
    Ok(())
}
