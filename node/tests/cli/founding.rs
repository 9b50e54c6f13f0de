//! The join command that `swarmd` prints when it founds a cluster: on a terminal only.

use super::*;

/// Founds a cluster, with or without a terminal. Returns the standard output until the node is
/// ready.
async fn said_by_founder(on_terminal: bool) -> String {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    let plain = node(&state);
    let mut command = if on_terminal {
        let words = std::iter::once(plain.as_std().get_program()).chain(plain.as_std().get_args());
        let line: Vec<_> = words.map(|word| word.to_str().unwrap()).collect();
        let mut script = Command::new("script");
        script.args(["-q", "-c", &line.join(" "), "/dev/null"]);
        script.env("SWARM_LOG_LEVEL", "error");
        script.env("SWARM_EXECUTOR", "process");
        script.stdin(Stdio::null()).stdout(Stdio::piped());
        script.kill_on_drop(true);
        script
    } else {
        plain
    };
    let mut child = command.spawn().unwrap();
    let mut output = child.stdout.take().unwrap();
    let manager = Manager { dir: state, child };
    let token = manager.token(NodeRole::Worker).await;
    let mut said = Vec::new();
    let read = async {
        while !String::from_utf8_lossy(&said).contains("prints the commands again") {
            if output.read_buf(&mut said).await.unwrap() == 0 {
                break;
            }
        }
    };
    if on_terminal {
        timeout(TIMEOUT, read).await.unwrap();
        // The daemon is a child of `script`, and would outlive it.
        let pid = fs::read_to_string(manager.dir.join("swarmd.lock")).unwrap();
        let pid = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        let mut script = manager.child;
        timeout(TIMEOUT, script.wait()).await.unwrap().unwrap();
    } else {
        manager.stop().await;
        timeout(TIMEOUT, read).await.unwrap();
    }
    let said = String::from_utf8(said).unwrap();
    assert_eq!(said.contains(&token), on_terminal, "{said}");
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_prints_the_command_that_adds_a_worker_on_a_terminal_only() {
    assert_eq!(said_by_founder(false).await, "");
    if std::process::Command::new("script")
        .arg("--version")
        .output()
        .is_err()
    {
        return skep_skip::skip("there is no `script` to give swarmd a terminal");
    }
    let said = said_by_founder(true).await;
    assert!(said.contains("swarmd --join-addr 127.0.0.1:"), "{said}");
    assert!(
        said.contains("docker swarm join --token SWMTKN-1-"),
        "{said}"
    );
}
