//! `swarmctl node ls`.

use clap::Args;
use skep_client::doctor::mixed_versions;
use skep_model::{machine, node::hostname};
use skep_proto::{
    skep::GetRaftStatusResponse,
    v1::{
        ListNodesRequest, Node, NodeRole,
        node_spec::{Availability, Membership},
        node_status::State,
        raft_member_status::Reachability,
    },
};

use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
        quorum,
    },
    output::{Table, enum_name, natural, one_line},
};

/// The keys that `--filter` accepts.
pub(super) const FILTERS: [&str; 8] = [
    "id",
    "name",
    "label",
    "node.label",
    "role",
    "availability",
    "status",
    "membership",
];

/// Lists nodes by hostname.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let request = ListNodesRequest::default();
        let all = client.control().list_nodes(request).await?.into_inner();
        let mut nodes = machine::merge(all.nodes.clone());
        self.list.retain(&mut nodes, properties);
        nodes.sort_by(|a, b| natural(hostname(a), hostname(b)).then_with(|| a.id.cmp(&b.id)));
        if self.list.print_plain(session, &nodes)? {
            return Ok(());
        }
        let raft = client.raft_status().await?;
        session.print_table(&table(&self.list, &nodes, raft.as_ref()))?;
        if !session.is_for_people() {
            return Ok(());
        }
        let name = |id: &str| match all.nodes.iter().find(|node| node.id == id) {
            Some(node) if !hostname(node).is_empty() => hostname(node).to_owned(),
            _ => id.to_owned(),
        };
        session.print_note(raft.and_then(|raft| quorum::note(&raft, name)))?;
        let versions = mixed_versions(&all.nodes);
        session.print_note(
            versions.map(|it| one_line(&format!("The nodes run different versions: {it}"))),
        )
    }
}

pub(crate) fn status(node: &Node) -> String {
    enum_name(node.status().state, State::as_str_name)
}

pub(crate) fn availability(node: &Node) -> String {
    enum_name(node.spec().availability, Availability::as_str_name)
}

/// Returns the properties of a node for [`FILTERS`].
pub(super) fn properties(node: &Node) -> Properties {
    let spec = node.spec();
    let mut properties = vec![
        ("id", node.id.clone()),
        ("name", hostname(node).to_owned()),
        ("name", spec.annotations().name.clone()),
        ("role", enum_name(node.role, NodeRole::as_str_name)),
        ("availability", availability(node)),
        ("status", status(node)),
        (
            "membership",
            enum_name(spec.membership, Membership::as_str_name),
        ),
    ];
    // As in Docker, `label` filters by engine labels and `node.label` by node labels.
    let description = node.description.as_ref();
    if let Some(engine) = description.and_then(|it| it.engine.as_ref()) {
        labels(&mut properties, "label", &engine.labels);
    }
    labels(&mut properties, "node.label", &spec.annotations().labels);
    properties
}

fn table(list: &ListFlags, nodes: &[Node], raft: Option<&GetRaftStatusResponse>) -> Table {
    let mut table = Table::new([
        "ID",
        "HOSTNAME",
        "STATUS",
        "AVAILABILITY",
        "MANAGER STATUS",
        "ENGINE VERSION",
        "MESSAGE",
    ]);
    for node in nodes {
        let engine = node
            .description
            .as_ref()
            .and_then(|description| description.engine.as_ref());
        table.row([
            list.id(&node.id).to_owned(),
            hostname(node).to_owned(),
            status(node),
            availability(node),
            manager_status(node, raft),
            engine.map_or_else(String::new, |engine| engine.engine_version.clone()),
            node.status().message.clone(),
        ]);
    }
    table
}

/// Returns the status of a manager: `Leader`, `Reachable`, `Unreachable`, or `Unknown` if the managers do not
/// know it. Adds `(learner)` if the manager has no vote yet. Returns an empty text for workers.
pub(crate) fn manager_status(node: &Node, raft: Option<&GetRaftStatusResponse>) -> String {
    let learner = |raft_id: u64| {
        let mut members = raft.iter().flat_map(|raft| &raft.members);
        members.any(|member| member.raft_id == raft_id && member.learner)
    };
    match &node.manager_status {
        Some(manager) if manager.leader => "Leader".to_owned(),
        Some(manager) => {
            let reachability = enum_name(manager.reachability, Reachability::as_str_name);
            match learner(manager.raft_id) {
                true => format!("{reachability} (learner)"),
                false => reachability,
            }
        }
        // This node will become a manager.
        None if node.spec().desired_role() == NodeRole::Manager => "Unknown".to_owned(),
        None => String::new(),
    }
}
