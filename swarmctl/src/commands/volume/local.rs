//! Reads and describes the local volumes of a cluster.

use clap::Args;
use skep_client::{Client, lookup};
use skep_model::{reason::CopyState, units::bytes};
use skep_proto::{
    skep::{BackupRecord, ListLocalVolumesRequest, LocalVolume},
    v1::ListNodesRequest,
};
use tonic::Code;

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
}

/// Copies of volumes, with the names of their nodes.
pub(crate) struct Copies {
    pub all: Vec<LocalVolume>,
    nodes: NodeNames,
}

/// Returns the ID of a node that the user may have named, or an empty text.
pub(super) async fn node_id(client: &Client, node: Option<&str>) -> Result<String, Error> {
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
        let size = size(copy).map_or_else(String::new, |it| format!("{it}, "));
        format!(
            "{} on {} ({size}{})",
            copy.name,
            self.node(&copy.node_id),
            CopyState::of(copy)
        )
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
