//! `swarmctl volume create`.

use clap::{ArgGroup, Args, ValueEnum, builder::NonEmptyStringValueParser};
use skep_proto::skep::CreateLocalVolumeRequest;
use skep_proto::v1::{
    Annotations, CapacityRange, CreateVolumeRequest, Driver, ListNodesRequest, Topology,
    TopologyRequirement, VolumeAccessMode, VolumeSecret, VolumeSpec,
    volume_access_mode::{
        AccessType, BlockVolume, MountVolume, Scope as WireScope, Sharing as WireSharing,
    },
    volume_spec::VolumeAvailability,
};

use super::{Availability, local::node_id};
use crate::{Error, commands::Session, spec::values};

/// Creates a volume on a node, or records one that it has. Tasks that use it go to that node.
///
/// With the driver of a CSI plugin, it creates a cluster volume.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("csi").multiple(true).requires("driver").conflicts_with("node")
    .args(["group", "access", "scope", "sharing", "availability", "required_bytes", "limit_bytes", "secrets", "required", "preferred"])))]
pub(crate) struct Create {
    /// The node that gets the volume. Not needed in a cluster of one node
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// CSI plugin that provides a cluster volume
    #[arg(short, long, value_name = "NAME", conflicts_with = "node")]
    driver: Option<String>,
    /// Option of the driver
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = values::label)]
    options: Vec<(String, String)>,
    /// Label of the volume
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = values::label)]
    labels: Vec<(String, String)>,
    /// Group of volumes that can replace each other
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// How tasks see the volume
    #[arg(long = "type", value_name = "TYPE", default_value = "block")]
    access: Access,
    /// Number of nodes that can use the volume at the same time
    #[arg(long, value_name = "SCOPE", default_value = "single")]
    scope: Scope,
    /// Number of tasks that can use the volume at the same time
    #[arg(long, value_name = "SHARING", default_value = "none")]
    sharing: Sharing,
    /// Whether tasks may use the volume
    #[arg(long, value_name = "AVAILABILITY", default_value = "active")]
    availability: Availability,
    /// Smallest size
    #[arg(long, value_name = "BYTES", value_parser = values::memory)]
    required_bytes: Option<i64>,
    /// Largest size
    #[arg(long, value_name = "BYTES", value_parser = values::memory)]
    limit_bytes: Option<i64>,
    /// Secret for the plugin
    #[arg(long = "secret", value_name = "KEY=SECRET", value_parser = values::pair)]
    secrets: Vec<(String, String)>,
    /// Place where the volume must be reachable: KEY=VALUE[,KEY=VALUE]...
    #[arg(long = "topology-required", value_name = "TOPOLOGY", value_parser = topology)]
    required: Vec<Topology>,
    /// Place where the volume should be reachable
    #[arg(long = "topology-preferred", value_name = "TOPOLOGY", value_parser = topology)]
    preferred: Vec<Topology>,
    /// Name, unique in the cluster
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

/// How tasks see a volume.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Access {
    /// As a device
    Block,
    /// As a directory
    Mount,
}

/// On how many nodes a volume can be used at the same time.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Scope {
    /// One
    Single,
    /// Several
    Multi,
}

/// How many tasks can use a volume at the same time.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Sharing {
    /// One
    None,
    /// Several that read
    Readonly,
    /// Several, of which one writes
    Onewriter,
    /// Several that read and write
    All,
}

/// Reads `KEY=VALUE[,KEY=VALUE]...`.
fn topology(text: &str) -> Result<Topology, String> {
    let segments = text.split(',').map(values::pair);
    Ok(Topology {
        segments: segments.collect::<Result<_, _>>()?,
    })
}

impl Create {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        if self.driver.is_none() {
            let mut node_id = node_id(&client, self.node.as_deref()).await?;
            if node_id.is_empty() {
                let nodes = client
                    .control()
                    .list_nodes(ListNodesRequest::default())
                    .await?
                    .into_inner()
                    .nodes;
                let [only] = <[_; 1]>::try_from(nodes).map_err(|_| {
                    Error::Usage("name the node of the volume with --node".to_owned())
                })?;
                node_id = only.id;
            }
            let request = CreateLocalVolumeRequest {
                name: self.name.clone(),
                node_id,
                labels: self.labels.into_iter().collect(),
                options: self.options.into_iter().collect(),
            };
            client.local_volumes().create_local_volume(request).await?;
            return Ok(writeln!(session.io.out, "{}", self.name)?);
        }
        let spec = Some(self.into_spec());
        let request = CreateVolumeRequest { spec };
        let reply = client.control().create_volume(request).await?.into_inner();
        let volume = reply.volume.ok_or_else(|| Error::answer("no volume"))?;
        session.print_result(&volume, &volume.id)
    }

    fn into_spec(self) -> VolumeSpec {
        let access = match self.access {
            Access::Block => AccessType::Block(BlockVolume {}),
            Access::Mount => AccessType::Mount(MountVolume::default()),
        };
        let scope = match self.scope {
            Scope::Single => WireScope::SingleNode,
            Scope::Multi => WireScope::MultiNode,
        };
        let sharing = match self.sharing {
            Sharing::None => WireSharing::None,
            Sharing::Readonly => WireSharing::ReadOnly,
            Sharing::Onewriter => WireSharing::OneWriter,
            Sharing::All => WireSharing::All,
        };
        let secrets = self.secrets.into_iter();
        let has_topology = !self.required.is_empty() || !self.preferred.is_empty();
        let has_size = self.required_bytes.is_some() || self.limit_bytes.is_some();
        VolumeSpec {
            annotations: Some(Annotations {
                name: self.name,
                labels: self.labels.into_iter().collect(),
                ..Default::default()
            }),
            group: self.group.unwrap_or_default(),
            driver: Some(Driver {
                name: self.driver.unwrap_or_default(),
                options: self.options.into_iter().collect(),
            }),
            access_mode: Some(VolumeAccessMode {
                scope: scope.into(),
                sharing: sharing.into(),
                access_type: Some(access),
            }),
            secrets: secrets
                .map(|(key, secret)| VolumeSecret { key, secret })
                .collect(),
            accessibility_requirements: has_topology.then_some(TopologyRequirement {
                requisite: self.required,
                preferred: self.preferred,
            }),
            capacity_range: has_size.then(|| CapacityRange {
                required_bytes: self.required_bytes.unwrap_or_default(),
                limit_bytes: self.limit_bytes.unwrap_or_default(),
            }),
            availability: VolumeAvailability::from(self.availability).into(),
        }
    }
}
