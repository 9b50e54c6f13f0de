//! Contexts, and which flag or variable chooses the manager.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Output},
};

use crate::fake::{Fake, World, node};

/// A user with a configuration directory.
struct User(tempfile::TempDir);

impl User {
    /// Runs `swarmctl` with the words of `line`, and with these variables only.
    async fn run(&self, line: &str, variables: &[(&str, &str)]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_swarmctl"));
        command.args(line.split(' ')).env_clear();
        command.env("XDG_CONFIG_HOME", self.0.path());
        command.envs(variables.iter().copied());
        let run = tokio::task::spawn_blocking(move || command.output().unwrap());
        run.await.unwrap()
    }

    /// Returns the output of a command that succeeds.
    async fn ok(&self, line: &str, variables: &[(&str, &str)]) -> String {
        let output = self.run(line, variables).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {error}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn url(path: &Path) -> String {
    format!("unix://{}", path.display())
}

fn cluster(name: &str) -> Fake {
    Fake::new(World {
        nodes: vec![node("n1", name)],
        ..Default::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_are_before_variables_and_those_before_the_current_context() {
    let user = User(tempfile::tempdir().unwrap());
    let clusters = ["one", "two", "three"].map(|name| (name, cluster(name)));
    let urls = clusters.each_ref().map(|(_, fake)| url(&fake.socket));
    for ((name, _), url) in clusters.iter().zip(&urls) {
        let line = format!("context create {name} --host {url}");
        assert_eq!(user.ok(&line, &[]).await, format!("{name}\n"));
    }
    assert_eq!(user.ok("context show", &[]).await, "default\n");
    user.ok("context use one", &[]).await;
    let hostnames = "node ls --format {{.Hostname}}";
    let (host, socket) = (&*urls[2], clusters[2].1.socket.to_str().unwrap());
    for (flags, variables, expected) in [
        ("", &[][..], "one"),
        ("--context two ", &[], "two"),
        ("", &[("SWARM_CONTEXT", "two")], "two"),
        ("", &[("SWARM_CONTEXT", "")], "one"),
        ("", &[("SWARM_HOST", ""), ("SWARM_SOCKET", "")], "one"),
        (
            "",
            &[("SWARM_CONTEXT", "two"), ("SWARM_HOST", host)],
            "three",
        ),
        (
            "",
            &[("SWARM_CONTEXT", "two"), ("SWARM_SOCKET", socket)],
            "three",
        ),
        ("--context two ", &[("SWARM_HOST", host)], "two"),
        (
            &format!("--host {} ", urls[1]),
            &[("SWARM_SOCKET", socket)],
            "two",
        ),
        (
            &format!("--socket {socket} "),
            &[("SWARM_HOST", &*urls[1])],
            "three",
        ),
    ] {
        let shown = user.ok(&format!("{flags}{hostnames}"), variables).await;
        assert_eq!(shown, format!("{expected}\n"), "{flags}{variables:?}");
    }
    let line = format!("--context one --host {host} node ls");
    assert_eq!(user.run(&line, &[]).await.status.code(), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn contexts_are_listed_and_removed() {
    let user = User(tempfile::tempdir().unwrap());
    user.ok(
        "context create prod --host ssh://me@host --description far",
        &[],
    )
    .await;
    let again = user
        .run("context create prod --host ssh://me@host", &[])
        .await;
    assert_eq!(again.status.code(), Some(2));
    user.ok("context use prod", &[]).await;
    let list = "\
NAME      DESCRIPTION   HOST
default                 unix:///var/run/swarmd.sock
prod *    far           ssh://me@host
";
    assert_eq!(user.ok("context ls", &[]).await, list);
    let json = user.ok("--format json context ls", &[]).await;
    assert!(
        json.ends_with("{\"description\":\"far\",\"host\":\"ssh://me@host\",\"name\":\"prod\"}\n")
    );
    assert_eq!(
        user.ok("context inspect --format {{.host}}", &[]).await,
        "ssh://me@host\n"
    );
    // Shell completion of context names works without a cluster.
    let variables = [
        ("COMPLETE", "bash"),
        ("_CLAP_IFS", "\n"),
        ("_CLAP_COMPLETE_INDEX", "3"),
    ];
    let offered = user.ok("-- swarmctl context use p", &variables).await;
    assert_eq!(offered, "prod");
    let refused = user.run("context rm prod missing", &[]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    user.ok("context rm --force prod", &[]).await;
    assert_eq!(user.ok("context show", &[]).await, "default\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_necessary_for_tcp_and_wrong_elsewhere() {
    let user = User(tempfile::tempdir().unwrap());
    let pem = user.0.path().join("all.pem");
    fs::write(&pem, "").unwrap();
    fs::set_permissions(&pem, fs::Permissions::from_mode(0o644)).unwrap();
    let pem = pem.display();
    let line = format!(
        "context create far --host tcp://host:1 --tlscacert {pem} --tlscert {pem} --tlskey {pem}"
    );
    let created = user.run(&line, &[]).await;
    let note = String::from_utf8_lossy(&created.stderr);
    assert!(note.contains(&format!("chmod 600 {pem}")), "{created:?}");
    for (line, told) in [
        (
            "context create a --host tcp://host:1 --tlscert /missing",
            "--tlscacert",
        ),
        (
            "--host tcp://host:1 --tlscacert /missing --tlscert /a --tlskey /b node ls",
            "/missing cannot be read",
        ),
        (
            "--context far --tlskey /other node ls",
            "/other cannot be read",
        ),
        (
            "context create a --host ssh://host --tlscert /c",
            "only for managers at tcp://",
        ),
        ("context use a", "context a not found"),
    ] {
        let refused = user.run(line, &[]).await;
        let error = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(2), "{line}: {error}");
        assert!(error.contains(told), "{line}: {error}");
    }
}
