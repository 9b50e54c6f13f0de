//! `swarmd restore` makes a manager of a backup, and `swarmd reconnect` leads the other nodes to it.

use std::{
    fs::{self, File},
    io::{self, Read, Write as _},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use skep_manager::backup::Backup;
use skep_proto::id;
use skep_raft::{LogKind, SealedLog};
use skep_security::{
    BackupKey, Credentials, DEFAULT_NODE_CERT_EXPIRY, Identity, JoinToken, NodeKey, Role, TcpDial,
    join,
};
use tokio::time::{sleep, timeout};

use crate::{
    address,
    args::{Reconnect, Restore},
    executor, find_node,
    state_dir::{self, ADVERTISED, ASIDE, RESTORING, StateDir},
};

/// The largest key file and backup in bytes.
const MAX_KEY: u64 = 4096;
const MAX_BACKUP: u64 = 8 << 30;
/// The time in which a running node must have reached the manager. It tries every few seconds.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(90);
const LOOK: Duration = Duration::from_millis(100);

fn read(path: &Path, limit: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let input: io::Result<Box<dyn Read>> = match path == Path::new("-") {
        true => Ok(Box::new(io::stdin())),
        false => File::open(path).map(|it| Box::new(it) as _),
    };
    input
        .and_then(|it| it.take(limit).read_to_end(&mut bytes))
        .with_context(|| path.display().to_string())?;
    Ok(bytes)
}

/// Writes the certificate and the log of a manager. Nothing is replaced before both are complete.
pub(crate) fn restore(args: Restore) -> anyhow::Result<()> {
    let key = String::from_utf8_lossy(&read(&args.key_file, MAX_KEY)?).parse::<BackupKey>();
    let key = key.map_err(|why| anyhow!("{}: {why}", args.key_file.display()))?;
    let backup = Backup::open(&read(&args.file, MAX_BACKUP)?.into(), &key);
    let backup = backup.map_err(|why| anyhow!("{}: {why}", args.file.display()))?;
    let backup = if args.drill {
        backup.into_drill()?
    } else {
        backup
    };
    let dir = StateDir::open(&find_node::state_dir(args.state_dir)?)?;
    let (kek, given) = (
        backup.kek(),
        args.unlock_key.map(|it| it.parse()).transpose()?,
    );
    let present = Credentials::load(&dir.certificates(), given.as_ref().or(kek.key.as_ref()));
    let present = present.with_context(|| {
        format!(
            "the identity of this node cannot be read; if the node is locked, give its \
             --unlock-key. To create a new identity instead, move {} away",
            dir.certificates().display()
        )
    })?;
    // A node keeps its ID, and so its tasks and volumes. Another machine must not get one whose volumes it lacks.
    let is_member = |it: &Credentials| {
        it.identity().cluster_id == backup.cluster_id && backup.has_node(&it.identity().node_id)
    };
    let (had_identity, own) = (present.is_some(), present.map(|it| it.0).filter(is_member));
    ensure!(
        args.force || !dir.raft().exists() && had_identity == own.is_some(),
        "the node in {} has a Raft log, or is not in the backup; --force sets its log and certificate aside",
        dir.path().display()
    );
    let identity = Identity {
        node_id: own
            .as_ref()
            .map_or_else(id::random, |it| it.identity().node_id.clone()),
        role: Role::Manager,
        cluster_id: backup.cluster_id.clone(),
    };
    let credentials = match (backup.ca(), own) {
        (Some(ca), _) => Credentials::self_issue(&ca, &identity, DEFAULT_NODE_CERT_EXPIRY)?,
        (None, Some(own)) if own.identity().role == Role::Manager => own,
        (None, _) => bail!(
            "only an external CA has the key of this cluster; restore into the state directory of one of its managers"
        ),
    };
    let (created_at, new) = (backup.created_at, dir.path().join(RESTORING));
    if new.exists() {
        fs::remove_dir_all(&new)?;
    }
    fs::create_dir(&new)?;
    // The user may have discarded this key since the backup.
    let unlock = kek.key.as_ref().map_or_else(String::new, |key| {
        format!(" Unlock it with `swarmctl cluster unlock` and the key {key}")
    });
    let key = NodeKey::new(&new.join("certificates"), &credentials, kek)?;
    let log = skep_raft::open_log(&new.join("raft"), LogKind::default())?;
    let (index, store) = backup.into_store(&identity.node_id);
    let ids = (&*identity.node_id, &*identity.cluster_id);
    skep_raft::restore_cluster(
        &mut SealedLog::open(log, Arc::new(key.clone()))?,
        ids,
        index,
        &store,
    )?;
    key.save(&credentials)?;
    dir.claim()?;
    executor::leave_open(dir.path())?;
    // In this order, a node that starts after a crash refuses, and does not found another cluster.
    for name in ["raft", "certificates"] {
        set_aside(&dir, name)?;
        fs::rename(new.join(name), dir.path().join(name))?;
    }
    for name in [
        "state.json",
        ADVERTISED,
        "joining",
        "founding",
        "removed",
        "reconnect",
    ] {
        set_aside(&dir, name)?;
    }
    fs::remove_dir(new)?;
    skep_files::sync_dir(dir.path())?;
    Ok(writeln!(
        io::stdout(),
        "Restored the cluster {} as it was at {}, in {}.\nThe join tokens and keys are those of that time.\nStart swarmd.{unlock}\nIf \
         its address is new, run on each other node: swarmd reconnect ADDRESS\nNo task is stopped or started before: swarmctl cluster resume",
        identity.cluster_id,
        skep_proto::Timestamp {
            nanos: 0,
            ..created_at
        },
        dir.path().display()
    )?)
}

/// Moves a file or directory of the node to where an operator can still get it.
fn set_aside(dir: &StateDir, name: &str) -> io::Result<()> {
    let (path, aside) = (dir.path().join(name), dir.path().join(ASIDE));
    if !path.exists() {
        return Ok(());
    }
    fs::create_dir_all(&aside)?;
    let mut free = (1..)
        .map(|number| aside.join(format!("{name}.{number}")))
        .filter(|it| !it.exists());
    fs::rename(path, free.next().unwrap_or_default())
}

/// Gets a spare certificate for a node whose own is not valid. The node changes to it when it runs.
async fn readmit(state_dir: &Path, addr: &str, token: &JoinToken) -> anyhow::Result<()> {
    let dir = state_dir::certificates(state_dir);
    let (current, _) = Credentials::load(&dir, None)?
        .context("this node has no certificate; check --state-dir, or join the cluster again")?;
    if !current.is_valid_at(SystemTime::now()) {
        let readmitted = join::readmit(Arc::new(TcpDial), addr, token, &current).await?;
        readmitted.save_as_spare(&dir)?;
    }
    Ok(())
}

/// Tells a node the address of a manager, and waits until a running one has a session there.
pub(crate) async fn reconnect(args: Reconnect) -> anyhow::Result<()> {
    let path = find_node::state_dir(args.state_dir)?;
    ensure!(
        state_dir::is_member(&path),
        "there is no member of a cluster in {}; choose another with --state-dir",
        path.display()
    );
    let addr = address::to_join(&args.addr).await;
    address::check(&addr).await.map_err(anyhow::Error::msg)?;
    if path.join("raft").exists() {
        ensure!(
            args.demote,
            "this node is a manager; if the cluster was restored without it, stop it and add --demote, and if only the addresses \
             of the others have changed, start it with --join-addr"
        );
        let dir = StateDir::open(&path)?;
        state_dir::write(&dir.removed_mark(), "")?;
        set_aside(&dir, "raft")?;
    }
    if let Some(token) = args.join_token.filter(|token| !token.is_empty()) {
        readmit(&path, &addr, &token.parse()?).await?;
    }
    let request = skep_agent::request_manager(&path, &addr)?;
    if state_dir::owner(&path).is_none() {
        return Ok(writeln!(
            io::stdout(),
            "The node connects to {addr} when it starts."
        )?);
    }
    let reached = async {
        while request.exists() {
            sleep(LOOK).await;
        }
    };
    if timeout(RECONNECT_TIMEOUT, reached).await.is_err() {
        bail!(
            "the node has no session at {addr} yet, and keeps trying while it has no other; see its log. If it has joined \
             after the backup, or the root CA was rotated since, it must leave and join again"
        );
    }
    Ok(writeln!(io::stdout(), "The node is connected to {addr}.")?)
}
