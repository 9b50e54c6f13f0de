//! Asks the nodes for their copies, and joins the answers with the records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use skep_model::{features::VOLUMES, node, volume::account::Account};
use skep_orchestrator::volumes::{self, Recorded, Users};
use skep_proto::{
    skep::{ListLocalVolumesRequest, LocalVolume, VolumeRecord, node_call::Call},
    v1::{Node, node_status},
};
use skep_proto_internal::{
    inventory::{
        GetInventoryRequest, Inventory, InventoryDepth, InventoryNode, inventory_node::State,
    },
    reply::Reply,
};
use skep_store::Snapshot;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::standbys::list::{Listed, list as list_standbys};
use crate::node_commands::{PARALLEL, Term, relay::STALLED};

/// The replies by the IDs of their nodes.
type Replies = BTreeMap<String, Reply>;

/// Returns the time in which a node must reply.
fn time_limit(depth: InventoryDepth) -> Duration {
    match depth {
        InventoryDepth::Estimate => Duration::from_millis(500),
        InventoryDepth::Describe => Duration::from_secs(4),
        InventoryDepth::Search | InventoryDepth::Measure => Duration::from_secs(8),
        InventoryDepth::Verify | InventoryDepth::Compare => STALLED,
    }
}

/// Answers `ListLocalVolumes`.
pub(super) async fn list(term: &Arc<Term>, request: ListLocalVolumesRequest) -> Vec<LocalVolume> {
    let is_wanted = |id: &str| request.node_id.is_empty() || request.node_id == id;
    let asked = Vec::from_iter(
        term.store
            .snapshot()
            .all::<Node>()
            .map(|node| node.id.clone())
            .filter(|id| is_wanted(id)),
    );
    let replies = ask(
        term,
        asked,
        &Call::ListVolumes(request.clone()),
        time_limit(InventoryDepth::Measure),
    )
    .await;
    let snapshot = term.store.snapshot();
    let mut records = volumes::copies(&snapshot, &request.name);
    records.retain(|copy| is_wanted(&copy.node_id));
    join(&Users::of(&snapshot), &records, &replies)
}

/// The extent of an inventory.
pub(super) struct Query<'a> {
    /// These volumes with their groups, or all if it is empty.
    pub names: &'a [String],
    pub depth: InventoryDepth,
    /// Only these nodes are asked, unless it is empty.
    pub node_ids: &'a [&'a str],
}

impl Query<'_> {
    /// Asks the standbys, and then the other nodes. In the opposite order, a sync in between would look like a conflict.
    pub async fn with_standbys(self, term: &Arc<Term>) -> Account {
        let Listed { standbys, reports } = list_standbys(term, self.names).await;
        let Account(mut inventory) = self.run(term).await;
        let snapshot = term.store.snapshot();
        for standby in &standbys {
            if inventory
                .nodes
                .iter()
                .all(|node| node.id != standby.node_id)
            {
                inventory
                    .nodes
                    .extend(describe(&snapshot, &standby.node_id, standby.answered));
            }
        }
        Account(Inventory {
            standbys,
            standby_reports: reports,
            ..inventory
        })
    }

    /// Returns the account without any standby.
    pub async fn run(self, term: &Arc<Term>) -> Account {
        let names = self.all_names(&term.store.snapshot());
        let asked = self.nodes(&term.store.snapshot(), &names);
        let request = GetInventoryRequest {
            names: names.clone(),
            depth: self.depth.into(),
        };
        let call = Call::InspectVolumes(request.encode_to_vec().into());
        // An operation needs the nodes that it names, so it waits for a slow one.
        let limit = if self.node_ids.is_empty() {
            time_limit(self.depth)
        } else {
            STALLED
        };
        let before = generations(&records(&term.store.snapshot(), &names));
        let replies = ask(term, asked.clone(), &call, limit).await;
        let snapshot = term.store.snapshot();
        let users = Users::of(&snapshot);
        let records = records(&snapshot, &names);
        let (mut volumes, after) = (join(&users, &records, &replies), generations(&records));
        for copy in &mut volumes {
            // The answer may be about the content that a switch has replaced meanwhile.
            let key = (copy.name.clone(), copy.node_id.clone());
            if after
                .get(&key)
                .is_some_and(|generation| *generation > 0 && before.get(&key) != Some(generation))
            {
                (copy.stored, copy.answered) = (None, false);
            }
        }
        Account(Inventory {
            volumes,
            groups: volumes::groups(&snapshot, &users, self.names),
            nodes: asked
                .iter()
                .filter_map(|id| describe(&snapshot, id, replies.contains_key(id)))
                .collect(),
            volume_reports: replies
                .into_values()
                .flat_map(|reply| reply.reports.volumes)
                .collect(),
            ..Inventory::default()
        })
    }

    fn all_names(&self, snapshot: &Snapshot) -> Vec<String> {
        if self.names.is_empty() {
            return Vec::new();
        }
        let groups = volumes::groups(snapshot, &Users::of(snapshot), self.names);
        let members = groups
            .into_iter()
            .flat_map(|group| group.members)
            .map(|member| member.name);
        BTreeSet::from_iter(members.chain(self.names.to_vec()))
            .into_iter()
            .collect()
    }

    fn nodes(&self, snapshot: &Snapshot, names: &[String]) -> Vec<String> {
        let records = records(snapshot, names).into_iter();
        let ids: BTreeSet<String> = match (self.node_ids, self.depth) {
            ([_, ..], _) => self.node_ids.iter().map(ToString::to_string).collect(),
            ([], InventoryDepth::Estimate | InventoryDepth::Compare) => records
                .filter(|copy| !copy.outdated)
                .map(|copy| copy.node_id.clone())
                .collect(),
            ([], InventoryDepth::Describe) if !names.is_empty() || records.len() == 0 => {
                records.map(|copy| copy.node_id.clone()).collect()
            }
            ([], _) => snapshot.all::<Node>().map(|node| node.id.clone()).collect(),
        };
        ids.into_iter().collect()
    }
}

fn records(snapshot: &Snapshot, names: &[String]) -> Vec<Recorded> {
    match names {
        [] => volumes::copies(snapshot, ""),
        names => names
            .iter()
            .flat_map(|name| volumes::copies(snapshot, name))
            .collect(),
    }
}

/// Returns the generations by volume and node.
fn generations(records: &[Recorded]) -> BTreeMap<(String, String), u64> {
    records
        .iter()
        .map(|copy| ((copy.name.clone(), copy.node_id.clone()), copy.generation))
        .collect()
}

fn describe(snapshot: &Snapshot, id: &str, has_answered: bool) -> Option<InventoryNode> {
    let node = snapshot.get::<Node>(id)?;
    let state = match node.status().state() {
        _ if has_answered => State::Answered,
        node_status::State::Down => State::Down,
        _ if VOLUMES.is_on(node) => State::Unreachable,
        _ => State::Unsupported,
    };
    Some(InventoryNode {
        id: id.to_owned(),
        name: node::name(node).to_owned(),
        state: state.into(),
    })
}

async fn ask(term: &Arc<Term>, node_ids: Vec<String>, call: &Call, limit: Duration) -> Replies {
    let replies = stream::iter(node_ids).map(|node_id| {
        let (term, call) = (term.clone(), call.clone());
        async move {
            let reply = timeout(limit, ask_node(&term, &node_id, call)).await;
            Some((node_id, reply.ok()?.ok()?))
        }
    });
    let replies: Vec<_> = replies.buffer_unordered(PARALLEL).collect().await;
    replies.into_iter().flatten().collect()
}

/// An older node lists its volumes without reports.
async fn ask_node(term: &Arc<Term>, node_id: &str, call: Call) -> Result<Reply, Status> {
    let mut request = match (term.call_with_reports(node_id, call.clone()).await, call) {
        (Err(status), Call::InspectVolumes(encoded)) if status.code() == Code::Unimplemented => {
            GetInventoryRequest::decode(encoded).map_err(|_| status)?
        }
        (reply, _) => return reply,
    };
    let (sizes, mut reply) = (request.depth() >= InventoryDepth::Measure, Reply::default());
    if request.names.is_empty() {
        request.names.push(String::new());
    }
    for name in request.names {
        let list = Call::ListVolumes(ListLocalVolumesRequest {
            name,
            node_id: String::new(),
            sizes,
        });
        reply
            .answer
            .volumes
            .extend(term.call(node_id, list).await?.volumes);
    }
    Ok(reply)
}

fn join(users: &Users<'_>, records: &[Recorded], replies: &Replies) -> Vec<LocalVolume> {
    let (mut all, mut mains) = (BTreeMap::new(), BTreeMap::new());
    let new = |name: &str, node_id: &str| LocalVolume {
        name: name.to_owned(),
        node_id: node_id.to_owned(),
        answered: replies.contains_key(node_id),
        ..LocalVolume::default()
    };
    for copy in records {
        let main = mains
            .entry(&copy.name)
            .or_insert_with(|| users.main(&copy.name).ok().flatten());
        let volume = LocalVolume {
            record: Some(VolumeRecord::clone(copy)),
            main: main
                .as_ref()
                .is_some_and(|main| main.node_id == copy.node_id),
            ..new(&copy.name, &copy.node_id)
        };
        all.insert((&copy.name, &copy.node_id), volume);
    }
    for (node_id, reply) in replies {
        for stored in &reply.answer.volumes {
            all.entry((&stored.name, node_id))
                .or_insert_with(|| new(&stored.name, node_id))
                .stored = Some(stored.clone());
        }
    }
    for volume in all.values_mut() {
        let is_external = volume.stored.as_ref().is_some_and(|stored| stored.external);
        volume.users = users.services(&volume.name, &volume.node_id, is_external);
    }
    all.into_values().collect()
}
