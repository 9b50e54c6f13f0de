//! The table of all RPCs: their callers, the manager that answers them, the type of call, and whether it is a change.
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
    effect: Effect,
    /// The rights of a caller with limits, such as a deployer or a read-only socket.
    pub limited: Limited,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// A user changes the cluster, or takes data out of it.
    Change,
    Other,
}

/// The rights of callers with limits to an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limited {
    /// They must not call it.
    Refused,
    /// Only those may call it that see all stacks. It changes nothing.
    Unfiltered,
    /// The guard checks each request, and filters each response.
    Checked,
    /// As `Checked`. Sockets of the Docker API with limits also relay it.
    Relayed,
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
        self.effect == Effect::Change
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
    effect: Effect,
    limited: Limited,
) -> Rpc {
    Rpc {
        method,
        callers,
        answered_by,
        call,
        effect,
        limited,
        carries_data: false,
    }
}

/// The RPCs of each service. `Control` is the first one because it gets most of the calls.
#[rustfmt::skip]
static RPCS: &[(&str, &[Rpc])] = {
    use AnsweredBy::*;
    use CallType::*;
    use Callers::*;
    use Effect::*;
    use Limited::*;
    &[
    ("docker.swarmkit.v1.Control", &[
        rpc("GetNode",               Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("ListNodes",             Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("UpdateNode",            Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("RemoveNode",            Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("GetTask",               Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("ListTasks",             Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("RemoveTask",            Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("GetService",            Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("ListServices",          Managers, LeaderForSocket, Read,         Other,  Relayed),
        rpc("CreateService",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("UpdateService",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveService",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ListServiceStatuses",   Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("GetNetwork",            Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("ListNetworks",          Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("CreateNetwork",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveNetwork",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("GetCluster",            Managers, LeaderForSocket, Read,         Other,  Refused),
        rpc("ListClusters",          Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("UpdateCluster",         Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("GetSecret",             Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("UpdateSecret",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ListSecrets",           Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("CreateSecret",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveSecret",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("GetConfig",             Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("UpdateConfig",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ListConfigs",           Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("CreateConfig",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveConfig",          Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("GetExtension",          Managers, LeaderForSocket, Read,         Other,  Refused),
        rpc("CreateExtension",       Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveExtension",       Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("GetResource",           Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("UpdateResource",        Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ListResources",         Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("CreateResource",        Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveResource",        Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("CreateVolume",          Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("GetVolume",             Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("UpdateVolume",          Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("ListVolumes",           Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("RemoveVolume",          Managers, LeaderForSocket, Unary,        Change, Refused),
    ]),
    ("docker.swarmkit.v1.Dispatcher", &[
        rpc("Session",               Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("Heartbeat",             Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("UpdateTaskStatus",      Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("UpdateVolumeStatus",    Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("Tasks",                 Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("Assignments",           Nodes,    Leader,          ServerStream, Other,  Refused),
    ]),
    ("docker.swarmkit.v1.LogBroker", &[
        rpc("ListenSubscriptions",   Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("PublishLogs",           Nodes,    Leader,          ClientStream, Other,  Refused).with_data(),
    ]),
    ("docker.swarmkit.v1.Logs", &[
        rpc("SubscribeLogs",         Managers, LeaderForSocket, ServerStream, Other,  Checked).with_data(),
    ]),
    ("docker.swarmkit.v1.Watch", &[
        rpc("Watch",                 Managers, Receiver,        ServerStream, Other,  Checked),
    ]),
    ("docker.swarmkit.v1.ResourceAllocator", &[
        rpc("AttachNetwork",         Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("DetachNetwork",         Nodes,    Leader,          Unary,        Other,  Refused),
    ]),
    ("docker.swarmkit.v1.CA", &[
        rpc("GetRootCACertificate",  Anyone,   Receiver,        Unary,        Other,  Refused),
        rpc("GetUnlockKey",          Managers, Leader,          Read,         Other,  Refused),
    ]),
    ("docker.swarmkit.v1.NodeCA", &[
        rpc("IssueNodeCertificate",  Anyone,   Leader,          Unary,        Other,  Refused),
        rpc("NodeCertificateStatus", Anyone,   Leader,          Unary,        Other,  Refused),
    ]),
    ("docker.swarmkit.v1.Raft", &[
        rpc("ProcessRaftMessage",    RaftMembers, Receiver,        Unary,        Other,  Refused),
        rpc("StreamRaftMessage",     RaftMembers, Receiver,        ClientStream, Other,  Refused),
        rpc("ResolveAddress",        RaftMembers, Receiver,        Unary,        Other,  Refused),
    ]),
    ("docker.swarmkit.v1.RaftMembership", &[
        rpc("Join",                  CertifiedManagers, LeaderForRemote, Unary,        Other,  Refused),
        rpc("Leave",                 Managers, LeaderForRemote, Unary,        Other,  Refused),
    ]),
    // The leader calls this on a new member, and on one whose address has changed.
    ("docker.swarmkit.v1.Health", &[
        rpc("Check",                 CertifiedManagers, Receiver,        Unary,        Other,  Refused),
    ]),
    ("skep.v1.RaftStream", &[
        rpc("Messages",              RaftMembers, Receiver,        ClientStream, Other,  Refused),
    ]),
    ("skep.v1.RaftStatus", &[
        rpc("GetRaftStatus",         Managers, Receiver,        Unary,        Other,  Checked),
    ]),
    ("skep.v1.Forecast", &[
        rpc("ForecastService",       Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("ForecastNode",          Managers, LeaderForSocket, Read,         Other,  Unfiltered),
    ]),
    ("skep.v1.Explain", &[
        rpc("ExplainService",        Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("ExplainNode",           Managers, LeaderForSocket, Read,         Other,  Unfiltered),
    ]),
    ("skep.v1.Jobs", &[
        rpc("RunJob",                Managers, LeaderForSocket, Unary,        Change, Checked),
    ]),
    ("skep.v1.Takeover", &[
        rpc("CheckTakeover",         Managers, Receiver,        Unary,        Other,  Refused),
    ]),
    ("skep.v1.Leadership", &[
        rpc("MoveLeadership",        Managers, Receiver,        Unary,        Change, Refused),
    ]),
    ("skep.v1.Checkpoints", &[
        rpc("CreateCheckpoint",      Managers, LeaderForSocket, ServerStream, Change, Refused),
        rpc("ListCheckpoints",       Managers, LeaderForSocket, Unary,        Other,  Refused),
        rpc("RestoreCheckpoint",     Managers, LeaderForSocket, ServerStream, Change, Refused),
        rpc("RemoveCheckpoint",      Managers, LeaderForSocket, Unary,        Change, Refused),
        rpc("MoveTask",              Managers, LeaderForSocket, ServerStream, Change, Refused),
    ]),
    ("skep.v1.NodeCommands", &[
        rpc("ListenCommands",        Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("ReportCommand",         Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("SendCheckpoint",        Nodes,    Leader,          ClientStream, Other,  Refused).with_data(),
        rpc("ReceiveCheckpoint",     Nodes,    Leader,          ServerStream, Other,  Refused).with_data(),
    ]),
    ("skep.v1.NodeCalls", &[
        rpc("ListenCalls",           Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("AnswerCall",            Nodes,    Leader,          Unary,        Other,  Refused),
    ]),
    ("skep.v1.TaskAccess", &[
        rpc("EnterTask",             Managers, LeaderForSocket, ClientStream, Change, Relayed).with_data(),
        rpc("ServeAccess",           Nodes,    Leader,          ClientStream, Other,  Refused).with_data(),
    ]),
    ("skep.v1.Usage", &[
        rpc("ReadUsage",             Managers, LeaderForSocket, Unary,        Other,  Relayed),
    ]),
    ("skep.v1.UsageHistory", &[
        rpc("ReadUsageHistory",      Managers, LeaderForSocket, Unary,        Other,  Checked),
    ]),
    ("skep.v1.KeptLogs", &[
        rpc("ReadKeptLogs",          Managers, LeaderForSocket, ServerStream, Other,  Checked).with_data(),
    ]),
    ("skep.v1.Surroundings", &[
        rpc("DescribeSurroundings",  Managers, Receiver,        Unary,        Other,  Refused),
    ]),
    ("skep.v1.LocalVolumes", &[
        rpc("ListLocalVolumes",      Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("CreateLocalVolume",     Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveLocalVolume",     Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("UseLocalVolume",        Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("BindLocalVolumes",      Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("MoveLocalVolume",       Managers, LeaderForSocket, ServerStream, Change, Checked),
        rpc("ExportLocalVolume",     Managers, LeaderForSocket, ServerStream, Change, Checked).with_data(),
        rpc("ImportLocalVolume",     Managers, LeaderForSocket, ClientStream, Change, Checked).with_data(),
    ]),
    ("skep.v1.VolumeCopies", &[
        rpc("GetInventory",          Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("RemovePoint",           Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("CopyVolumes",           Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ExportVolumes",         Managers, LeaderForSocket, ServerStream, Change, Refused).with_data(),
        rpc("RestoreVolumes",        Managers, LeaderForSocket, Unary,        Change, Refused),
    ]),
    ("skep.v1.Standbys", &[
        rpc("ListStandbys",          Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("TakePoint",             Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("FailOver",              Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("ReturnToPoint",         Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveStandby",         Managers, LeaderForSocket, Unary,        Change, Checked),
    ]),
    ("skep.v1.Leases", &[
        rpc("RenewLeases",           Nodes,    Leader,          Read,         Other,  Refused),
    ]),
    ("skep.v1.Exports", &[
        rpc("ExportFrozenVolumes",   Managers, LeaderForSocket, ServerStream, Change, Checked).with_data(),
        rpc("ExportBlob",            Managers, LeaderForSocket, ServerStream, Change, Refused).with_data(),
    ]),
    ("skep.v1.Images", &[
        rpc("PlanImage",             Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("ImportBlob",            Managers, LeaderForSocket, ClientStream, Change, Checked).with_data(),
        rpc("CreateImage",           Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("RemoveImage",           Managers, LeaderForSocket, Unary,        Change, Checked),
        rpc("FetchImage",            Nodes,    Leader,          ServerStream, Other,  Refused),
    ]),
    ("skep.v1.ImageCaches", &[
        rpc("FetchImageCopy",        Nodes,    Leader,          ServerStream, Other,  Refused),
        rpc("RemoveUnusedImages",    Managers, LeaderForSocket, Unary,        Change, Refused),
    ]),
    ("skep.v1.Deploys", &[
        rpc("DescribeImage",         Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("CompareUpload",         Managers, LeaderForSocket, Unary,        Other,  Checked),
    ]),
    ("skep.v1.Variables", &[
        rpc("ListVariables",         Managers, LeaderForSocket, Read,         Other,  Checked),
        rpc("ChangeVariables",       Managers, LeaderForSocket, Unary,        Change, Checked),
    ]),
    ("skep.v1.Preflight", &[
        rpc("CheckService",          Managers, LeaderForSocket, Unary,        Other,  Checked),
    ]),
    ("skep.v1.Reachability", &[
        rpc("ListChecks",            Managers, LeaderForSocket, Unary,        Other,  Checked),
    ]),
    ("skep.v1.Adoptions", &[
        rpc("FindProject",           Managers, LeaderForSocket, Unary,        Other,  Checked),
        rpc("RunAdoptionStep",       Managers, LeaderForSocket, Unary,        Change, Refused),
    ]),
    ("skep.v1.Backups", &[
        rpc("CreateBackup",          Managers, LeaderForSocket, ServerStream, Change, Refused).with_data(),
        rpc("CompareWithNodes",      Managers, LeaderForSocket, Unary,        Other,  Refused),
        rpc("ResumeCluster",         Managers, LeaderForSocket, Unary,        Change, Refused),
    ]),
    ("skep.v1.Overlays", &[
        rpc("WatchTable",            Nodes,    Receiver,        ServerStream, Other,  Refused),
        rpc("ReportNetwork",         Nodes,    Leader,          Unary,        Other,  Refused),
        rpc("ListNetworkReports",    Managers, Leader,          Unary,        Other,  Refused),
    ]),
    ("skep.v1.Rights", &[
        rpc("CheckDeploy",           Managers, Receiver,        Unary,        Other,  Checked),
    ]),
    ("skep.v1.Audit", &[
        rpc("ReadAudit",             Managers, Receiver,        Unary,        Other,  Checked),
    ]),
    ("skep.v1.Node", &[
        rpc("Unlock",                LocalUsers, Receiver,        Unary,        Other,  Refused),
        rpc("CreateWebLogin",        LocalUsers, Receiver,        Unary,        Change, Refused),
    ]),
    ("skep.v1.Local", &[
        rpc("Leave",                 LocalUsers, Receiver,        Unary,        Other,  Refused),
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
    fn leases_explanations_variables_and_reads_of_the_control_api_and_of_the_unlock_key_must_be_current()
     {
        for (path, rpc) in table() {
            let is_read = match path.strip_prefix("/docker.swarmkit.v1.") {
                Some("CA/GetUnlockKey") => true,
                Some(rpc) => rpc.starts_with("Control/Get") || rpc.starts_with("Control/List"),
                None => [".Forecast/", ".Explain/", ".Leases/", "/ListVariables"]
                    .iter()
                    .any(|service| path.contains(service)),
            };
            assert_eq!(rpc.call == CallType::Read, is_read, "{path}");
        }
    }

    #[test]
    fn a_call_of_users_whose_name_says_so_is_a_change() {
        let verbs = "Create Update Remove Restore Move Use Bind Export Import Resume Enter Run Take Fail Return Change Copy";
        for (path, rpc) in table() {
            let is_of_users = matches!(rpc.callers, Callers::Managers | Callers::LocalUsers);
            let has_verb = verbs.split(' ').any(|verb| rpc.method.starts_with(verb));
            assert_eq!(rpc.is_change(), is_of_users && has_verb, "{path}");
        }
    }

    #[test]
    fn callers_with_limits_have_only_calls_of_users_and_no_unchecked_change() {
        for (path, rpc) in table() {
            assert!(
                rpc.limited == Limited::Refused || rpc.callers == Callers::Managers,
                "{path}"
            );
            assert!(
                rpc.limited != Limited::Unfiltered || !rpc.is_change(),
                "{path}"
            );
        }
    }

    /// One word in the table opens an RPC. The guard does not filter the first group, and the sockets of teams have the
    /// second one.
    #[test]
    fn only_reviewed_rpcs_are_unfiltered_or_relayed() {
        let methods = |limited| {
            let rpcs = table().into_values().filter(|rpc| rpc.limited == limited);
            Vec::from_iter(rpcs.map(Rpc::method)).join(" ")
        };
        assert_eq!(methods(Limited::Unfiltered), "ExplainNode ForecastNode");
        assert_eq!(
            methods(Limited::Relayed),
            "GetNode GetService GetTask ListNodes ListServices ListTasks EnterTask ReadUsage"
        );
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
