//! The sockets of the Docker API: TLS, sockets from systemd, and sockets for teams.

use std::{fs, os::unix::net::UnixListener, path::Path};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use skep_client::{Caller, Client, Objects, lookup};
use skep_proto::v1::{
    ContainerSpec, CreateServiceRequest, ListClustersRequest, ReplicatedService, ServiceSpec,
    TaskSpec, container_spec::PullOptions, service_spec::Mode, task_spec::Runtime,
};
use skep_security::ReservedPort;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    process::Command,
};

use super::{Daemon, Docker, has_client, swarmd};
use crate::wait::eventually;

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn ca(name: &str) -> Issuer {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}

/// Writes a certificate and its key into `dir`, with the names that the stock client expects.
fn issue(dir: &Path, trusted: &Issuer, signer: &Issuer, usage: ExtendedKeyUsagePurpose) {
    fs::create_dir_all(dir).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.extended_key_usages = vec![usage];
    let certificate = params.signed_by(&key, signer).unwrap();
    fs::write(dir.join("ca.pem"), trusted.pem()).unwrap();
    fs::write(dir.join("cert.pem"), certificate.pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_with_a_certificate_use_a_port_with_tls() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (own, other) = (ca("own"), ca("other"));
    let certificates = |name: &str| dir.path().join(name);
    issue(
        &certificates("server"),
        &own,
        &own,
        ExtendedKeyUsagePurpose::ServerAuth,
    );
    issue(
        &certificates("client"),
        &own,
        &own,
        ExtendedKeyUsagePurpose::ClientAuth,
    );
    issue(
        &certificates("stranger"),
        &own,
        &other,
        ExtendedKeyUsagePurpose::ClientAuth,
    );
    let file = |name: &str| certificates("server").join(name).display().to_string();
    // Other machines could reach this address, so TLS is necessary.
    let reserved = ReservedPort::on([0; 4].into()).unwrap();
    let port = reserved.port();
    let listen = format!("tcp://0.0.0.0:{port}");
    let args = |verify| {
        [
            "--listen-docker-api".to_owned(),
            listen.clone(),
            format!("--tlsverify={verify}"),
            format!("--tlscacert={}", file("ca.pem")),
            format!("--tlscert={}", file("cert.pem")),
            format!("--tlskey={}", file("key.pem")),
        ]
    };
    let unsafe_args = args(false);
    let refused = swarmd(&dir.path().join("unsafe"))
        .args(unsafe_args)
        .output();
    let refused = refused.await.unwrap();
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && told.contains("--tlsverify"),
        "{told}"
    );

    let args = args(true);
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let daemon = Daemon::start(&dir.path().join("one"), &args).await;
    let addr = format!("127.0.0.1:{port}");
    eventually("an open port", async || {
        TcpStream::connect(&addr).await.ok()
    })
    .await;
    let client = |certificates| Docker {
        certificates,
        ..Docker::new(format!("tcp://{addr}"))
    };
    client(Some(certificates("client")))
        .prints("node ls", "Leader")
        .await;
    client(Some(certificates("stranger")))
        .refuses("node ls", "")
        .await;
    client(None).refuses("node ls", "").await;
    daemon.stop().await;
}

/// Starts the daemon as systemd does: with an open socket as file descriptor 3. The socket exists before the daemon.
#[tokio::test(flavor = "multi_thread")]
async fn a_socket_of_systemd_is_served_and_early_clients_wait() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("passed.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let docker = Docker::new(format!("unix://{}", path.display()));
    let early = tokio::spawn(async move {
        docker.prints("node ls", "Leader").await;
        docker
    });
    let daemon = swarmd(&dir.path().join("one"));
    let daemon = daemon.as_std();
    let mut command = Command::new("sh");
    command
        .arg("-c")
        .arg("exec 3<&0 0</dev/null; export LISTEN_FDS=1 LISTEN_PID=$$; exec \"$@\"")
        .arg("sh")
        .arg(daemon.get_program())
        .args(daemon.get_args())
        .args(["--listen-docker-api", "fd://"])
        .stdin(std::os::fd::OwnedFd::from(listener))
        .kill_on_drop(true);
    for (name, value) in daemon.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    let daemon = Daemon {
        dir: dir.path().join("one"),
        child: command.spawn().unwrap(),
    };
    let docker = early.await.unwrap();
    docker.prints("info", "Swarm: active").await;
    daemon.stop().await;
    assert!(path.exists(), "the socket belongs to systemd");
}

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_of_one_origin_may_use_the_api() {
    let dir = tempfile::tempdir().unwrap();
    let origin = "https://ui.example.com";
    let daemon = Daemon::start(dir.path(), &["--idle", "--api-cors-header", origin]).await;
    for method in ["OPTIONS", "GET"] {
        let mut stream = UnixStream::connect(dir.path().join("docker.sock"))
            .await
            .unwrap();
        let request = format!("{method} /_ping HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(
            answer.contains(&format!("access-control-allow-origin: {origin}")),
            "{answer}"
        );
    }
    daemon.stop().await;
}

/// A stack whose image is never pulled. The nodes of this cluster run only processes, so its tasks stay pending.
const STACK: &str = r#"
version: '3.8'
services:
  web:
    image: nginx:1
    networks: [front]
    secrets: [password]
    volumes: ["data:/data"]
    deploy: {replicas: 1}
networks:
  front:
secrets:
  password: {file: ./data}
volumes:
  data:
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_team_deploys_its_stack_and_nothing_else() {
    if !has_client() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("team.sock");
    let option = format!("{},stack=shop", socket.display());
    let daemon = Daemon::start(&dir.path().join("one"), &["--docker-socket", &option]).await;
    let operator = daemon.docker();
    operator
        .prints("service create -d --name other process sleep 1000", "")
        .await;
    let team = Docker::new(format!("unix://{}", socket.display()));
    fs::write(team.config.path().join("data"), "secret\n").unwrap();
    fs::write(team.config.path().join("stack.yaml"), STACK).unwrap();
    let deploy = "stack deploy --resolve-image never -c stack.yaml";
    team.prints(&format!("{deploy} shop"), "Creating service shop_web")
        .await;
    team.prints(&format!("{deploy} shop"), "Updating service shop_web")
        .await;
    team.eventually_prints("stack ps shop", "shop_web.1").await;
    team.prints("info", "Swarm: active").await;
    team.eventually_prints("node ls", "Ready").await;
    let services = team.prints("service ls --format '{{.Name}}'", "").await;
    assert_eq!(services, "shop_web");
    team.refuses(&format!("{deploy} other"), "belong to the stack shop")
        .await;
    team.refuses("service create -d process sleep 1", "processes of the host")
        .await;
    // Docker 20.10 replaces the server's message with its own.
    let (succeeded, text) = team.run("service rm other", "").await;
    let is_unknown = text.contains("not found") || text.contains("No such service");
    assert!(!succeeded && is_unknown, "{text}");
    team.refuses("swarm join-token worker", "limited permissions")
        .await;
    team.refuses("ps", "this socket only serves").await;
    team.prints("stack rm shop", "Removing service shop_web")
        .await;
    operator.prints("service ls", "other").await;
    daemon.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn swarmctl_on_a_team_socket_cannot_widen_its_rights_and_sees_no_login() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("team.sock");
    let option = format!("{},stack=shop", socket.display());
    let daemon = Daemon::start(&dir.path().join("one"), &["--docker-socket", &option]).await;
    // The Docker socket opens before the control socket.
    let control = dir.path().join("one/swarmd.sock");
    let operator = eventually("the manager", async || Client::connect(&control).await.ok()).await;
    for stack in ["shop", "bank"] {
        let mut spec = ServiceSpec {
            mode: Some(Mode::Replicated(ReplicatedService { replicas: 1 })),
            ..Default::default()
        };
        spec.annotations_mut().name = stack.to_owned();
        spec.annotations_mut().labels =
            [(skep_model::labels::STACK.to_owned(), stack.to_owned())].into();
        spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            image: "nginx".to_owned(),
            pull_options: Some(PullOptions {
                registry_auth: "hunter2".to_owned(),
            }),
            ..Default::default()
        }));
        let request = CreateServiceRequest { spec: Some(spec) };
        operator.control().create_service(request).await.unwrap();
    }
    let all = eventually("the tasks", async || {
        Objects::read(&operator)
            .await
            .ok()
            .filter(|it| it.tasks.len() == 2)
    })
    .await;
    // This client claims all rights.
    let team = Client::connect_as(&socket, &Caller::default())
        .await
        .unwrap();
    let seen = Objects::read(&team).await.unwrap();
    assert_eq!((seen.services.len(), seen.tasks.len()), (1, 1));
    assert!(seen.nodes[0].certificate.is_none() && all.nodes[0].certificate.is_some());
    let service = lookup::service(&team, &seen.services[0].id).await.unwrap();
    let task = lookup::task(&team, &seen.tasks[0].id).await.unwrap();
    let login = |spec: &TaskSpec| {
        skep_model::service::container(spec)
            .unwrap()
            .pull_options
            .as_ref()
            .is_some_and(|options| options.registry_auth == "hunter2")
    };
    assert!(login(all.tasks[0].spec()));
    for spec in [
        service.spec().task(),
        seen.services[0].spec().task(),
        task.spec(),
        seen.tasks[0].spec(),
    ] {
        assert!(!login(spec));
    }
    let refusal = team
        .control()
        .list_clusters(ListClustersRequest::default())
        .await
        .unwrap_err();
    assert!(refusal.message().contains("only for exec"), "{refusal}");
    daemon.stop().await;
}
