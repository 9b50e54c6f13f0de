//! The options of `swarmd restore` and `swarmd reconnect`.

use std::path::PathBuf;

use clap::Args;

/// The options for restoring a backup.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// State directory of the node [default: the directory of the node on this machine, else ./swarmkitstate].
    #[arg(short = 'd', long, value_name = "DIR", env = "SWARM_STATE_DIR")]
    pub state_dir: Option<PathBuf>,
    /// File with the key of the backup, or - for the standard input.
    #[arg(long, value_name = "FILE")]
    pub key_file: PathBuf,
    /// Key that unlocks this node, if it is a locked manager [default: the one in the backup].
    #[arg(
        long,
        value_name = "SWMKEY-…",
        env = "SWARM_UNLOCK_KEY",
        hide_env_values = true
    )]
    pub unlock_key: Option<String>,
    /// Continue even if the node has a Raft log, or belongs to another cluster. Its log and certificate are set aside.
    #[arg(short, long)]
    pub force: bool,
    /// Make a drill: a cluster with a new identity, which runs no cron job and whose tasks reach nothing outside.
    #[arg(long, conflicts_with = "force")]
    pub drill: bool,
    /// The file that `swarmctl cluster backup` has written.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// The options for a new address of the managers.
#[derive(Clone, Debug, Args)]
pub struct Reconnect {
    /// State directory of the node [default: the directory of the node on this machine].
    #[arg(short = 'd', long, value_name = "DIR", env = "SWARM_STATE_DIR")]
    pub state_dir: Option<PathBuf>,
    /// Make a former manager a worker. It must be stopped. Its Raft log is set aside.
    #[arg(long)]
    pub demote: bool,
    /// Join token, for a node whose certificate has expired. The node keeps its identity and its volumes.
    #[arg(
        long,
        value_name = "SWMTKN-…",
        env = "SWARM_JOIN_TOKEN",
        hide_env_values = true
    )]
    pub join_token: Option<String>,
    /// Address of a manager.
    #[arg(value_name = "HOST[:PORT]")]
    pub addr: String,
}
