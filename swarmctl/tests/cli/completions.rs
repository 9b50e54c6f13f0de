//! Completions, as shells ask for them.

use std::{env, fs, process::Command};

use crate::{
    fake::{Fake, World, node, service},
    terminal::Terminal,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_swarmctl");

fn cluster() -> Fake {
    Fake::new(World {
        services: vec![
            service("s1", "web", 1),
            service("s2", "worker", 1),
            service("s3", "api", 1),
        ],
        nodes: vec![node("n1", "host-1")],
        ..Default::default()
    })
}

/// Runs `line` to start a shell that has `swarmctl` in its path. Returns `None` if the shell is not installed.
fn shell(line: &str, fake: &Fake) -> Option<Terminal> {
    let name = line.split(' ').next().unwrap();
    if Command::new(name).args(["-c", "true"]).status().is_err() {
        skep_skip::skip(&format!("this machine has no {name}"));
        return None;
    }
    let programs = PROGRAM.rsplit_once('/').unwrap().0;
    let path = format!("{programs}:{}", env::var("PATH").unwrap());
    let socket = fake.socket.to_str().unwrap();
    let variables = [("TERM", "dumb"), ("PATH", &*path), ("SWARM_SOCKET", socket)];
    Some(Terminal::run(line, &variables))
}

#[tokio::test(flavor = "multi_thread")]
async fn bash_gets_the_names_of_the_cluster() {
    let fake = cluster();
    let complete = |line: &str| {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let mut command = Command::new(PROGRAM);
        command
            .env("COMPLETE", "bash")
            .env("_CLAP_IFS", "\n")
            .env("_CLAP_COMPLETE_INDEX", (words.len() - 1).to_string())
            .env("SWARM_SOCKET", &fake.socket)
            .arg("--")
            .args(words);
        tokio::task::spawn_blocking(move || {
            let output = command.output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            text.lines().map(str::to_owned).collect::<Vec<_>>()
        })
    };
    assert_eq!(
        complete("swarmctl service ps w").await.unwrap(),
        ["web", "worker"]
    );
    assert_eq!(
        complete("swarmctl service scale a").await.unwrap(),
        ["api="]
    );
    assert_eq!(complete("swarmctl node drain h").await.unwrap(), ["host-1"]);
    assert_eq!(complete("swarmctl node dr").await.unwrap(), ["drain"]);
}

/// Types `setup`, and then `swarmctl service ps wor` and the tab key, in the shell that `line` starts.
async fn completes_at_a_tab(line: &str, setup: &str) {
    let fake = cluster();
    let Some(mut terminal) = shell(line, &fake) else {
        return;
    };
    // The quotes distinguish the output from the echo of this line.
    terminal.types(&format!("{setup}; echo re''ady\n")).await;
    terminal.shows("ready").await;
    terminal.types("swarmctl service ps wor\t").await;
    terminal.shows("worker").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bash_completes_names() {
    let setup = "source <(swarmctl completion bash)";
    completes_at_a_tab("bash --noprofile --norc -i", setup).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn zsh_completes_names() {
    // The Debian package installs this file. zsh loads it when it is needed first.
    let directory = tempfile::tempdir().unwrap();
    let script = Command::new(PROGRAM).args(["completion", "zsh"]).output();
    fs::write(directory.path().join("_swarmctl"), script.unwrap().stdout).unwrap();
    let directory = directory.path().display();
    let setup = format!("fpath=({directory} $fpath); autoload -U compinit; compinit -u -D");
    completes_at_a_tab("zsh -fi", &setup).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fish_completes_names() {
    let fake = cluster();
    let line = "fish --no-config -c 'swarmctl completion fish | source; complete -C \"swarmctl service ps w\"'";
    if let Some(mut terminal) = shell(line, &fake) {
        terminal.shows("web\r\nworker\r\n").await;
    }
}
