//! The log of changes.

use std::{fs, path::Path};

use skep_client::{Access, Caller, Client};
use skep_proto::v1::{CreateSecretRequest, NodeRole, RemoveNodeRequest, SecretSpec};
use tokio::process::Command;

use super::{Dir, Manager, eventually, joining, node, socket};

pub(super) async fn logging(dir: &Path, mut command: Command) -> Manager {
    command.env("SWARM_LOG_LEVEL", "info");
    command.stderr(fs::File::create(dir.with_extension("log")).unwrap());
    let manager = Manager {
        dir: dir.to_owned(),
        child: command.spawn().unwrap(),
    };
    manager.addr().await;
    manager
}

#[tokio::test]
async fn the_receiver_and_the_leader_log_a_change_with_its_caller() {
    let dir = Dir::new();
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    let leader = logging(&first, node(&first)).await;
    let (addr, token) = (leader.addr().await, leader.token(NodeRole::Manager).await);
    let _follower = logging(&second, joining(&second, &addr, &token)).await;
    let caller = Caller {
        name: "script".to_owned(),
        access: Access {
            is_read_only: false,
            stack: Some("shop".to_owned()),
        },
    };
    let mut control = Client::connect_as(&socket(&second), &caller)
        .await
        .unwrap()
        .control();
    let mut spec = SecretSpec {
        data: "hidden".into(),
        ..Default::default()
    };
    spec.annotations_mut().name = "password".to_owned();
    control
        .create_secret(CreateSecretRequest { spec: Some(spec) })
        .await
        .unwrap();
    let request = RemoveNodeRequest {
        node_id: "n1\nforged".to_owned(),
        force: true,
    };
    control.remove_node(request).await.unwrap_err();

    let user = format!(
        "uid {} (script; stack=shop)",
        rustix::process::getuid().as_raw()
    );
    let created = ["CreateSecret", "password", &user, "Ok"];
    let refused = ["RemoveNode", "n1\\nforged", &user, "PermissionDenied"];
    for (dir, parts) in [(&first, created), (&second, created), (&second, refused)] {
        let log = eventually(parts[0], async || {
            let log = fs::read_to_string(dir.with_extension("log")).unwrap();
            let has = log
                .lines()
                .any(|line| parts.iter().all(|part| line.contains(part)));
            has.then_some(log)
        });
        assert!(!log.await.contains("hidden"));
    }
}
