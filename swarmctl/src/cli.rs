//! The definition of the command line for clap.

mod examples;
mod groups;
mod hints;
mod image;
#[cfg(test)]
mod reference;

use std::ffi::{OsStr, OsString};

use clap::{
    ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind,
};

use crate::{
    commands::{
        audit::Audit,
        cluster::ClusterCommand,
        config::ConfigCommand,
        context::ContextCommand,
        docker::Docker,
        doctor::Doctor,
        documents::{Completion, Man},
        env::EnvCommand,
        events::Events,
        https::HttpsCommand,
        image::ImageCommand,
        inside::{cp::Cp, exec::Exec, port_forward::PortForward},
        network::NetworkCommand,
        node::NodeCommand,
        notify::NotifyCommand,
        restore::Restore,
        secret::SecretCommand,
        service::ServiceCommand,
        stack::{Deploy, Run, StackCommand},
        stats::Stats,
        takeover::Takeover,
        task::TaskCommand,
        top::Top,
        user::{UserCommand, login::Login},
        volume::VolumeCommand,
        web::Web,
    },
    host::ManagerFlags,
    output::Format,
};

const AFTER_HELP: &str = "\
First steps:
  swarmctl cluster setup root@a root@b    # creates a cluster on these servers over SSH
  swarmctl cluster join-token worker      # shows the command that adds a machine
  swarmctl deploy                         # runs the compose.yaml of this directory
  swarmctl service create --name web --replicas 2 nginx
  swarmctl service ps web                 # where its tasks run, and what they wait for
  swarmctl service logs web
  swarmctl exec web -- sh
The docker command works too, with DOCKER_HOST=unix:///var/run/swarmd-docker.sock

Exit codes:
  0    done
  1    the server refused the request or failed, or a check found problems
  2    the command line is wrong
  3    no manager can be reached
  4    the service did not converge (update paused or rolled back, tasks failed permanently, timeout)
  5    `deploy --check` has found a change
  130  interrupted while waiting
`exec` and `run` exit with the code of their command.";

/// Controls a swarm through one of its managers.
#[derive(Debug, Parser)]
#[command(name = "swarmctl", version, after_help = AFTER_HELP, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// Format of the output: table, json, or a template such as '{{.Name}}'
    #[arg(
        long,
        global = true,
        default_value = "table",
        value_name = "FORMAT",
        hide_default_value = true,
        // The help lists this flag after the options of the subcommand.
        display_order = 900
    )]
    pub format: Format,
    #[command(flatten)]
    pub manager: ManagerFlags,
    #[command(subcommand)]
    pub command: Command,
}

/// Returns the definition of the command line.
pub(crate) fn command() -> clap::Command {
    // Treat an empty environment variable as unset. clap would use it as a value.
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let command = groups::add(examples::add(Cli::command(), "swarmctl"));
    command.mut_args(|arg| match arg.get_env().is_some_and(is_empty) {
        true => arg.env(None::<&str>),
        false => arg,
    })
}

impl Cli {
    /// Parses a command line. The first argument is the name of the program.
    ///
    /// # Errors
    /// Returns the error of clap, which contains the text for the user.
    pub(crate) fn read(args: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let words = image::as_flag(command, args);
        let matches = command().try_get_matches_from(&words);
        let error = match matches.and_then(|matches| Self::from_matches(&matches)) {
            Ok(cli) => return Ok(cli),
            Err(error) => hints::add(error),
        };
        if error.kind() != ErrorKind::MissingSubcommand {
            return Err(error);
        }
        // Parse again without environment variables. clap lists the subcommands only if no flag has a value.
        let command = command().mut_args(|arg| arg.env(None::<&str>));
        Err(command.try_get_matches_from(words).err().unwrap_or(error))
    }
}

impl Cli {
    fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut cli =
            Self::from_arg_matches(matches).map_err(|error| error.format(&mut Self::command()))?;
        let weighed = cli.manager.resolve_precedence(matches);
        weighed.map_err(|text| Self::command().error(ErrorKind::ArgumentConflict, text))?;
        Ok(cli)
    }
}

/// The kinds of objects.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Deploy a Compose file as a stack, or update the stack
    Deploy(Deploy),
    /// Manage stacks: the services of one Compose file
    #[command(subcommand, arg_required_else_help = true)]
    Stack(StackCommand),
    /// Manage services: applications that the cluster keeps running
    #[command(subcommand, arg_required_else_help = true, alias = "svc")]
    Service(ServiceCommand),
    /// Manage tasks: the containers or processes of services
    #[command(subcommand, arg_required_else_help = true)]
    Task(TaskCommand),
    /// Manage nodes: the machines of the cluster
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeCommand),
    /// Manage networks: they connect the tasks of services on all nodes
    #[command(subcommand, arg_required_else_help = true)]
    Network(NetworkCommand),
    /// Manage the reverse proxy for HTTPS domains, and its TLS certificates
    #[command(subcommand, arg_required_else_help = true)]
    Https(HttpsCommand),
    /// Manage the variables that the cluster stores for a stack, in place of .env
    #[command(subcommand, arg_required_else_help = true)]
    Env(EnvCommand),
    /// Manage secrets: confidential data for services
    #[command(subcommand, arg_required_else_help = true)]
    Secret(SecretCommand),
    /// Manage configs: files for services
    #[command(subcommand, arg_required_else_help = true)]
    Config(ConfigCommand),
    /// Manage images that the cluster stores without a registry
    #[command(subcommand, arg_required_else_help = true)]
    Image(ImageCommand),
    /// Manage volumes: persistent storage on the disks of nodes
    #[command(subcommand, arg_required_else_help = true)]
    Volume(VolumeCommand),
    /// Manage the cluster: tokens, certificates, managers, settings
    #[command(subcommand, arg_required_else_help = true, visible_alias = "swarm")]
    Cluster(ClusterCommand),
    /// Restore a stack, a volume or a file from a backup
    Restore(Restore),
    /// Run a command in a running task
    Exec(Exec),
    /// Run a one-off command in a new task of a service
    Run(Run),
    /// Copy files to a task or from it
    Cp(Cp),
    /// Forward local ports to a task
    PortForward(PortForward),
    /// Show the CPU, memory, network and disk usage of tasks
    Stats(Stats),
    /// Check the cluster for problems, and suggest fixes
    Doctor(Doctor),
    /// Manage notifications about the problems that `doctor` finds
    #[command(subcommand, arg_required_else_help = true)]
    Notify(NotifyCommand),
    /// Manage users and CI pipelines, with their keys and roles (RBAC)
    #[command(subcommand, arg_required_else_help = true)]
    User(UserCommand),
    Login(Login),
    Audit(Audit),
    Docker(Docker),
    /// Show a live view of services, nodes and pending tasks
    Top(Top),
    /// Stream the events of the cluster
    Events(Events),
    /// Serve the dashboard, and print a link that opens it
    Web(Web),
    /// Manage contexts: saved connections to clusters
    #[command(subcommand, arg_required_else_help = true)]
    Context(ContextCommand),
    /// Migrate a running Docker Swarm: show the next step, or unsupported settings
    Takeover(Takeover),
    /// Print a shell completion script
    Completion(Completion),
    /// Connect the standard streams with the control socket. `--host ssh://…` runs this on the other machine
    #[command(hide = true)]
    DialStdio,
    /// Write manual pages
    #[command(hide = true)]
    Man(Man),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn unknown_flags_are_not_to_be_written_after_the_dashes() {
        let told = |line: &str| {
            let error = Cli::read(line.split(' ').map(OsString::from)).unwrap_err();
            error.to_string()
        };
        let typo = told("swarmctl service create --name a --replica 3 nginx");
        assert!(
            typo.contains("--replicas") && !typo.contains("-- --"),
            "{typo}"
        );
        let late = told("swarmctl node ls --host tcp://a:1");
        assert!(late.contains("before the command"), "{late}");
        let typo = told("swarmctl service update --env A=1 web");
        assert!(typo.contains("'--env-add'"), "{typo}");
    }

    #[test]
    fn without_a_command_there_is_help() {
        for line in ["swarmctl", "swarmctl node"] {
            let help = Cli::read(line.split(' ').map(OsString::from)).unwrap_err();
            let expected = ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
            assert_eq!(help.kind(), expected, "{help}");
        }
    }

    #[test]
    fn words_of_docker_have_hints() {
        for (line, hint) in [
            ("swarmctl ps", "swarmctl task ls"),
            ("swarmctl swarm init", "`swarmd`"),
            ("swarmctl compose up", "swarmctl deploy"),
        ] {
            let error = Cli::read(line.split(' ').map(OsString::from)).unwrap_err();
            assert!(error.to_string().contains(hint), "{error}");
        }
    }

    #[test]
    fn the_help_documents_every_exit_code() {
        let help = Cli::command().render_help().to_string();
        for code in [0, 1, 2, 3, 4, 5, 130] {
            assert!(help.contains(&format!("\n  {code} ")), "{code} in {help}");
        }
    }
}
