//! The table of tasks for `service ps` and `task ls`.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use skep_model::{image::without_digest, task::short_name};
use skep_proto::v1::{Node, PortConfig, Task, TaskState, task_spec::Runtime};

use super::{Table, ago, enum_name, natural, short_id};

/// The prefix that marks an old task, which is listed below its replacement.
pub(super) const HISTORY: &str = " \\_ ";

/// The names of nodes by ID.
pub(crate) struct NodeNames(BTreeMap<String, String>);

impl NodeNames {
    pub(crate) fn new(nodes: &[Node]) -> Self {
        let name = |node: &Node| (node.id.clone(), node_name(node));
        Self(nodes.iter().map(name).collect())
    }

    /// Returns the name of the node `id`, or the ID itself if the node was removed.
    pub(crate) fn get<'a>(&'a self, id: &'a str) -> &'a str {
        self.0.get(id).map_or(id, String::as_str)
    }
}

/// Returns the name of a node: the name in its spec, or else its hostname, or else its ID.
pub(crate) fn node_name(node: &Node) -> String {
    skep_model::node::name(node).to_owned()
}

/// Sorts tasks by name, with the newest first.
pub(crate) fn sort_tasks(tasks: &mut [Task]) {
    let created = |task: &Task| {
        let created = task.meta().created_at.as_ref();
        // Tasks without a time count as the oldest.
        created.map_or((i64::MIN, 0), |at| (at.seconds, at.nanos))
    };
    tasks.sort_by_cached_key(|task| Reverse(created(task)));
    tasks.sort_by(|a, b| natural(&short_name(a), &short_name(b)));
}

/// Returns the table of `tasks`. Tasks of the same name must be together, with the newest first. The older ones are
/// indented below it. `waits` maps task IDs to the reasons why they wait.
pub(crate) fn task_table(
    tasks: &[Task],
    nodes: &NodeNames,
    waits: &BTreeMap<String, String>,
    now: jiff::Timestamp,
    whole_ids: bool,
) -> Table {
    let mut table = Table::new([
        "ID",
        "NAME",
        "IMAGE",
        "NODE",
        "DESIRED STATE",
        "CURRENT STATE",
        "ERROR",
        "PORTS",
    ]);
    let mut above = String::new();
    for task in tasks {
        let name = short_name(task);
        let shown = if name == above {
            format!("{HISTORY}{name}")
        } else {
            name.clone()
        };
        above = name;
        table.row([
            if whole_ids {
                &task.id
            } else {
                short_id(&task.id)
            }
            .to_owned(),
            shown,
            image(task).to_owned(),
            nodes.get(&task.node_id).to_owned(),
            enum_name(task.desired_state, TaskState::as_str_name),
            current_state(task, now),
            match (task.status().err.as_str(), waits.get(&task.id)) {
                ("", Some(wait)) => wait.clone(),
                (error, _) => error.to_owned(),
            },
            published_ports(task).join(","),
        ]);
    }
    table
}

/// Returns the image of a task without its digest.
fn image(task: &Task) -> &str {
    match &task.spec().runtime {
        Some(Runtime::Container(container)) => without_digest(&container.image),
        _ => "",
    }
}

/// Returns the ports of the node that lead to a task, as `*:8080->80/tcp`.
pub(crate) fn published_ports(task: &Task) -> Vec<String> {
    let ports = task.status().port_status.iter().flat_map(|it| &it.ports);
    ports.map(published_port).collect()
}

/// Formats a port: `*:8080->80/tcp`.
pub(crate) fn published_port(port: &PortConfig) -> String {
    let protocol = port.protocol().as_str_name().to_lowercase();
    let (published, target) = (port.published_port, port.target_port);
    let show = |address: &IpAddr| {
        format!(
            "{}->{target}/{protocol}",
            SocketAddr::new(*address, published as u16)
        )
    };
    match skep_model::compose::port_addresses(port) {
        Some(addresses) => Vec::from_iter(addresses.iter().map(show)).join(","),
        None => format!("*:{published}->{target}/{protocol}"),
    }
}

/// Returns the state and its age: `Running 5 seconds ago`.
fn current_state(task: &Task, now: jiff::Timestamp) -> String {
    let status = task.status();
    let state = enum_name(status.state, TaskState::as_str_name);
    match status.timestamp.as_ref().and_then(|since| ago(since, now)) {
        Some(since) => format!("{state} {since}"),
        None => state,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        Shared, Timestamp,
        v1::{
            Annotations, ContainerSpec, Meta, NodeDescription, PortStatus, TaskSpec, TaskStatus,
            port_config::Protocol,
        },
    };

    use super::*;
    use crate::output::Layout;

    fn task(slot: u64, made: i64, state: TaskState, desired: TaskState) -> Task {
        Task {
            id: format!("task{slot}at{made}xxxxxxxxxxxx"),
            slot,
            node_id: "n1".to_owned(),
            meta: Some(Meta {
                created_at: Some(Timestamp {
                    seconds: made,
                    nanos: 0,
                }),
                ..Default::default()
            }),
            spec: Some(Shared::from(TaskSpec {
                runtime: Some(Runtime::Container(ContainerSpec {
                    image: "process".to_owned(),
                    ..Default::default()
                })),
                ..Default::default()
            })),
            service_annotations: Some(Annotations {
                name: "web".to_owned(),
                ..Default::default()
            }),
            status: Some(TaskStatus {
                timestamp: Some(Timestamp {
                    seconds: 995,
                    nanos: 0,
                }),
                state: state.into(),
                err: if state == TaskState::Failed {
                    "exit 1"
                } else {
                    ""
                }
                .to_owned(),
                ..Default::default()
            }),
            desired_state: desired.into(),
            ..Default::default()
        }
    }

    #[test]
    fn history_is_indented_under_the_newest_task() {
        let mut tasks = [
            task(10, 1, TaskState::Running, TaskState::Running),
            task(2, 1, TaskState::Failed, TaskState::Shutdown),
            task(2, 2, TaskState::Running, TaskState::Running),
        ];
        sort_tasks(&mut tasks);
        let node = Node {
            id: "n1".to_owned(),
            description: Some(NodeDescription {
                hostname: "host-1".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let now = jiff::Timestamp::from_second(1000).unwrap();
        let mut out = Vec::new();
        let waits = [
            ("task10at1xxxxxxxxxxxx", "waits for web.2"),
            ("task2at1xxxxxxxxxxxx", "nothing"),
        ];
        let waits = waits.map(|(id, text)| (id.to_owned(), text.to_owned()));
        task_table(&tasks, &NodeNames::new(&[node]), &waits.into(), now, false)
            .write(&mut out, Layout::default())
            .unwrap();
        let expected = "\
ID             NAME        IMAGE     NODE     DESIRED STATE   CURRENT STATE           ERROR             PORTS
task2at2xxxx   web.2       process   host-1   Running         Running 5 seconds ago
task2at1xxxx    \\_ web.2   process   host-1   Shutdown        Failed 5 seconds ago    exit 1
task10at1xxx   web.10      process   host-1   Running         Running 5 seconds ago   waits for web.2
";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn ports_are_shown_as_docker_does() {
        let mut web = task(1, 1, TaskState::Running, TaskState::Running);
        assert!(published_ports(&web).is_empty());
        let port = |published_port, target_port, protocol: Protocol| PortConfig {
            published_port,
            target_port,
            protocol: protocol.into(),
            ..Default::default()
        };
        web.status_mut().port_status = Some(PortStatus {
            ports: vec![
                port(8080, 80, Protocol::Tcp),
                port(32768, 53, Protocol::Udp),
            ],
        });
        let shown = published_ports(&web).join(",");
        assert_eq!(shown, "*:8080->80/tcp,*:32768->53/udp");
        let now = jiff::Timestamp::from_second(1000).unwrap();
        let mut out = Vec::new();
        let table = task_table(&[web], &NodeNames::new(&[]), &BTreeMap::new(), now, false);
        table.write(&mut out, Layout::default()).unwrap();
        assert!(String::from_utf8(out).unwrap().trim_end().ends_with(&shown));
    }

    #[test]
    fn tasks_without_a_slot_are_named_after_their_node() {
        let mut global = task(0, 1, TaskState::Running, TaskState::Running);
        assert_eq!(short_name(&global), "web.n1");
        global.service_annotations = None;
        global.service_id = "s1".to_owned();
        global.node_id = String::new();
        assert_eq!(short_name(&global), "s1");
    }
}
