//! The command line of `swarmd`.

mod docker_api;
#[cfg(test)]
mod reference;
mod registries;
mod restore;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum, builder::FalseyValueParser};
use skep_security::PLUGIN_DIRS;

pub use docker_api::DockerApi;
pub use registries::Registries;
pub use restore::{Reconnect, Restore};

/// Runs a node of a cluster: a worker that runs tasks, or a manager.
///
/// Without --join-addr, the first start creates a new cluster and this node becomes its manager. With
/// --join-addr and --join-token, the node joins an existing cluster. The token decides its role. Later starts
/// need neither, because everything is in the state directory.
#[derive(Clone, Debug, Parser)]
#[command(name = "swarmd", version, args_conflicts_with_subcommands = true)]
pub struct Cli {
    /// A command other than running a node.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The options for running a node.
    #[command(flatten)]
    pub run: Run,
    /// The options of the log.
    #[command(flatten)]
    pub log: Log,
}

/// Commands besides running a node.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Start a whole cluster on this machine and run a service on it.
    Dev(Dev),
    /// Start the command of a task, as the daemon describes it on the standard input.
    #[command(hide = true)]
    Launch,
    /// Create a container, as the daemon describes it on the standard input, and wait for its end.
    #[command(hide = true)]
    Monitor,
    /// Freeze and thaw a task on time, as the daemon orders in the directory on the standard input.
    #[command(hide = true)]
    Warden,
    /// Answer the DNS queries of containers, as the daemon orders on the standard input.
    #[command(hide = true)]
    Resolver {
        /// The file that names the newest such process.
        pid_file: PathBuf,
    },
    /// Remove this node from its cluster permanently, and delete its state. Volumes and images stay.
    Leave(Leave),
    /// Make this node the only manager of a cluster from a backup. Stop swarmd first, and start it afterwards.
    Restore(Restore),
    /// Tell this node the address of a manager, for example of a restored one, or replace its expired certificate. Its tasks keep running.
    Reconnect(Reconnect),
    /// Manage the images of the executor `oci` on this machine. This works while the node runs.
    Image(Image),
    /// Write the manual pages. Packages use this.
    #[command(hide = true)]
    Man(Man),
}

/// The options for manual pages.
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// Existing directory for the pages.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}

/// The options for running a node.
#[derive(Clone, Debug, Args)]
pub struct Run {
    /// Directory for the node's certificate, Raft log and tasks.
    #[arg(
        short = 'd',
        long,
        value_name = "DIR",
        env = "SWARM_STATE_DIR",
        default_value = "./swarmkitstate"
    )]
    pub state_dir: PathBuf,
    /// Address of the manager to join on the first start. On later starts, the address of any
    /// manager. This is needed only if all managers have new addresses. Without a port, the default
    /// ports 4242 and 2377 are tried.
    #[arg(long, value_name = "HOST[:PORT]", env = "SWARM_JOIN_ADDR")]
    pub join_addr: Option<String>,
    /// Join token. It decides whether the node becomes a worker or a manager.
    #[arg(
        long,
        value_name = "SWMTKN-…",
        env = "SWARM_JOIN_TOKEN",
        hide_env_values = true,
        requires = "join_addr"
    )]
    pub join_token: Option<String>,
    /// After this node has left its cluster, do not join with the same token again, and do not create a cluster. Deleting
    /// the file `joined` in the state directory allows both again. The systemd unit sets this.
    #[arg(long, env = "SWARM_JOIN_ONCE", value_parser = FalseyValueParser::new())]
    pub join_once: bool,
    /// Wait for `docker swarm init` or `docker swarm join` on the Docker API, as a new Docker engine does. Do not
    /// create a cluster at the start. After `docker swarm leave`, the node waits again.
    #[arg(long, env = "SWARM_IDLE", value_parser = FalseyValueParser::new())]
    pub idle: bool,
    /// Address on which a manager listens for workers and other managers. The name of a network interface stands for
    /// its address.
    #[arg(
        long,
        value_name = "IP|INTERFACE:PORT",
        env = "SWARM_LISTEN_REMOTE_API",
        default_value = "0.0.0.0:4242"
    )]
    pub listen_remote_api: String,
    /// Address at which others reach this manager [default: the address of --listen-remote-api; 0.0.0.0 is
    /// replaced by the IP address of the outgoing interface].
    #[arg(
        long,
        visible_alias = "advertise-remote-api",
        value_name = "HOST|INTERFACE[:PORT]",
        env = "SWARM_ADVERTISE_ADDR"
    )]
    pub advertise_addr: Option<String>,
    /// Form a new single-manager cluster from the data of this manager. Use this once if most managers are lost
    /// permanently. They are removed and cannot return.
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Addresses from which the networks of a new cluster get their subnets. An existing cluster keeps its pool [default:
    /// 10.0.0.0/8].
    #[arg(long, value_name = "SUBNET", env = "SWARM_DEFAULT_ADDR_POOL", value_parser = address_pool)]
    pub default_addr_pool: Option<ipnet::Ipv4Net>,
    /// Storage format of a new manager's Raft log. An existing log keeps its format.
    #[arg(long, value_enum, env = "SWARM_RAFT_LOG", default_value_t = RaftLog::Segments)]
    pub raft_log: RaftLog,
    /// Directory with plugins that provide volumes, or the values of secrets. A plugin is a socket
    /// NAME.sock, or a file NAME.spec with a URL. Can be repeated.
    #[arg(
        long,
        value_name = "DIR",
        env = "SWARM_PLUGIN_DIR",
        value_delimiter = ':',
        default_values = PLUGIN_DIRS
    )]
    pub plugin_dir: Vec<PathBuf>,
    /// Whether a manager helps Docker engines to find each other. It then listens on port 7946 while engines need it
    /// and none runs on this host. Without this, names of services resolve only if an engine runs on the host of a
    /// manager. Networks that engines share with Skep's nodes need it too, with port 7947.
    #[arg(long, value_enum, env = "SWARM_GOSSIP_RELAY", default_value_t = GossipRelay::Auto)]
    pub gossip_relay: GossipRelay,
    /// Unix socket for swarmctl and other clients of a manager. Without this, SWARM_SOCKET applies if it is one path.
    #[arg(
        long,
        value_name = "PATH",
        env = "SWARM_LISTEN_CONTROL_API",
        default_value = "/var/run/swarmd.sock"
    )]
    pub listen_control_api: PathBuf,
    /// Address on which a manager listens for swarmctl on other machines. A client needs a certificate from the CA in
    /// --tlscacert, and then has full access. The manager identifies itself with --tlscert and --tlskey
    /// [default: none].
    #[arg(long, value_name = "IP:PORT", env = "SWARM_LISTEN_CONTROL_TLS")]
    pub listen_control_tls: Option<String>,
    /// Address for the metrics (/metrics) and health checks (/healthz, /readyz) of this node. A
    /// port alone means the loopback address. There is no authentication [default: none].
    #[arg(long, value_name = "[IP:]PORT", env = "SWARM_LISTEN_METRICS")]
    pub listen_metrics: Option<String>,
    /// Address of the dashboard of this manager. A port alone means the loopback address. `swarmctl web` prints a link
    /// that opens the dashboard [default: none].
    #[arg(long, value_name = "[IP:]PORT", env = "SWARM_LISTEN_WEB")]
    pub listen_web: Option<String>,
    /// Name of the node [default: host name of the machine].
    #[arg(long, env = "SWARM_HOSTNAME")]
    pub hostname: Option<String>,
    /// Executor for tasks.
    #[arg(long, value_enum, env = "SWARM_EXECUTOR", default_value_t = Executor::Auto)]
    pub executor: Executor,
    /// Runtime that creates the containers of the executor `oci`: `crun`, `runc`, the path of such a binary, or
    /// `builtin` [default: the one that the node has chosen at its first start].
    #[arg(long, value_name = "NAME|PATH", env = "SWARM_RUNTIME")]
    pub runtime: Option<PathBuf>,
    /// Subnet for containers of the executor `oci`, such as 10.20.0.0/22 [default: a free private one].
    #[arg(long, value_name = "SUBNET", env = "SWARM_CONTAINER_SUBNET")]
    pub container_subnet: Option<String>,
    /// Generic resource that tasks can reserve: a list of names, such as `gpu=GPU-1,GPU-2`, or an amount,
    /// such as `ssd=3`. Can be repeated for other kinds.
    #[arg(
        long,
        value_name = "KIND=NAMES|AMOUNT",
        env = "SWARM_GENERIC_RESOURCES",
        value_delimiter = ';'
    )]
    pub generic_resource: Vec<String>,
    /// Unix socket of the Docker engine. It runs tasks, and answers those calls of the Docker API that do not concern
    /// the cluster [default: DOCKER_HOST if that names an engine, else unix:///var/run/docker.sock].
    #[arg(
        long,
        value_name = "unix:///PATH",
        env = "SWARM_DOCKER_HOST",
        default_value = "",
        hide_default_value = true
    )]
    pub docker_host: String,
    /// Make the Docker engine of this host a worker of the cluster, too. Containers then run on the engine, which has
    /// networks and published ports. This node must be a manager. `swarmd leave` takes the engine out again.
    #[arg(long, env = "SWARM_JOIN_ENGINE")]
    pub join_engine: bool,
    /// Whether a new node accepts tasks. Change this later with `swarmctl node update`.
    #[arg(long, env = "SWARM_AVAILABILITY", value_enum, default_value_t = Availability::Active)]
    pub availability: Availability,
    /// Key that unlocks this manager. Other users can read command lines, so set the environment variable
    /// instead, or start without it and use `swarmctl cluster unlock`.
    #[arg(
        long,
        value_name = "SWMKEY-…",
        env = "SWARM_UNLOCK_KEY",
        hide_env_values = true
    )]
    pub unlock_key: Option<String>,
    /// Whether the tasks of this node keep running when swarmd stops. The next start takes over the tasks that
    /// still run.
    #[arg(long, value_enum, default_value_t = OnStop::Keep)]
    pub on_stop: OnStop,
    /// Stop when the process that started this one ends.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
    /// UDP port for overlay networks on this node alone. The nodes of `swarmd dev` need different ones.
    #[arg(long, hide = true)]
    pub vxlan_port: Option<u16>,
    /// The options of the Docker API.
    // These fields must come last, because a help heading also applies to all later options.
    #[command(flatten)]
    pub docker_api: DockerApi,
    /// How the node reaches registries.
    #[command(flatten)]
    pub registries: Registries,
}

impl Run {
    /// Returns the directories of plugins. A configuration file may contain the option with an empty value.
    pub(crate) fn plugin_dirs(&self) -> Vec<PathBuf> {
        let dirs = self.plugin_dir.iter().cloned();
        dirs.filter(|dir| !dir.as_os_str().is_empty()).collect()
    }

    /// Returns the address of the control API for other machines. A configuration file may contain the option with an
    /// empty value.
    pub(crate) fn control_port(&self) -> Option<&str> {
        let addr = self.listen_control_tls.as_deref();
        addr.filter(|addr| !addr.is_empty())
    }
}

/// The storage format of a Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RaftLog {
    /// Sequentially written files.
    Segments,
    /// A sled database. Slower.
    Sled,
}

/// Whether a manager relays the gossip of Docker engines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum GossipRelay {
    /// While the cluster has engines, and none of them runs on this host.
    Auto,
    /// Never.
    Off,
}

/// The executor of tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Executor {
    /// `docker` if there is an engine that is not in a swarm itself, `oci` if swarmd may create containers, otherwise
    /// `process`. Later starts keep the first choice.
    Auto,
    /// Containers of the Docker engine.
    Docker,
    /// Containers without an engine. Commands without an image run as processes of this host.
    Oci,
    /// Processes of this host.
    Process,
    /// Nothing. Tasks only appear to run. For tests.
    Null,
}

/// Whether a node accepts tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Availability {
    /// It accepts tasks.
    Active,
    /// It keeps its tasks but accepts no new ones.
    Pause,
    /// Its tasks move to other nodes.
    Drain,
}

/// The handling of tasks when the daemon stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnStop {
    /// They continue to run.
    Keep,
    /// They are stopped, each with its signal and grace period.
    Stop,
}

/// The options of the log.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Log")]
pub struct Log {
    /// Lowest severity to log: error, warn, info, debug, trace, or a filter such as
    /// `info,skep_raft=debug`. `RUST_LOG` has no effect.
    #[arg(
        long,
        global = true,
        value_name = "LEVEL",
        env = "SWARM_LOG_LEVEL",
        default_value = "info"
    )]
    pub log_level: String,
    /// Format of the log on standard error.
    #[arg(long, global = true, value_enum, env = "SWARM_LOG_FORMAT", default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Text lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The options for leaving a cluster.
#[derive(Clone, Debug, Args)]
pub struct Leave {
    /// State directory of the node. A running node stops its tasks first, and then exits [default: ./swarmkitstate if
    /// it has a node, else the directory of the node on this machine].
    #[arg(short = 'd', long, value_name = "DIR", env = "SWARM_STATE_DIR")]
    pub state_dir: Option<PathBuf>,
    /// Leave even if the cluster then loses its last manager or its quorum.
    #[arg(short, long)]
    pub force: bool,
}

/// The options for the images of a node.
#[derive(Clone, Debug, Args)]
pub struct Image {
    /// State directory of the node [default: ./swarmkitstate if it has a node, else the directory of the node on this
    /// machine].
    // Without an ID of its own, this global option would take the default of the daemon's option.
    #[arg(
        id = "image_state_dir",
        short = 'd',
        long = "state-dir",
        global = true,
        value_name = "DIR",
        env = "SWARM_STATE_DIR"
    )]
    pub state_dir: Option<PathBuf>,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: ImageCommand,
}

/// The subcommands for images.
#[derive(Clone, Debug, Subcommand)]
pub enum ImageCommand {
    /// Add the images of an archive: the output of `docker save`, or an OCI layout.
    Load {
        /// The archive, which can be compressed with gzip or zstd, or the directory of an OCI layout. `-` is the
        /// standard input.
        file: PathBuf,
    },
    /// List the images.
    #[command(visible_alias = "list")]
    Ls {
        /// Print only the IDs.
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove images that no container uses.
    #[command(visible_alias = "remove")]
    Rm {
        /// Names, digests or IDs.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        /// Remove the names of images that containers use. Their content is deleted with the last container.
        #[arg(short, long)]
        force: bool,
    },
}

/// The options for a cluster on this machine.
#[derive(Clone, Debug, Args)]
pub struct Dev {
    /// Number of managers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub managers: u16,
    /// Number of workers.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(0..=50))]
    pub workers: u16,
    /// Directory for the state of the nodes. It is kept, and the next start continues with it [default: a
    /// temporary directory].
    #[arg(short = 'd', long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Stop the cluster as soon as its service runs, or with --bare as soon as its nodes are ready. The exit
    /// code is 0 if that worked.
    #[arg(long)]
    pub once: bool,
    /// Do not create a service, and do not run tasks on managers.
    #[arg(long, conflicts_with = "command")]
    pub bare: bool,
    /// Command for the three processes of the service [default: print the time every second].
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The ingress network takes the first subnet, so a smaller pool would leave too few.
fn address_pool(text: &str) -> Result<ipnet::Ipv4Net, &'static str> {
    let pool = text.parse::<ipnet::Ipv4Net>().ok();
    pool.filter(|pool| (8..=20).contains(&pool.prefix_len()) && *pool == pool.trunc())
        .ok_or("expected an IPv4 subnet from /8 to /20, such as 10.72.0.0/14")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_token_needs_an_address() {
        assert!(Cli::try_parse_from(["swarmd", "--join-token", "SWMTKN-1-a-b"]).is_err());
        assert!(Cli::try_parse_from(["swarmd", "--join-addr", "h:1"]).is_ok());
    }

    #[test]
    fn dev_takes_a_command() {
        let cli = Cli::try_parse_from(["swarmd", "dev", "--once", "--", "sleep", "5"]).unwrap();
        let Some(Command::Dev(dev)) = cli.command else {
            panic!("not dev")
        };
        assert_eq!(dev.command, ["sleep", "5"]);
        assert!(dev.once);
    }
}
