//! Completions for shells. They ask the cluster for the names of objects.

use std::{
    ffi::{OsStr, OsString},
    sync::Arc,
    time::Duration,
};

use clap::{Arg, Command};
use clap_complete::{
    CompleteEnv,
    engine::{ArgValueCompleter, CompletionCandidate},
};
use skep_proto::{
    skep::{ListCheckpointsRequest, VolumeRecord},
    v1::{
        ListConfigsRequest, ListNetworksRequest, ListNodesRequest, ListSecretsRequest,
        ListServicesRequest, ListTasksRequest, ListVolumesRequest, TaskState, list_tasks_request,
    },
};
use tokio::time::timeout;

use crate::{
    Error,
    cli::{self, Cli},
    commands::documents::VARIABLE,
    host::{Contexts, Host, Manager},
    output,
};

/// The timeout for the cluster's answer. It is short because the shell blocks until then.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Prints completions if a shell asks for them. Returns `true` in that case. Call this outside of an async runtime.
pub(crate) fn answer(args: &[OsString]) -> bool {
    if std::env::var_os(VARIABLE).is_none() {
        return false;
    }
    let manager = manager(args).map(Arc::new);
    let command = || with_names(cli::command(), "", manager.as_ref());
    let directory = std::env::current_dir().ok();
    let answered = CompleteEnv::with_factory(command)
        .var(VARIABLE)
        .try_complete(args.to_owned(), directory.as_deref());
    // The shell shows no errors while the user types.
    answered.unwrap_or(true)
}

/// Returns the manager that the typed command line selects. Returns `None` if the line is invalid. Also returns `None`
/// for an ssh host, because ssh could ask for a password.
fn manager(args: &[OsString]) -> Option<Manager> {
    let manager = Cli::read(manager_flags(args))
        .ok()?
        .manager
        .manager()
        .ok()?;
    (!matches!(manager.host, Host::Ssh(_))).then_some(manager)
}

/// Copies the flags that select a manager into a new, valid command line. In `args`, the typed line follows `--`.
fn manager_flags(args: &[OsString]) -> Vec<OsString> {
    let typed = args.iter().skip_while(|word| *word != "--").skip(1);
    let mut typed = typed.cloned();
    let mut line: Vec<_> = typed.next().into_iter().collect();
    let mut is_before_command = true;
    while let Some(word) = typed.next() {
        let text = word.to_string_lossy().into_owned();
        let (flag, value) = match text.split_once('=') {
            Some((flag, _)) => (flag, None),
            None => (&*text, Some(())),
        };
        let is_wanted = match flag {
            "-s" | "--socket" | "--context" => true,
            // Commands have flags with these names, too.
            "-H" | "--host" | "--tlscacert" | "--tlscert" | "--tlskey" => is_before_command,
            _ => false,
        };
        if is_wanted {
            line.push(word);
            line.extend(value.and_then(|()| typed.next()));
        } else if text == "--format" && is_before_command {
            typed.next();
        } else if !text.starts_with('-') {
            is_before_command = false;
        }
    }
    line.extend(["context".into(), "show".into()]);
    line
}

/// The kinds of objects that have names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    /// A service, followed by `=`.
    ServiceToScale,
    Node,
    Task,
    Network,
    Secret,
    Config,
    Volume,
    Checkpoint,
    Context,
}

/// Adds name completion to all arguments that refer to objects. `parent` is the name of the parent command.
fn with_names(command: Command, parent: &str, manager: Option<&Arc<Manager>>) -> Command {
    let (name, parent) = (command.get_name().to_owned(), parent.to_owned());
    command
        .mut_args(|arg| match kind(&arg, &parent, &name) {
            None => arg,
            Some(kind) => {
                let manager = manager.cloned();
                arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
                    candidates(kind, typed, manager.as_deref())
                }))
            }
        })
        .mut_subcommands(|command| with_names(command, &name, manager))
}

/// Returns the kind of object that an argument names.
fn kind(arg: &Arg, parent: &str, command: &str) -> Option<Kind> {
    let value = arg.get_value_names()?.first()?;
    let of_flag = arg.get_long().and_then(|flag| flag.strip_suffix("-rm"));
    Some(match (value.as_str(), parent, of_flag) {
        ("SERVICE" | "SERVICE|TASK" | "SERVICE[.SLOT]", ..) => Kind::Service,
        ("SERVICE=REPLICAS", ..) => Kind::ServiceToScale,
        ("NODE", ..) => Kind::Node,
        ("TASK", ..) => Kind::Task,
        ("NETWORK", ..) | ("NAME", _, Some("network")) => Kind::Network,
        ("SECRET", ..) | ("NAME", _, Some("secret")) => Kind::Secret,
        ("CONFIG", ..) | ("NAME", _, Some("config")) => Kind::Config,
        ("VOLUME", ..) => Kind::Volume,
        ("CHECKPOINT", ..) => Kind::Checkpoint,
        ("CONTEXT", ..) => Kind::Context,
        ("NAME", "secret", None) if command != "create" && arg.is_positional() => Kind::Secret,
        ("NAME", "config", None) if command != "create" && arg.is_positional() => Kind::Config,
        _ => return None,
    })
}

fn candidates(kind: Kind, typed: &OsStr, manager: Option<&Manager>) -> Vec<CompletionCandidate> {
    let names = match (kind, manager) {
        (Kind::Context, _) => Contexts::read().map(|contexts| contexts.names()).ok(),
        (_, Some(manager)) => ask(kind, manager),
        (_, None) => None,
    };
    // Without an answer there is nothing to suggest.
    let mut names = names.unwrap_or_default();
    names.sort();
    names.dedup();
    let typed = typed.to_string_lossy();
    let names = names.into_iter().filter(|name| name.starts_with(&*typed));
    names.map(CompletionCandidate::new).collect()
}

/// Asks the cluster for the names of all objects of a kind.
fn ask(kind: Kind, manager: &Manager) -> Option<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    // A timeout must be created inside of the runtime.
    let answer = async { timeout(TIMEOUT, names(kind, manager)).await };
    runtime.ok()?.block_on(answer).ok()?.ok()
}

async fn names(kind: Kind, manager: &Manager) -> Result<Vec<String>, Error> {
    let client = manager.connect().await?;
    let mut control = client.control();
    macro_rules! names {
        ($list:ident($request:ident) -> $many:ident) => {{
            let reply = control.$list($request::default()).await?.into_inner();
            let objects = reply.$many.iter();
            objects
                .map(|it| it.spec().annotations().name.clone())
                .collect()
        }};
    }
    Ok(match kind {
        // Contexts are stored locally, not in the cluster.
        Kind::Context => Vec::new(),
        Kind::Service => names!(list_services(ListServicesRequest) -> services),
        Kind::ServiceToScale => {
            let services: Vec<String> = names!(list_services(ListServicesRequest) -> services);
            services
                .into_iter()
                .map(|name| format!("{name}="))
                .collect()
        }
        Kind::Network => names!(list_networks(ListNetworksRequest) -> networks),
        Kind::Secret => names!(list_secrets(ListSecretsRequest) -> secrets),
        Kind::Config => names!(list_configs(ListConfigsRequest) -> configs),
        Kind::Volume => {
            let mut names: Vec<String> = names!(list_volumes(ListVolumesRequest) -> volumes);
            let records = skep_client::resources::list::<VolumeRecord>(&client).await;
            names.extend(
                records
                    .unwrap_or_default()
                    .into_iter()
                    .map(|(_, it)| it.name),
            );
            names.dedup();
            names
        }
        Kind::Node => {
            let reply = control.list_nodes(ListNodesRequest::default()).await?;
            skep_model::machine::merge(reply.into_inner().nodes)
                .iter()
                .map(output::node_name)
                .collect()
        }
        Kind::Checkpoint => {
            let request = ListCheckpointsRequest::default();
            let reply = client.checkpoints().list_checkpoints(request).await?;
            let checkpoints = reply.into_inner().checkpoints.into_iter();
            checkpoints.map(|checkpoint| checkpoint.name).collect()
        }
        Kind::Task => {
            let filters = list_tasks_request::Filters {
                desired_states: vec![TaskState::Running.into()],
                ..Default::default()
            };
            let request = ListTasksRequest {
                filters: Some(filters),
            };
            let reply = control.list_tasks(request).await?;
            reply
                .into_inner()
                .tasks
                .iter()
                .map(skep_model::task::short_name)
                .collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kind for the argument `id` of the command at `path`.
    fn kind_at(path: &[&str], id: &str) -> Option<Kind> {
        let root = cli::command();
        let (mut command, mut parent) = (&root, "");
        for name in path {
            parent = command.get_name();
            command = command.find_subcommand(name).unwrap();
        }
        let mut args = command.get_arguments();
        let arg = args.find(|arg| arg.get_id() == id).unwrap();
        kind(arg, parent, command.get_name())
    }

    #[test]
    fn arguments_for_objects_are_completed() {
        for (path, id, expected) in [
            (&["service", "update"][..], "service", Some(Kind::Service)),
            (&["service", "scale"], "targets", Some(Kind::ServiceToScale)),
            (&["service", "update"], "secret_rm", Some(Kind::Secret)),
            (&["service", "create"], "networks", Some(Kind::Network)),
            (&["service", "create"], "name", None),
            (&["node", "drain"], "nodes", Some(Kind::Node)),
            (&["task", "logs"], "name", Some(Kind::Task)),
            (&["task", "move"], "to", Some(Kind::Node)),
            (&["task", "restore"], "checkpoint", Some(Kind::Checkpoint)),
            (&["secret", "rm"], "names", Some(Kind::Secret)),
            (&["config", "inspect"], "names", Some(Kind::Config)),
            (&["config", "create"], "name", None),
            (&["volume", "rm"], "volumes", Some(Kind::Volume)),
            (&["context", "use"], "name", Some(Kind::Context)),
        ] {
            assert_eq!(kind_at(path, id), expected, "{path:?} {id}");
        }
    }

    #[test]
    fn the_manager_is_that_of_the_typed_line() {
        for (typed, expected) in [
            ("swarmctl -s /a node ls", "swarmctl -s /a"),
            ("swarmctl node ls --socket=/b x", "swarmctl --socket=/b"),
            ("swarmctl node --context prod ls", "swarmctl --context prod"),
            (
                "swarmctl --format json -H ssh://h service create --host a:1",
                "swarmctl -H ssh://h",
            ),
            ("swarmctl node ls", "swarmctl"),
            ("swarmctl --context", "swarmctl --context"),
        ] {
            let line = format!("swarmctl -- {typed}");
            let words: Vec<_> = line.split(' ').map(OsString::from).collect();
            let flags = manager_flags(&words).join(" ".as_ref());
            assert_eq!(flags.to_str().unwrap(), format!("{expected} context show"));
        }
    }
}
