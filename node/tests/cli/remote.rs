//! The control API for other machines. The certificates are made with the commands in `docs/command-line.md`.

use std::{
    io::{self, Read as _},
    net::TcpStream,
};

use skep_client::{Certificates, Error};

use skep_skip::skip;

use super::*;

const PAGE: &str = include_str!("../../../docs/command-line.md");

/// Runs the commands of the page that create certificates, in `dir`. Returns whether this machine has openssl.
async fn create_certificates(dir: &Path) -> bool {
    let blocks = PAGE.split("```sh\n").skip(1);
    let mut blocks = blocks.filter(|block| block.contains("openssl req"));
    let script = blocks.next().unwrap().split("```").next().unwrap();
    let script = script.replace("192.0.2.1", "127.0.0.1");
    fs::create_dir(dir).unwrap();
    let mut command = Command::new("sh");
    command.arg("-ec").arg(&script).current_dir(dir);
    let done = output(command).await;
    match done.status.code() {
        // The shell has not found a command.
        Some(127) => {
            skip("this machine has no openssl");
            false
        }
        _ => {
            assert!(done.status.success(), "{done:?}");
            true
        }
    }
}

/// Reads a client's certificate and key from `dir`, and the manager's root certificate from `ca`.
fn certificates(ca: &Path, dir: &Path) -> Certificates {
    let read = |dir: &Path, name: &str| fs::read(dir.join(name)).unwrap();
    Certificates {
        ca: read(ca, "ca.pem"),
        chain: read(dir, "cert.pem"),
        key: read(dir, "key.pem"),
    }
}

async fn list(addr: &str, certificates: &Certificates) -> Result<usize, Error> {
    let client = Client::connect_tls(addr, certificates).await?;
    let request = ListNodesRequest::default();
    let nodes = client.control().list_nodes(request).await?;
    Ok(nodes.into_inner().nodes.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_with_a_certificate_of_their_ca_reach_the_control_api() {
    let dir = Dir::new();
    let (own, other) = (dir.path().join("own"), dir.path().join("other"));
    if !create_certificates(&own).await || !create_certificates(&other).await {
        return;
    }
    let reserved = ReservedPort::on_loopback().unwrap();
    let port = reserved.port();
    let state = dir.path().join("manager");
    let start = |listen: &str, ca: &Path| {
        let mut command = node(&state);
        command.args(["--listen-control-tls", listen]);
        command.arg("--tlscacert").arg(ca);
        command.arg("--tlscert").arg(own.join("server-cert.pem"));
        command.arg("--tlskey").arg(own.join("server-key.pem"));
        command
    };
    let ca = own.join("ca.pem");
    refused(
        start("manager-1", &ca),
        &["--listen-control-tls", "IP address"],
    )
    .await;
    let mut without_files = node(&state);
    without_files.args(["--listen-control-tls", "127.0.0.1:0"]);
    without_files.env("HOME", "/missing");
    refused(without_files, &["/missing/.docker", "--tlscert"]).await;
    let listen = format!("0.0.0.0:{port}");
    let manager = Manager::spawn(&state, start(&listen, &ca)).await;

    let addr = format!("127.0.0.1:{port}");
    assert_eq!(list(&addr, &certificates(&own, &own)).await.unwrap(), 1);
    let stranger = list(&addr, &certificates(&own, &other)).await.unwrap_err();
    let expected = "does not trust the CA";
    assert!(stranger.to_string().contains(expected), "{stranger}");
    let mut anonymous = Command::new("openssl");
    anonymous.args(["s_client", "-ign_eof", "-alpn", "h2", "-connect", &addr]);
    let anonymous = output(anonymous).await;
    let answer = String::from_utf8_lossy(&anonymous.stderr);
    assert!(answer.contains("certificate required"), "{anonymous:?}");
    // The certificate of a node has nothing to do with this port. Its key file has headers, which only nodes read.
    let key = fs::read_to_string(state.join("certificates/swarm-node.key")).unwrap();
    let key = key
        .lines()
        .filter(|line| !line.is_empty() && !line.contains(": "));
    let key = key.collect::<Vec<_>>().join("\n");
    let of_node = Certificates {
        ca: fs::read(own.join("ca.pem")).unwrap(),
        chain: fs::read(state.join("certificates/swarm-node.crt")).unwrap(),
        key: key.into_bytes(),
    };
    let refused = list(&addr, &of_node).await.unwrap_err();
    assert!(refused.to_string().contains(expected), "{refused}");
    // The client checks the manager, too.
    let wrong = list(&addr, &certificates(&other, &own)).await.unwrap_err();
    assert!(wrong.to_string().contains("has not signed"), "{wrong}");

    // A client that sends nothing is disconnected.
    let silent = tokio::task::spawn_blocking(move || -> io::Result<usize> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read(&mut [0])
    });
    assert_eq!(silent.await.unwrap().unwrap(), 0);
    manager.stop().await;

    // Nodes are refused even if the manager was told to trust their CA.
    let ca = state.join("certificates/swarm-root-ca.crt");
    let manager = Manager::spawn(&state, start(&listen, &ca)).await;
    let refused = list(&addr, &of_node).await.unwrap_err();
    // The manager closes the connection after the handshake, and the client may already have sent its request.
    let text = refused.to_string().to_lowercase();
    let signs = ["closed", "reset", "broken pipe"];
    assert!(signs.iter().any(|sign| text.contains(sign)), "{refused}");
    manager.stop().await;
}
