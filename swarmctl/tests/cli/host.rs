//! `--host ssh://…`. A script takes the place of ssh: it runs the command for the other machine on this one.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use crate::fake::{Fake, World, node};

#[tokio::test(flavor = "multi_thread")]
async fn ssh_leads_to_the_socket_of_another_machine() {
    let fake = Fake::new(World {
        nodes: vec![node("n1", "far-away")],
        ..Default::default()
    });
    let program = env!("CARGO_BIN_EXE_swarmctl");
    let dir = tempfile::tempdir().unwrap();
    let ssh = dir.path().join("ssh");
    // The last argument is the command for the remote shell.
    let own_errors = "[ /proc/$$/fd/2 -ef /proc/$PPID/fd/2 ] || echo a pipe of its own >&2";
    let script = format!(
        "#!/bin/sh\n{own_errors}\nfor last; do :; done\nexec sh -c \"{program} ${{last#swarmctl}}\"\n"
    );
    fs::write(&ssh, script).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    let url = format!("ssh://me@host{}", fake.socket.display());
    let run = |url: String| {
        let mut command = Command::new(program);
        command.args(["--host", &url, "node", "ls", "--format", "{{.Hostname}}"]);
        command.env("SWARM_SSH", &ssh).env_remove("SWARM_SOCKET");
        tokio::task::spawn_blocking(move || command.output().unwrap())
    };
    let output = run(url).await.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "far-away\n",
        "{error}"
    );
    assert_eq!(error, "a pipe of its own\n");
    let output = run("ssh://host/nothing.sock".to_owned()).await.unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
}
