//! Says for each volume of a plan which data its tasks will find.

use std::{collections::BTreeMap, fmt};

use skep_client::{Client, inventory};
use skep_model::{
    units::rounded,
    upload,
    volume::{self, Sharing, account::Account},
};
use skep_proto::v1::{Task, service_spec::Mode};
use skep_proto_internal::inventory::InventoryDepth;

use crate::{Plan, State, rules::first_task};

/// The number of replicas whose own volumes are listed.
const MAX_SLOTS: u64 = 20;

/// One copy of a volume or host directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedVolume {
    /// Its name or path.
    pub name: String,
    /// Its content.
    pub content: Content,
    /// The name of its node, if that is decided.
    pub node: Option<String>,
}

/// The data that a task finds in a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// No node has data for it.
    Empty,
    /// It is new, and gets the user's files.
    Uploaded,
    /// It exists, with about this size in bytes.
    Existing(Option<u64>),
    /// It has a record, and its node has not answered.
    Unconfirmed,
    /// It has a record, and its node does not find it.
    Missing,
    /// A plugin or another file system has the data.
    Shared,
}

impl fmt::Display for PlannedVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.content {
            Content::Empty => f.write_str("new, empty"),
            Content::Uploaded => f.write_str("new, with your files"),
            Content::Existing(None) => f.write_str("existing"),
            Content::Existing(Some(size)) => write!(
                f,
                "existing, {}",
                rounded(size.try_into().unwrap_or(i64::MAX))
            ),
            Content::Unconfirmed => f.write_str("existing, not checked"),
            Content::Missing => f.write_str("not on the disk"),
            Content::Shared => f.write_str("shared storage"),
        }?;
        self.node.iter().try_for_each(|node| write!(f, ", {node}"))
    }
}

/// Asks the nodes briefly. Without an answer, the records decide.
pub async fn read(client: &Client, state: &State, plan: &Plan) -> Vec<PlannedVolume> {
    let local = mounted(plan)
        .into_iter()
        .filter(|(_, new)| *new != Content::Shared);
    let names = Vec::from_iter(local.map(|(name, _)| name));
    // An estimate asks only the nodes that have a record.
    let is_new = |name: &String| state.copies(name).next().is_none();
    let depth = if !plan.changes_nothing() && names.iter().any(is_new) {
        InventoryDepth::Measure
    } else {
        InventoryDepth::Estimate
    };
    let mut account = Account::default();
    if !names.is_empty() {
        account.0 = inventory::read(client, names, depth)
            .await
            .unwrap_or_default();
    }
    list(state, plan, &account)
}

pub(crate) fn list(state: &State, plan: &Plan, account: &Account) -> Vec<PlannedVolume> {
    let mut all = Vec::new();
    for (name, new) in mounted(plan) {
        let (ids, is_recorded) = (
            node_ids(state, plan, account, &name),
            state.copies(&name).next().is_some(),
        );
        if ids.is_empty() || new == Content::Shared {
            all.push(PlannedVolume {
                name,
                content: new,
                node: None,
            });
            continue;
        }
        for id in ids {
            let copy = account.copy(&name, id).filter(|copy| copy.answered);
            let content = match copy.map(|copy| &copy.stored) {
                Some(Some(stored)) if is_recorded || !stored.empty => {
                    Content::Existing(stored.size)
                }
                _ if !is_recorded => new,
                Some(_) => Content::Missing,
                None => Content::Unconfirmed,
            };
            all.push(PlannedVolume {
                name: name.clone(),
                content,
                node: Some(state.node_name(id).to_owned()),
            });
        }
    }
    all
}

/// Returns the nodes whose copies the tasks can get.
fn node_ids<'a>(
    state: &'a State,
    plan: &'a Plan,
    account: &'a Account,
    name: &str,
) -> Vec<&'a str> {
    let chosen = plan
        .homes
        .iter()
        .find(|home| home.name == name)
        .map(|home| &*home.node_id);
    if let Some(id) = state.home(name).or(chosen) {
        return vec![id];
    }
    let mut ids = Vec::from_iter(state.copies(name).map(|copy| &*copy.node_id));
    if ids.is_empty() {
        let found = account.copies(name).filter(|copy| {
            copy.stored
                .as_ref()
                .is_some_and(|stored| !stored.empty && !stored.outdated)
        });
        ids.extend(found.map(|copy| &*copy.node_id));
    }
    ids
}

/// Returns the volumes and directories of a plan, with the content that each would have if it were new.
fn mounted(plan: &Plan) -> BTreeMap<String, Content> {
    let mut all = BTreeMap::new();
    for spec in plan.steps.iter().map(|step| &step.spec) {
        let slots = match &spec.mode {
            Some(Mode::Replicated(mode)) => mode.replicas.clamp(1, MAX_SLOTS),
            _ => 1,
        };
        for task in (1..=slots).map(|slot| Task {
            slot,
            ..first_task(spec)
        }) {
            let is_listed = |mounted: &volume::Mounted| {
                mounted.scope != volume::Scope::Node
                    && mounted.sharing != Sharing::Neighbour
                    && mounted.is_recorded(spec)
            };
            // A volume with `o: bind` is listed by its path.
            let is_local =
                |name: &str| volume::local(spec.task()).any(|(mount, _)| mount.source == name);
            for mounted in volume::named_of_task(&task, None)
                .into_iter()
                .filter(|mounted| is_listed(mounted) && !is_local(&mounted.name))
            {
                all.entry(mounted.name).or_insert(Content::Shared);
            }
            for mounted in volume::of_task(&task, None).into_iter().filter(is_listed) {
                let has_files = upload::of_task(spec.task())
                    .any(|(mount, upload)| mount.source == mounted.name && !upload.id.is_empty());
                all.insert(
                    mounted.name,
                    if has_files {
                        Content::Uploaded
                    } else {
                        Content::Empty
                    },
                );
            }
        }
    }
    all
}
