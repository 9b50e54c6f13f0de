//! The examples that need no other language: the scripts in `examples/`, and the settings for systemd.

use skep_skip::skip;

use super::*;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");

/// Runs a script on the cluster of `manager`. Returns its output, or `None` if there is no `swarmctl` for it.
async fn run(manager: &Manager, script: &str, args: &[&str]) -> Option<String> {
    let programs = Path::new(env!("CARGO_BIN_EXE_swarmd")).parent().unwrap();
    if !programs.join("swarmctl").exists() {
        skip("swarmctl is not built; `cargo test --workspace` builds it");
        return None;
    }
    let path = std::env::var("PATH").unwrap();
    let mut command = Command::new(format!("{EXAMPLES}/{script}"));
    command
        .args(args)
        .env("PATH", format!("{}:{path}", programs.display()))
        .env("SWARM_SOCKET", socket(&manager.dir))
        .kill_on_drop(true);
    let done = output(command).await;
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success(), "{done:?}");
    Some(text)
}

#[tokio::test(flavor = "multi_thread")]
async fn processes() {
    let dir = Dir::new();
    let manager = Manager::start(&dir.path().join("manager")).await;
    let output = run(&manager, "processes.sh", &[]).await;
    if let Some(output) = output {
        assert!(output.contains("clock 3: "), "{output}");
    }
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containers() {
    let Ok(engine) = std::env::var("SKEP_TEST_DOCKER") else {
        return skip("SKEP_TEST_DOCKER names no engine's socket");
    };
    let engine = format!("unix://{engine}");
    let dir = tempfile::tempdir().unwrap();
    // An image of one program, so that the engine needs no registry.
    let image = "registry.invalid/skep-example:busybox";
    let import = r#"
        mkdir "$1/bin"
        cp "$(command -v busybox)" "$1/bin/busybox"
        for name in sh wc sleep; do ln -s busybox "$1/bin/$name"; done
        tar -C "$1" -c . | docker --host "$2" import - "$3"
    "#;
    let root = dir.path().join("root");
    fs::create_dir(&root).unwrap();
    let mut command = Command::new("sh");
    command.args(["-ec", import, "sh"]).arg(&root);
    command.args([engine.as_str(), image]);
    let done = output(command).await;
    assert!(done.status.success(), "{done:?}");

    let state = dir.path().join("manager");
    let mut command = node(&state);
    command.args([
        "--executor",
        "docker",
        "--docker-host",
        &engine,
        "--on-stop",
        "stop",
    ]);
    let manager = Manager::spawn(&state, command).await;
    let output = run(&manager, "containers.sh", &[image]).await;
    if let Some(output) = output {
        assert!(
            output.contains("the password has 28 characters"),
            "{output}"
        );
    }
    manager.stop().await;
}

/// Returns the settings in a file for systemd.
fn settings(file: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(format!("{EXAMPLES}/systemd/{file}")).unwrap();
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.map(|line| line.split_once('=').unwrap());
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_for_systemd() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str, file: &str, changed: [(&str, &str); 2]| {
        let state = dir.path().join(name);
        let mut command = swarmd();
        command.env("SWARM_STATE_DIR", &state);
        command.env("SWARM_LISTEN_CONTROL_API", socket(&state));
        let mut settings = settings(file);
        for (name, value) in changed {
            let setting = settings.iter_mut().find(|(known, _)| known == name);
            value.clone_into(&mut setting.unwrap().1);
        }
        command.envs(settings);
        (state, command)
    };
    let local = ("SWARM_LISTEN_REMOTE_API", "127.0.0.1:0");
    let process = ("SWARM_EXECUTOR", "process");
    let (state, command) = start("first", "first.env", [local, process]);
    let first = Manager::spawn(&state, command).await;

    let addr = first.addr().await;
    let token = first.token(NodeRole::Manager).await;
    let joining = [("SWARM_JOIN_ADDR", &*addr), ("SWARM_JOIN_TOKEN", &*token)];
    let (state, mut command) = start("second", "join.env", joining);
    command.env(local.0, local.1);
    let second = Manager::spawn(&state, command).await;
    assert_eq!(second.nodes().await.len(), 2);
    second.stop().await;
}
