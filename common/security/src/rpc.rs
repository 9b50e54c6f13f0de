//! The table of all RPCs: their callers, the manager that answers them, and the type of call.
//!
//! Every layer in front of the services reads this table. The permissions for `docker.swarmkit.v1` are
//! those of SwarmKit.

use crate::Role;

/// One RPC, with everything that the layers in front of the services need to know about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Rpc {
    method: &'static str,
    /// The callers that have the permission.
    pub callers: Callers,
    /// The manager that answers.
    pub answered_by: AnsweredBy,
    /// The type of the call.
    pub call: CallType,
    /// Whether the call transfers logs, checkpoints or volumes. A reader may pause for hours, so they
    /// need a connection of their own.
    pub carries_data: bool,
}

/// The callers that may use an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// Anyone, with or without a certificate.
    Anyone,
    /// Workers and managers, by their certificate and by the store.
    Nodes,
    /// Managers, by their certificate and by the store.
    Managers,
    /// Managers, by their certificate alone. The store of the manager that answers may be too old to know
    /// that the caller was promoted.
    CertifiedManagers,
    /// Managers that exchange Raft messages. Only their certificate is checked here. The Raft service
    /// compares them with the members of the group.
    RaftMembers,
    /// Users who may open a socket of the node. The remote API does not have the RPC.
    LocalUsers,
}

/// The manager that answers an RPC. All other managers forward the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnsweredBy {
    /// The manager that receives the call.
    Receiver,
    /// The leader.
    Leader,
    /// The leader, if the call comes from the control socket. A remote call is for the manager that the
    /// caller has chosen.
    LeaderForSocket,
    /// The leader, if the call comes from the remote API. The control socket does not have the RPC.
    LeaderForRemote,
}

/// The type of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallType {
    /// One request and one response.
    Unary,
    /// One request and one response. The response must include every write that was acknowledged before
    /// the request.
    Read,
    /// One request and a stream of responses, which may stay open for months.
    ServerStream,
    /// A stream of requests, which may stay open for months. It cannot be sent a second time.
    ClientStream,
}

impl Rpc {
    /// Returns the RPC with this path, for example `/docker.swarmkit.v1.Control/GetNode`.
    pub fn find(path: &str) -> Option<&'static Self> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let (_, rpcs) = RPCS.iter().find(|(name, _)| *name == service)?;
        rpcs.iter().find(|rpc| rpc.method == method)
    }

    /// Whether the call may stay open for a long time.
    pub fn is_stream(&self) -> bool {
        matches!(self.call, CallType::ServerStream | CallType::ClientStream)
    }

    /// Whether a user changes the cluster with the call, or takes data out of it.
    pub fn is_change(&self) -> bool {
        let verbs = [
            "Create", "Update", "Remove", "Restore", "Move", "Use", "Bind", "Export", "Import",
            "Resume", "Enter", "Run",
        ];
        matches!(self.callers, Callers::Managers | Callers::LocalUsers)
            && verbs.iter().any(|verb| self.method.starts_with(verb))
    }

    /// Returns the name of the method, such as `GetNode`.
    pub fn method(&self) -> &'static str {
        self.method
    }

    const fn with_data(mut self) -> Self {
        self.carries_data = true;
        self
    }
}

impl Callers {
    /// Returns the roles that a certificate may have, or `None` if no certificate is needed.
    pub(crate) fn roles(self) -> Option<&'static [Role]> {
        match self {
            Self::Anyone => None,
            // Error messages list the roles in this order.
            Self::Nodes => Some(&[Role::Worker, Role::Manager]),
            Self::Managers | Self::CertifiedManagers | Self::RaftMembers => Some(&[Role::Manager]),
            Self::LocalUsers => Some(&[]),
        }
    }

    /// Whether the caller's role is also checked against the store.
    pub(crate) fn need_role_in_store(self) -> bool {
        matches!(self, Self::Nodes | Self::Managers)
    }
}

const fn rpc(
    method: &'static str,
    callers: Callers,
    answered_by: AnsweredBy,
    call: CallType,
) -> Rpc {
    Rpc {
        method,
        callers,
        answered_by,
        call,
        carries_data: false,
    }
}

/// The RPCs of each service. `Control` is the first one because it gets most of the calls.
#[rustfmt::skip]
static RPCS: &[(&str, &[Rpc])] = {
    use AnsweredBy::*;
    use CallType::*;
    use Callers::*;
    &[
    ("docker.swarmkit.v1.Control", &[
        rpc("GetNode",              Managers, LeaderForSocket, Read),
        rpc("ListNodes",            Managers, LeaderForSocket, Read),
        rpc("UpdateNode",           Managers, LeaderForSocket, Unary),
        rpc("RemoveNode",           Managers, LeaderForSocket, Unary),
        rpc("GetTask",              Managers, LeaderForSocket, Read),
        rpc("ListTasks",            Managers, LeaderForSocket, Read),
        rpc("RemoveTask",           Managers, LeaderForSocket, Unary),
        rpc("GetService",           Managers, LeaderForSocket, Read),
        rpc("ListServices",         Managers, LeaderForSocket, Read),
        rpc("CreateService",        Managers, LeaderForSocket, Unary),
        rpc("UpdateService",        Managers, LeaderForSocket, Unary),
        rpc("RemoveService",        Managers, LeaderForSocket, Unary),
        rpc("ListServiceStatuses",  Managers, LeaderForSocket, Read),
        rpc("GetNetwork",           Managers, LeaderForSocket, Read),
        rpc("ListNetworks",         Managers, LeaderForSocket, Read),
        rpc("CreateNetwork",        Managers, LeaderForSocket, Unary),
        rpc("RemoveNetwork",        Managers, LeaderForSocket, Unary),
        rpc("GetCluster",           Managers, LeaderForSocket, Read),
        rpc("ListClusters",         Managers, LeaderForSocket, Read),
        rpc("UpdateCluster",        Managers, LeaderForSocket, Unary),
        rpc("GetSecret",            Managers, LeaderForSocket, Read),
        rpc("UpdateSecret",         Managers, LeaderForSocket, Unary),
        rpc("ListSecrets",          Managers, LeaderForSocket, Read),
        rpc("CreateSecret",         Managers, LeaderForSocket, Unary),
        rpc("RemoveSecret",         Managers, LeaderForSocket, Unary),
        rpc("GetConfig",            Managers, LeaderForSocket, Read),
        rpc("UpdateConfig",         Managers, LeaderForSocket, Unary),
        rpc("ListConfigs",          Managers, LeaderForSocket, Read),
        rpc("CreateConfig",         Managers, LeaderForSocket, Unary),
        rpc("RemoveConfig",         Managers, LeaderForSocket, Unary),
        rpc("GetExtension",         Managers, LeaderForSocket, Read),
        rpc("CreateExtension",      Managers, LeaderForSocket, Unary),
        rpc("RemoveExtension",      Managers, LeaderForSocket, Unary),
        rpc("GetResource",          Managers, LeaderForSocket, Read),
        rpc("UpdateResource",       Managers, LeaderForSocket, Unary),
        rpc("ListResources",        Managers, LeaderForSocket, Read),
        rpc("CreateResource",       Managers, LeaderForSocket, Unary),
        rpc("RemoveResource",       Managers, LeaderForSocket, Unary),
        rpc("CreateVolume",         Managers, LeaderForSocket, Unary),
        rpc("GetVolume",            Managers, LeaderForSocket, Read),
        rpc("UpdateVolume",         Managers, LeaderForSocket, Unary),
        rpc("ListVolumes",          Managers, LeaderForSocket, Read),
        rpc("RemoveVolume",         Managers, LeaderForSocket, Unary),
    ]),
    ("docker.swarmkit.v1.Dispatcher", &[
        rpc("Session",               Nodes, Leader, ServerStream),
        rpc("Heartbeat",             Nodes, Leader, Unary),
        rpc("UpdateTaskStatus",      Nodes, Leader, Unary),
        rpc("UpdateVolumeStatus",    Nodes, Leader, Unary),
        rpc("Tasks",                 Nodes, Leader, ServerStream),
        rpc("Assignments",           Nodes, Leader, ServerStream),
    ]),
    ("docker.swarmkit.v1.LogBroker", &[
        rpc("ListenSubscriptions",   Nodes, Leader, ServerStream),
        rpc("PublishLogs",           Nodes, Leader, ClientStream).with_data(),
    ]),
    ("docker.swarmkit.v1.Logs", &[
        rpc("SubscribeLogs",         Managers, LeaderForSocket, ServerStream).with_data(),
    ]),
    ("docker.swarmkit.v1.Watch", &[
        rpc("Watch",                 Managers, Receiver, ServerStream),
    ]),
    ("docker.swarmkit.v1.ResourceAllocator", &[
        rpc("AttachNetwork",         Nodes, Leader, Unary),
        rpc("DetachNetwork",         Nodes, Leader, Unary),
    ]),
    ("docker.swarmkit.v1.CA", &[
        rpc("GetRootCACertificate",  Anyone,   Receiver, Unary),
        rpc("GetUnlockKey",          Managers, Leader,   Read),
    ]),
    ("docker.swarmkit.v1.NodeCA", &[
        rpc("IssueNodeCertificate",  Anyone, Leader, Unary),
        rpc("NodeCertificateStatus", Anyone, Leader, Unary),
    ]),
    ("docker.swarmkit.v1.Raft", &[
        rpc("ProcessRaftMessage",    RaftMembers, Receiver, Unary),
        rpc("StreamRaftMessage",     RaftMembers, Receiver, ClientStream),
        rpc("ResolveAddress",        RaftMembers, Receiver, Unary),
    ]),
    ("docker.swarmkit.v1.RaftMembership", &[
        rpc("Join",                  CertifiedManagers, LeaderForRemote, Unary),
        rpc("Leave",                 Managers,          LeaderForRemote, Unary),
    ]),
    // The leader calls this on a new member, and on one whose address has changed.
    ("docker.swarmkit.v1.Health", &[
        rpc("Check",                 CertifiedManagers, Receiver, Unary),
    ]),
    ("skep.v1.RaftStream", &[
        rpc("Messages",              RaftMembers, Receiver, ClientStream),
    ]),
    ("skep.v1.RaftStatus", &[
        rpc("GetRaftStatus",         Managers, Receiver, Unary),
    ]),
    ("skep.v1.Forecast", &[
        rpc("ForecastService",       Managers, LeaderForSocket, Read),
        rpc("ForecastNode",          Managers, LeaderForSocket, Read),
    ]),
    ("skep.v1.Explain", &[
        rpc("ExplainService",        Managers, LeaderForSocket, Read),
        rpc("ExplainNode",           Managers, LeaderForSocket, Read),
    ]),
    ("skep.v1.Jobs", &[
        rpc("RunJob",                Managers, LeaderForSocket, Unary),
    ]),
    ("skep.v1.Takeover", &[
        rpc("CheckTakeover",         Managers, Receiver, Unary),
    ]),
    ("skep.v1.Leadership", &[
        rpc("MoveLeadership",        Managers, Receiver, Unary),
    ]),
    ("skep.v1.Checkpoints", &[
        rpc("CreateCheckpoint",      Managers, LeaderForSocket, ServerStream),
        rpc("ListCheckpoints",       Managers, LeaderForSocket, Unary),
        rpc("RestoreCheckpoint",     Managers, LeaderForSocket, ServerStream),
        rpc("RemoveCheckpoint",      Managers, LeaderForSocket, Unary),
        rpc("MoveTask",              Managers, LeaderForSocket, ServerStream),
    ]),
    ("skep.v1.NodeCommands", &[
        rpc("ListenCommands",        Nodes, Leader, ServerStream),
        rpc("ReportCommand",         Nodes, Leader, Unary),
        rpc("SendCheckpoint",        Nodes, Leader, ClientStream).with_data(),
        rpc("ReceiveCheckpoint",     Nodes, Leader, ServerStream).with_data(),
    ]),
    ("skep.v1.NodeCalls", &[
        rpc("ListenCalls",           Nodes, Leader, ServerStream),
        rpc("AnswerCall",            Nodes, Leader, Unary),
    ]),
    ("skep.v1.TaskAccess", &[
        rpc("EnterTask",             Managers, LeaderForSocket, ClientStream).with_data(),
        rpc("ServeAccess",           Nodes,    Leader,          ClientStream).with_data(),
    ]),
    ("skep.v1.Usage", &[
        rpc("ReadUsage",             Managers, LeaderForSocket, Unary),
    ]),
    ("skep.v1.LocalVolumes", &[
        rpc("ListLocalVolumes",      Managers, LeaderForSocket, Unary),
        rpc("CreateLocalVolume",     Managers, LeaderForSocket, Unary),
        rpc("RemoveLocalVolume",     Managers, LeaderForSocket, Unary),
        rpc("UseLocalVolume",        Managers, LeaderForSocket, Unary),
        rpc("BindLocalVolumes",      Managers, LeaderForSocket, Unary),
        rpc("MoveLocalVolume",       Managers, LeaderForSocket, ServerStream),
        rpc("ExportLocalVolume",     Managers, LeaderForSocket, ServerStream).with_data(),
        rpc("ImportLocalVolume",     Managers, LeaderForSocket, ClientStream).with_data(),
    ]),
    ("skep.v1.Images", &[
        rpc("PlanImage",             Managers, LeaderForSocket, Unary),
        rpc("ImportBlob",            Managers, LeaderForSocket, ClientStream).with_data(),
        rpc("CreateImage",           Managers, LeaderForSocket, Unary),
        rpc("RemoveImage",           Managers, LeaderForSocket, Unary),
        rpc("FetchImage",            Nodes,    Leader,          ServerStream),
    ]),
    ("skep.v1.Backups", &[
        rpc("CreateBackup",          Managers, LeaderForSocket, ServerStream).with_data(),
        rpc("CompareWithNodes",      Managers, LeaderForSocket, Unary),
        rpc("ResumeCluster",         Managers, LeaderForSocket, Unary),
    ]),
    ("skep.v1.Overlays", &[
        rpc("WatchTable",         Nodes,    Receiver, ServerStream),
        rpc("ReportNetwork",      Nodes,    Leader,   Unary),
        rpc("ListNetworkReports", Managers, Leader,   Unary),
    ]),
    ("skep.v1.Node", &[
        rpc("Unlock",                LocalUsers, Receiver, Unary),
        rpc("CreateWebLogin",        LocalUsers, Receiver, Unary),
    ]),
    ("skep.v1.Local", &[
        rpc("Leave",                 LocalUsers, Receiver, Unary),
    ]),
    ]
};

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::Message as _;

    use super::*;

    /// The RPCs of the table by their paths.
    fn table() -> BTreeMap<String, &'static Rpc> {
        let services = RPCS.iter();
        let rpcs = services.flat_map(|(service, rpcs)| {
            rpcs.iter()
                .map(move |rpc| (format!("/{service}/{}", rpc.method), rpc))
        });
        rpcs.collect()
    }

    #[test]
    fn every_rpc_has_a_row_and_every_row_an_rpc() {
        let descriptors = skep_proto::FILE_DESCRIPTOR_SET;
        let files = prost_types::FileDescriptorSet::decode(descriptors).unwrap();
        let mut streams = BTreeMap::new();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let (client, server) = (method.client_streaming(), method.server_streaming());
                    streams.insert(path, (client, server));
                }
            }
        }
        let table = table();
        assert!(table.keys().eq(streams.keys()), "{table:#?} {streams:#?}");
        for (path, (client, server)) in streams {
            let rpc = Rpc::find(&path).unwrap();
            assert_eq!(rpc, table[&path]);
            assert_eq!(rpc.call == CallType::ClientStream, client, "{path}");
            assert_eq!(rpc.is_stream(), client || server, "{path}");
        }
    }

    #[test]
    fn permissions_are_those_of_swarmkit() {
        let services = include_str!("../../../proto/tests/wire/services.tsv");
        let table = table();
        for line in services.lines().skip(1) {
            let columns: Vec<_> = line.split('\t').collect();
            let path = format!("/{}/{}", columns[0], columns[1]);
            let units = match table[&path].callers.roles() {
                None => "insecure".to_owned(),
                Some(roles) => roles
                    .iter()
                    .map(|role| role.as_ou())
                    .collect::<Vec<_>>()
                    .join(","),
            };
            let expected = columns[6].trim_end_matches(" (deprecated)");
            assert_eq!(units, expected, "{path}");
        }
    }

    #[test]
    fn explanations_and_reads_of_the_control_api_and_of_the_unlock_key_must_be_current() {
        for (path, rpc) in table() {
            let is_read = match path.strip_prefix("/docker.swarmkit.v1.") {
                Some("CA/GetUnlockKey") => true,
                Some(rpc) => rpc.starts_with("Control/Get") || rpc.starts_with("Control/List"),
                None => path.contains(".Forecast/") || path.contains(".Explain/"),
            };
            assert_eq!(rpc.call == CallType::Read, is_read, "{path}");
        }
    }

    #[test]
    fn unknown_paths_are_not_found() {
        for path in [
            "",
            "/",
            "/docker.swarmkit.v1.Control",
            "/docker.swarmkit.v1.Control/",
            "/docker.swarmkit.v1.Control/GetNode/",
            "/docker.swarmkit.v1.CA/GetNode",
            "docker.swarmkit.v1.Control/GetNode",
            "/grpc.health.v1.Health/Check",
            "/skep.v1.Control/GetNode",
            "/skep.v1.RaftStream/Check",
        ] {
            assert_eq!(Rpc::find(path), None, "{path}");
        }
    }
}
