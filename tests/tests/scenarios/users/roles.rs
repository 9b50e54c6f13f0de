//! Every RPC and every route with each role, on its own stack and on another.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use prost::Message;
use serde_json::{Value, json};
use skep_client::{Client, keys::Kind, resources};
use skep_gateway::{Gateway, LocalNode, Member, State};
use skep_model::{caller::Visitor, resource, rights::Level};
use skep_proto::{
    skep::{grant::Role, *},
    v1::*,
};
use skep_proto_internal::{
    adoption::FindProjectRequest,
    inventory::{CopyVolumesRequest, GetInventoryRequest, RemovePointRequest},
    preflight::CheckServiceRequest,
    reachability::ListChecksRequest,
    variables::{ChangeVariablesRequest, ListVariablesRequest},
};
use skep_security::Rpc;
use skep_tests::{
    cluster::Cluster,
    users::{Port, connect, user},
};
use tokio::time::timeout;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::{container, create, named, spec, start};

/// The roles, each with a stack of its own.
const ROLES: [(Role, &str); 3] = [
    (Role::Viewer, "one"),
    (Role::Deployer, "two"),
    (Role::Admin, "three"),
];

/// The stack on which no role has a right, and a value that no viewer may see.
const OTHER: &str = "bank";
const VALUE: &str = "hunter2";

/// The RPCs that need an admin of the whole cluster, or a node.
const FOR_THE_CLUSTER: &str = "
    UpdateNode RemoveNode RemoveTask GetCluster UpdateCluster GetExtension RemoveExtension CreateVolume UpdateVolume
    RemoveVolume Session Heartbeat UpdateTaskStatus UpdateVolumeStatus Tasks Assignments ListenSubscriptions PublishLogs
    AttachNetwork DetachNetwork GetRootCACertificate GetUnlockKey IssueNodeCertificate NodeCertificateStatus
    ProcessRaftMessage StreamRaftMessage ResolveAddress Join Leave Check Messages ForecastNode ExplainNode CheckTakeover
    MoveLeadership CreateCheckpoint ListCheckpoints RestoreCheckpoint RemoveCheckpoint MoveTask ListenCommands
    ReportCommand SendCheckpoint ReceiveCheckpoint ListenCalls AnswerCall ServeAccess DescribeSurroundings RenewLeases
    ExportVolumes RestoreVolumes
    ExportBlob FetchImage CreateBackup CompareWithNodes ResumeCluster WatchTable ReportNetwork ListNetworkReports Unlock
    CreateWebLogin RunAdoptionStep FetchImageCopy RemoveUnusedImages";

/// The objects of a stack.
struct Stack {
    name: &'static str,
    service: Service,
    task: String,
    network: String,
    secret: Secret,
    config: Config,
    revision: Resource,
    standby: String,
}

impl Stack {
    async fn create(cluster: &Cluster, root: &Client, name: &'static str) -> Self {
        let (mut control, annotations) = (root.control(), Some(named(name, "a")));
        let web = spec(name, "web", |spec| {
            container(spec).env = vec![format!("PASSWORD={VALUE}")]
        });
        let service = create(root, web.clone()).await.unwrap();
        let dumping = spec(name, "db", |spec| {
            let (source, target) = (format!("{name}_rows"), "/rows".to_owned());
            container(spec).mounts.push(Mount {
                r#type: skep_proto::v1::mount::Type::Volume.into(),
                source,
                target,
                ..Default::default()
            });
            skep_model::service::scale(spec, 0).unwrap();
            let labels = [("dump", VALUE), ("restore", VALUE), ("replaces", "/rows")];
            let labels = labels.map(|(key, value)| (format!("skep.backup.{key}"), value.into()));
            spec.annotations_mut().labels.extend(labels);
        });
        create(root, dumping).await.unwrap();
        let task = cluster.running(&service.id, 1).await.remove(0).id;
        let spec = Some(NetworkSpec {
            annotations: annotations.clone(),
            ..Default::default()
        });
        let network = control
            .create_network(CreateNetworkRequest { spec })
            .await
            .unwrap()
            .into_inner()
            .network
            .unwrap()
            .id;
        let spec = Some(SecretSpec {
            annotations: annotations.clone(),
            data: VALUE.into(),
            ..Default::default()
        });
        let secret = control
            .create_secret(CreateSecretRequest { spec })
            .await
            .unwrap()
            .into_inner()
            .secret
            .unwrap();
        let spec = Some(ConfigSpec {
            annotations,
            data: VALUE.into(),
            ..Default::default()
        });
        let config = control
            .create_config(CreateConfigRequest { spec })
            .await
            .unwrap()
            .into_inner()
            .config
            .unwrap();
        let record = |revision: &mut StackRevision| {
            (revision.number, revision.outcome) = (1, stack_revision::Outcome::Done.into());
            revision.spec.get_or_insert_default().services = vec![StackService {
                spec: Some(web),
                ..Default::default()
            }];
        };
        resources::change(root, &format!("{name}/1"), Some(name), record)
            .await
            .unwrap();
        let all = control
            .list_resources(ListResourcesRequest::default())
            .await
            .unwrap()
            .into_inner()
            .resources;
        let revision = all
            .into_iter()
            .find(|found| found.annotations().name == format!("skep.revision/{name}/1"))
            .unwrap();
        let standby = format!("standby-{}", service.id);
        let record = StandbyRecord {
            id: standby.clone(),
            node_id: cluster.id("manager-1"),
            volumes: vec![format!("{name}_data")],
            ..Default::default()
        };
        resources::change(root, &standby, None, |stored| *stored = record)
            .await
            .unwrap();
        Self {
            name,
            service,
            task,
            network,
            secret,
            config,
            revision,
            standby,
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Scope {
    /// The request names an object of the stack, so it fails for another one.
    Object,
    /// It names none. The answer is filtered.
    Any,
}

/// Returns the RPCs for stacks, each with the role that it needs and a request. Removals come last.
#[rustfmt::skip]
fn rows(cluster: &Cluster, of: &Stack) -> Vec<(&'static str, Level, Scope, Vec<u8>)> {
    macro_rules! rows {
        ($($method:ident $level:ident $scope:ident $request:ident { $($field:ident: $value:expr),* })*) => {
            vec![$((stringify!($method), Level::$level, Scope::$scope, {
                #[allow(clippy::needless_update)]
                $request { $($field: $value.into(),)* ..Default::default() }.encode_to_vec()
            })),*]
        };
    }
    let (stack, id, volume) = (of.name, &*of.service.id, &*format!("{}_data", of.name));
    let (new, lock) = (named(stack, "new"), resource::new(resource::name::<StackLock>(stack), &StackLock::default(), Some(stack)));
    let image = ClusterImage {
        blobs: vec![Blob { digest: format!("sha256:{:064}", 1), size: 1 }],
        names: vec![format!("skep-stack/{stack}/app:1")],
        ..Default::default()
    };
    let watched = ["service", "task", "network", "secret", "config", "resource"].map(|kind| watch_request::WatchEntry { kind: kind.to_owned(), action: 7, ..Default::default() });
    let enter = AccessRequest { purpose: Some(access_request::Purpose::Connect(80)) };
    let forecast = forecast_service_request::Change::Create(CreateServiceRequest { spec: Some(spec(stack, "maybe", |_| {})) });
    rows! {
        GetNode             Viewer   Any    GetNodeRequest { node_id: cluster.id("manager-1") }
        ListNodes           Viewer   Any    ListNodesRequest {}
        ListClusters        Viewer   Any    ListClustersRequest {}
        GetRaftStatus       Viewer   Any    GetRaftStatusRequest {}
        GetService          Viewer   Object GetServiceRequest { service_id: id }
        ListServices        Viewer   Any    ListServicesRequest {}
        ListServiceStatuses Viewer   Any    ListServiceStatusesRequest { services: [id.to_owned()] }
        ExplainService      Viewer   Object ExplainServiceRequest { service_id: id }
        GetTask             Viewer   Object GetTaskRequest { task_id: &of.task }
        ListTasks           Viewer   Any    ListTasksRequest {}
        GetNetwork          Viewer   Object GetNetworkRequest { network_id: &of.network }
        ListNetworks        Viewer   Any    ListNetworksRequest {}
        GetSecret           Viewer   Object GetSecretRequest { secret_id: &of.secret.id }
        ListSecrets         Viewer   Any    ListSecretsRequest {}
        GetConfig           Viewer   Object GetConfigRequest { config_id: &of.config.id }
        ListConfigs         Viewer   Any    ListConfigsRequest {}
        GetResource         Viewer   Object GetResourceRequest { resource_id: &of.revision.id }
        ListResources       Viewer   Any    ListResourcesRequest {}
        GetVolume           Viewer   Any    GetVolumeRequest {}
        ListVolumes         Viewer   Any    ListVolumesRequest {}
        ListLocalVolumes    Viewer   Any    ListLocalVolumesRequest {}
        ListStandbys        Viewer   Any    ListStandbysRequest {}
        GetInventory        Viewer   Any    GetInventoryRequest {}
        ReadUsage           Viewer   Any    ReadUsageRequest {}
        ListChecks          Viewer   Any    ListChecksRequest {}
        ReadUsageHistory    Viewer   Object ReadUsageHistoryRequest { service_ids: [id.to_owned()] }
        SubscribeLogs       Viewer   Object SubscribeLogsRequest { selector: LogSelector { service_ids: vec![id.to_owned()], ..Default::default() } }
        ReadKeptLogs        Viewer   Object LogQuery { stack: stack }
        Watch               Viewer   Any    WatchRequest { entries: watched, resume_from: Version { index: 1 } }
        ListVariables       Viewer   Object ListVariablesRequest { stack: stack }
        ChangeVariables     Deployer Object ChangeVariablesRequest { stack: stack }
        FindProject         Deployer Object FindProjectRequest { name: stack }
        CheckService        Deployer Object CheckServiceRequest { spec: spec(stack, "maybe", |_| {}), node_id: cluster.id("manager-1") }
        CheckDeploy         Deployer Object CheckDeployRequest { stack: stack }
        ForecastService     Deployer Object ForecastServiceRequest { change: forecast }
        CreateService       Deployer Object CreateServiceRequest { spec: spec(stack, "new", |_| {}) }
        UpdateService       Deployer Object UpdateServiceRequest { service_id: id, service_version: of.service.meta().version, spec: spec(stack, "web", |_| {}) }
        RunJob              Deployer Object RunJobRequest { service_id: id }
        CreateNetwork       Deployer Object CreateNetworkRequest { spec: NetworkSpec { annotations: Some(new.clone()), ..Default::default() } }
        CreateSecret        Deployer Object CreateSecretRequest { spec: SecretSpec { annotations: Some(new.clone()), data: "a".into(), ..Default::default() } }
        UpdateSecret        Deployer Object UpdateSecretRequest { secret_id: &of.secret.id, secret_version: of.secret.meta().version, spec: of.secret.spec.clone() }
        CreateConfig        Deployer Object CreateConfigRequest { spec: ConfigSpec { annotations: Some(new), data: "a".into(), ..Default::default() } }
        UpdateConfig        Deployer Object UpdateConfigRequest { config_id: &of.config.id, config_version: of.config.meta().version, spec: of.config.spec.clone() }
        CreateExtension     Deployer Any    CreateExtensionRequest { annotations: Annotations { name: lock.kind.clone(), ..Default::default() } }
        CreateResource      Deployer Object CreateResourceRequest { annotations: lock.annotations, kind: lock.kind, payload: lock.payload }
        UpdateResource      Deployer Object UpdateResourceRequest { resource_id: &of.revision.id, resource_version: of.revision.meta().version }
        DescribeImage       Deployer Any    DescribeImageRequest { reference: "nginx" }
        PlanImage           Deployer Object PlanImageRequest { image: image.clone() }
        ImportBlob          Deployer Any    ImportBlobRequest {}
        CreateImage         Deployer Object CreateImageRequest { image: image.clone() }
        RemoveImage         Deployer Object RemoveImageRequest { name: &image.names[0] }
        CompareUpload       Deployer Object CompareUploadRequest { volume: volume }
        CreateLocalVolume   Deployer Object CreateLocalVolumeRequest { name: volume }
        TakePoint           Deployer Object TakePointRequest { volume: volume }
        EnterTask           Admin    Object AccessFrame { id: &of.task, request: enter }
        ReadAudit           Admin    Object ReadAuditRequest { stacks: [stack.to_owned()], limit: 100_u32 }
        UseLocalVolume      Admin    Object UseLocalVolumeRequest { name: volume }
        BindLocalVolumes    Admin    Object BindLocalVolumesRequest { name: volume }
        MoveLocalVolume     Admin    Object MoveLocalVolumeRequest { name: volume }
        ExportLocalVolume   Admin    Object ExportLocalVolumeRequest { name: volume }
        ImportLocalVolume   Admin    Object ImportLocalVolumeRequest { name: volume }
        ExportFrozenVolumes Admin    Object ExportFrozenVolumesRequest { name: volume }
        CopyVolumes         Admin    Object CopyVolumesRequest { stack: stack, sources: [(format!("{volume}2"), volume.to_owned())] }
        RemoveLocalVolume   Admin    Object RemoveLocalVolumeRequest { name: volume }
        FailOver            Admin    Object FailOverRequest { standby_id: &of.standby }
        ReturnToPoint       Admin    Object ReturnToPointRequest { standby_id: &of.standby }
        RemovePoint         Admin    Object RemovePointRequest { standby_id: &of.standby }
        RemoveStandby       Admin    Object RemoveStandbyRequest { standby_id: &of.standby }
        RemoveService       Admin    Object RemoveServiceRequest { service_id: id }
        RemoveNetwork       Admin    Object RemoveNetworkRequest { network_id: &of.network }
        RemoveSecret        Deployer Object RemoveSecretRequest { secret_id: &of.secret.id }
        RemoveConfig        Deployer Object RemoveConfigRequest { config_id: &of.config.id }
        RemoveResource      Deployer Object RemoveResourceRequest { resource_id: &of.revision.id }
    }
}

/// Returns the status in the head of the answer, and the text of what follows at once.
async fn call(client: &Client, path: &str, message: &[u8]) -> (Status, String) {
    let body = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), message].concat());
    let request = Request::post(path)
        .body(tonic::body::Body::new(http_body_util::Full::new(body)))
        .unwrap();
    let (head, mut body) = client
        .channel()
        .oneshot(request)
        .await
        .unwrap()
        .into_parts();
    let (mut read, is_stream) = (Vec::new(), Rpc::find(path).unwrap().is_stream());
    let silence = Duration::from_millis(if is_stream { 200 } else { 60_000 });
    while let Ok(Some(Ok(frame))) = timeout(silence, body.frame()).await {
        read.extend(frame.into_data().unwrap_or_default());
    }
    (
        Status::from_header_map(&head.headers).unwrap_or(Status::ok("")),
        String::from_utf8_lossy(&read).into_owned(),
    )
}

fn paths() -> Vec<String> {
    let files = prost_types::FileDescriptorSet::decode(skep_proto::FILE_DESCRIPTOR_SET)
        .unwrap()
        .file;
    let services = files.iter().flat_map(|file| {
        file.service
            .iter()
            .map(move |service| (file.package(), service))
    });
    let paths = services.flat_map(|(package, service)| {
        service
            .method
            .iter()
            .map(move |method| format!("/{package}.{}/{}", service.name(), method.name()))
    });
    paths.collect()
}

#[track_caller]
fn assert_filtered(role: Role, text: &str, case: &str) {
    assert!(
        !text.contains(OTHER) && !text.contains("SWMTKN"),
        "{case}: {text:.2000?}"
    );
    assert!(
        role != Role::Viewer || !text.contains(VALUE),
        "{case}: {text:.2000?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_has_exactly_its_rpcs() {
    let (cluster, port) = start().await;
    let (other, paths) = (
        Box::pin(Stack::create(&cluster, &port.root, OTHER)).await,
        paths(),
    );
    let path = |method: &str| {
        paths
            .iter()
            .filter(|path| path.ends_with(&format!("/{method}")))
            .collect::<Vec<_>>()
    };
    let listed = rows(&cluster, &other)
        .into_iter()
        .map(|row| row.0)
        .chain(FOR_THE_CLUSTER.split_whitespace());
    assert_eq!(
        BTreeSet::from_iter(listed.flat_map(path)),
        BTreeSet::from_iter(&paths),
        "each RPC needs a row"
    );
    for (role, name) in ROLES {
        let own = Box::pin(Stack::create(&cluster, &port.root, name)).await;
        let client = port.client(name, role, name).await;
        for path in FOR_THE_CLUSTER.split_whitespace().flat_map(path) {
            let (status, _) = call(&client, path, &[]).await;
            assert!(
                status.message().contains("for the whole cluster, and"),
                "{role:?} {path}: {status}"
            );
        }
        for (stack, is_own) in [(&other, false), (&own, true)] {
            for (method, level, scope, request) in rows(&cluster, stack) {
                let (status, text) = call(&client, path(method)[0], &request).await;
                let case = format!("{role:?} {method} on {}: {status}", stack.name);
                match method {
                    // The trail repeats the names in the user's own requests, which has only the IDs of these objects.
                    "ReadAudit" => assert!(
                        !text.contains("bank_web") && !text.contains("bank_a"),
                        "{case}"
                    ),
                    _ => assert_filtered(role, &text, &case),
                }
                if Level::from(role) < level {
                    let is_named = status.code() == Code::PermissionDenied
                        && status.message().contains("needs the role");
                    assert!(
                        is_named || !is_own && status.code() == Code::NotFound,
                        "{case}"
                    );
                } else if is_own || scope == Scope::Any {
                    let is_hidden = status.code() == Code::NotFound
                        && (method.starts_with("Get") || status.message().contains("this ID"));
                    assert!(
                        status.code() != Code::PermissionDenied && !is_hidden,
                        "{case}"
                    );
                } else {
                    // The leader has other texts for what it cannot find.
                    let is_hidden =
                        status.code() == Code::NotFound && status.message().ends_with("not found");
                    assert!(
                        status.code() == Code::PermissionDenied || is_hidden,
                        "{case}"
                    );
                }
            }
        }
    }
    let (_, text) = call(&port.root, path("ListServices")[0], &[]).await;
    assert!(
        text.contains("bank_web")
            && !text.contains("bank_new")
            && text.contains("two_new")
            && !text.contains("three_web"),
        "{text}"
    );

    let viewer = port.client("all", Role::Viewer, "").await;
    for (method, level, _, request) in rows(&cluster, &other) {
        let (status, text) = call(&viewer, path(method)[0], &request).await;
        assert_eq!(
            status.code() == Code::PermissionDenied,
            level > Level::Viewer,
            "{method}: {status}"
        );
        assert!(
            !text.contains(VALUE) && !text.contains("SWMTKN") && !text.contains("skep.user/one"),
            "{method}: {text}"
        );
    }
    let admin = port.client("chief", Role::Admin, "").await;
    assert!(
        call(&admin, path("ListClusters")[0], &[])
            .await
            .1
            .contains("SWMTKN")
    );
    for method in [
        "CreateWebLogin",
        "IssueNodeCertificate",
        "ProcessRaftMessage",
    ] {
        assert_eq!(
            call(&admin, path(method)[0], &[]).await.0.code(),
            Code::PermissionDenied
        );
    }
}

struct Manager;

impl LocalNode for Manager {
    fn state(&self) -> State {
        State::Member(Member {
            is_manager: true,
            ..Default::default()
        })
    }
}

/// Returns the routes of the Docker API and of the page, each with the role that it needs. `None` is one for the cluster.
#[rustfmt::skip]
fn routes(cluster: &Cluster, of: &Stack) -> Vec<(&'static str, String, Option<Level>, Scope, Value)> {
    use {Level::*, Scope::*};
    let (stack, id, node) = (of.name, &of.service.id, cluster.id("manager-1"));
    let (secret, config) = (&of.secret.id, &of.config.id);
    let object = |name: &str| json!({
        "Name": format!("{stack}_{name}"), "Labels": { "com.docker.stack.namespace": stack }, "Driver": "overlay",
        "TaskTemplate": { "ContainerSpec": { "Image": "nginx" } },
    });
    let payload = |name: &str| json!({ "Name": format!("{stack}_{name}"), "Labels": object(name)["Labels"], "Data": "aHVudGVyMg==" });
    let scale = json!({ "change": "scale", "service": id, "replicas": 2, "seen": 0 });
    let restart = json!({ "change": "restart", "stack": stack });
    let none = Value::Null;
    let rows = [
        ("GET /_ping", "", Some(Viewer), Any, &none),
        ("GET /version", "", Some(Viewer), Any, &none),
        ("GET /info", "", Some(Viewer), Any, &none),
        ("GET /system/df", "", Some(Viewer), Any, &none),
        ("GET /events", "", Some(Viewer), Any, &none),
        ("GET /swarm", "", None, Any, &none),
        ("GET /nodes", "", Some(Viewer), Any, &none),
        ("GET /nodes/{id}", &node, Some(Viewer), Any, &none),
        ("GET /services", "", Some(Viewer), Any, &none),
        ("GET /services/{id}", id, Some(Viewer), Object, &none),
        ("GET /services/{id}/logs?stdout=1", id, Some(Viewer), Object, &none),
        ("GET /tasks", "", Some(Viewer), Any, &none),
        ("GET /tasks/{id}", &of.task, Some(Viewer), Object, &none),
        ("GET /tasks/{id}/logs?stdout=1", &of.task, Some(Viewer), Object, &none),
        ("GET /secrets", "", Some(Viewer), Any, &none),
        ("GET /secrets/{id}", secret, Some(Viewer), Object, &none),
        ("GET /configs", "", Some(Viewer), Any, &none),
        ("GET /configs/{id}", config, Some(Viewer), Object, &none),
        ("GET /networks", "", Some(Viewer), Any, &none),
        ("GET /networks/{id}", &of.network, Some(Viewer), Object, &none),
        ("GET /volumes", "", Some(Viewer), Any, &none),
        ("GET /api/whoami", "", Some(Viewer), Any, &none),
        ("GET /api/events", "", Some(Viewer), Any, &none),
        ("GET /api/applications", "", Some(Viewer), Any, &none),
        ("GET /api/operations", "", Some(Viewer), Any, &none),
        ("GET /api/volumes", "", Some(Viewer), Any, &none),
        ("GET /api/usage/nodes", "", Some(Viewer), Any, &none),
        ("GET /api/usage/nodes/{id}", &node, Some(Viewer), Any, &none),
        ("GET /api/usage/services/{id}", id, Some(Viewer), Any, &none),
        ("GET /api/revisions/{id}", stack, Some(Viewer), Any, &none),
        ("GET /api/services/{id}", id, Some(Viewer), Object, &none),
        ("GET /api/last-hour/services/{id}", id, Some(Viewer), Object, &none),
        ("POST /api/logs", "", Some(Viewer), Object, &json!({ "service": id })),
        ("POST /api/stack/plan", "", Some(Viewer), Object, &restart),
        ("POST /api/plan", "", Some(Deployer), Object, &scale),
        ("POST /api/apply", "", Some(Deployer), Object, &scale),
        ("POST /services/create", "", Some(Deployer), Object, &object("docker")),
        ("POST /services/{id}/update?version=1", id, Some(Deployer), Object, &object("web")),
        ("POST /networks/create", "", Some(Deployer), Object, &object("docker")),
        ("POST /secrets/create", "", Some(Deployer), Object, &payload("docker")),
        ("POST /secrets/{id}/update?version=1", secret, Some(Deployer), Object, &payload("a")),
        ("POST /configs/create", "", Some(Deployer), Object, &payload("docker")),
        ("POST /configs/{id}/update?version=1", config, Some(Deployer), Object, &payload("a")),
        ("DELETE /secrets/{id}", secret, Some(Deployer), Object, &none),
        ("DELETE /configs/{id}", config, Some(Deployer), Object, &none),
        ("DELETE /services/{id}", id, Some(Admin), Object, &none),
        ("DELETE /networks/{id}", &of.network, Some(Admin), Object, &none),
        ("GET /api/doctor", "", None, Any, &none),
        ("GET /distribution/{id}/json", "nginx", None, Any, &none),
        ("GET /swarm/unlockkey", "", None, Any, &none),
        ("GET /volumes/{id}", "a", None, Any, &none),
        ("GET /containers/json", "", None, Any, &none),
        ("POST /auth", "", None, Any, &json!({})),
        ("POST /swarm/init", "", None, Any, &json!({})),
        ("POST /swarm/join", "", None, Any, &json!({})),
        ("POST /swarm/leave", "", None, Any, &none),
        ("POST /swarm/update?version=1", "", None, Any, &json!({})),
        ("POST /swarm/unlock", "", None, Any, &json!({})),
        ("POST /nodes/{id}/update?version=1", &node, None, Any, &json!({ "Role": "manager", "Availability": "drain" })),
        ("DELETE /nodes/{id}", &node, None, Any, &none),
        ("POST /volumes/create", "", None, Any, &json!({ "Name": "a" })),
        ("POST /volumes/prune", "", None, Any, &none),
    ];
    rows.map(|(route, id, level, scope, body)| (route, route.replace("{id}", id), level, scope, body.clone())).into()
}

/// The Docker API and the page of a user.
struct Routes {
    gateway: Gateway,
    web: skep_web::Web,
    session: Vec<(&'static str, String)>,
}

impl Routes {
    async fn of(cluster: &Cluster, port: &Port, role: Role, name: &str) -> Self {
        let credential = port.add(name, user(role, name), Kind::Key).await;
        let config = skep_gateway::Config {
            control_socket: cluster.state_dir(&cluster.follower().await).join("s.sock"),
            engine: None,
            registries: Default::default(),
            version: "0.0.0",
            node: Arc::new(Manager),
            access: Default::default(),
            allowed_origin: None,
        };
        let visitor = Visitor {
            name: name.to_owned(),
            key: credential.key.public().0,
            address: [127, 0, 0, 1].into(),
        };
        let mut routes = Self {
            gateway: Gateway::for_user(config, visitor),
            web: skep_web::Web::carried(
                "127.0.0.1:1".parse().unwrap(),
                &connect(&credential).await,
                name,
            ),
            session: Vec::new(),
        };
        let login = json!({ "token": routes.web.login_url(false).rsplit_once('=').unwrap().1 });
        let (head, body) = routes.send("POST /api/login", &login).await.into_parts();
        let key: Value = serde_json::from_slice(&to_bytes(body, 1000).await.unwrap()).unwrap();
        let cookie = head.headers["set-cookie"].to_str().unwrap().to_owned();
        routes.session = vec![
            ("cookie", cookie),
            ("skep-key", key["key"].as_str().unwrap().to_owned()),
        ];
        routes
    }

    async fn send(&self, route: &str, body: &Value) -> http::Response<Body> {
        let (method, path) = route.split_once(' ').unwrap();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json");
        let request = request
            .header("host", "127.0.0.1:1")
            .header("origin", "http://127.0.0.1:1");
        let request = self.session.iter().fold(request, |request, (name, value)| {
            request.header(*name, value)
        });
        let request = request
            .body(if body.is_null() {
                Body::empty()
            } else {
                body.to_string().into()
            })
            .unwrap();
        match path.starts_with("/api/") {
            true => self.web.answer(request).await,
            false => self.gateway.answer(request).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_has_exactly_its_routes() {
    let (cluster, port) = start().await;
    let other = Box::pin(Stack::create(&cluster, &port.root, OTHER)).await;
    let listed =
        Vec::from_iter(routes(&cluster, &other).into_iter().map(|row| row.0)).join("\n") + "\n";
    let source = include_str!("../../../../node/gateway/src/routes.rs");
    for route in source
        .split(".route(")
        .skip(1)
        .filter_map(|rest| rest.split('"').nth(1))
    {
        let route = route
            .replace("{name}", "{id}")
            .replace("{*path}", "{id}/json");
        assert!(
            route == "/"
                || ["\n", "?"]
                    .iter()
                    .any(|end| listed.contains(&format!(" {route}{end}"))),
            "{route} needs a row"
        );
    }
    let mut wrong = Vec::new();
    for (role, name) in ROLES {
        let own = Box::pin(Stack::create(&cluster, &port.root, name)).await;
        let user = Routes::of(&cluster, &port, role, name).await;
        for (stack, is_own) in [(&other, false), (&own, true)] {
            for (_, route, level, scope, body) in routes(&cluster, stack) {
                let (head, mut answer) = user.send(&route, &body).await.into_parts();
                let first = timeout(Duration::from_millis(200), answer.frame())
                    .await
                    .ok()
                    .flatten();
                let text = first
                    .and_then(|frame| frame.ok()?.into_data().ok())
                    .unwrap_or_default();
                let (text, status) = (String::from_utf8_lossy(&text), head.status.as_u16());
                let case = format!("{role:?} {route} on {}: {status} {text:.200}", stack.name);
                let is_allowed = level.is_some_and(|level| level <= role.into())
                    && (is_own || scope == Scope::Any);
                if status < 300 {
                    assert_filtered(role, &text, &case);
                }
                // The updates have an old version.
                if is_allowed != (status < 300 || text.contains("out of sequence")) {
                    wrong.push(case);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
