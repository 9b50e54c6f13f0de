//! Reads and describes the local volumes of a cluster.

use clap::Args;
use skep_client::{Client, inventory, lookup};
use skep_model::{reason::CopyState, units::bytes, volume::account::Account};
use skep_proto::{
    skep::{BackupRecord, ListLocalVolumesRequest, LocalVolume},
    v1::ListNodesRequest,
};
use skep_proto_internal::inventory::{InventoryDepth, inventory_node::State};
use tonic::{Code, Status};

use crate::{
    Error,
    commands::Session,
    output::{NodeNames, ago},
};

/// The flag that answers a question in advance.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Consent {
    /// Do not ask before data is deleted or replaced
    #[arg(short, long)]
    pub yes: bool,
}

impl Consent {
    pub fn ask(self, session: &mut Session<'_>, question: &str) -> Result<(), Error> {
        if self.yes {
            Ok(())
        } else {
            session.io.confirm(question)
        }
    }

    /// Fails if a question could not name the copies that a command overwrites on a node.
    pub fn check_known(self, account: &Account, node_id: &str) -> Result<(), Error> {
        if self.yes
            || !matches!(
                account.node_state(node_id),
                Some(State::Unreachable | State::Down)
            )
        {
            return Ok(());
        }
        let node = account.node_name(node_id);
        Err(Status::unavailable(format!("node {node} is not connected, or cannot list its volumes; repeat the command when it is back")).into())
    }
}

/// Copies of volumes, with the names of their nodes.
pub(crate) struct Copies {
    pub all: Vec<LocalVolume>,
    nodes: NodeNames,
}

/// Returns the ID of a node that the user may have named, or an empty text.
pub(crate) async fn node_id(client: &Client, node: Option<&str>) -> Result<String, Error> {
    match node {
        Some(node) => Ok(lookup::node(client, node).await?.id),
        None => Ok(String::new()),
    }
}

impl Copies {
    /// Reads the copies of one volume, or of all if the name is empty. A leader without local volumes has none.
    pub async fn read(client: &Client, name: &str, node_id: &str) -> Result<Self, Error> {
        let request = ListLocalVolumesRequest {
            name: name.to_owned(),
            node_id: node_id.to_owned(),
            sizes: true,
        };
        let all = match client.local_volumes().list_local_volumes(request).await {
            // The name is that of a cluster volume, or the caller sees only those.
            Err(status)
                if matches!(
                    status.code(),
                    Code::Unimplemented | Code::InvalidArgument | Code::PermissionDenied
                ) =>
            {
                return Ok(Self {
                    all: Vec::new(),
                    nodes: NodeNames::new(&[]),
                });
            }
            reply => reply?.into_inner().volumes,
        };
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?;
        Ok(Self {
            all,
            nodes: NodeNames::new(&nodes.into_inner().nodes),
        })
    }

    pub fn node<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.get(id)
    }

    /// Returns a text such as `data on node-1 (2 GiB, outdated)`.
    pub fn describe(&self, copy: &LocalVolume) -> String {
        describe_on(copy, self.node(&copy.node_id))
    }
}

pub(super) fn size(copy: &LocalVolume) -> Option<String> {
    Some(bytes(i64::try_from(copy.stored.as_ref()?.size?).ok()?))
}

/// Returns the time of the last backup of a volume, if this is its main copy.
pub(super) fn backup_time(backups: &BackupRecord, copy: &LocalVolume) -> Option<String> {
    let backup = backups.volumes.get(&copy.name).filter(|_| copy.main)?;
    ago(backup.time.as_ref()?, jiff::Timestamp::now())
}

fn describe_on(copy: &LocalVolume, node: &str) -> String {
    let size = size(copy).map_or_else(String::new, |size| format!("{size}, "));
    format!("{} on {node} ({size}{})", copy.name, CopyState::of(copy))
}

/// Like [`Copies::describe`].
pub(super) fn describe(account: &Account, copy: &LocalVolume) -> String {
    describe_on(copy, account.node_name(&copy.node_id))
}

/// Reads the account of one volume with its group, or of all volumes if the name is empty.
pub(crate) async fn account(
    client: &Client,
    name: &str,
    depth: InventoryDepth,
) -> Result<Account, Error> {
    let names = Vec::from_iter((!name.is_empty()).then(|| name.to_owned()));
    Ok(Account(inventory::read(client, names, depth).await?))
}

/// Returns a warning for each needed volume that stays as it is, while the `changed` ones of its group get other data on a node.
pub(super) fn unchanged_siblings(
    account: &Account,
    changed: &[&str],
    node_id: &str,
) -> Vec<String> {
    let siblings = changed.iter().take(1).flat_map(|name| {
        account
            .siblings(name)
            .filter(|other| !account.is_left_over(other, name))
    });
    let warning = |other: &LocalVolume| {
        let (name, node) = (&other.name, account.node_name(node_id));
        let effect = match other.node_id == node_id {
            true => "keeps its present data, so they are from different moments".to_owned(),
            false => format!(
                "stays on {}; its tasks wait until you give it data on {node} too, with `swarmctl volume import` or `use`",
                account.node_name(&other.node_id)
            ),
        };
        format!("{name} belongs with {}, and {effect}", changed.join(", "))
    };
    siblings
        .filter(|other| !changed.contains(&&*other.name))
        .map(warning)
        .collect()
}
