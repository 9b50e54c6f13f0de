//! `swarmctl top`.

use std::{env, fs};

use rustix::process::{Pid, Signal, kill_process};
use skep_proto::v1::TaskState;
use swarmctl::Exit;

use crate::{
    fake::{Fake, World, node, service},
    run::swarmctl,
    terminal::Terminal,
};

/// The escape sequences that enter the alternate screen, leave it, and show the cursor.
const OPEN: &str = "\x1b[?1049h";
const CLOSE: &str = "\x1b[?1049l";
const SHOW_CURSOR: &str = "\x1b[?25h";

#[tokio::test]
async fn everything_is_printed_once_for_other_programs() {
    let mut world = World {
        services: vec![service("s1", "web", 2)],
        nodes: vec![node("n1", "host-1")],
        ..Default::default()
    };
    world.task("t1", 1, TaskState::Running, TaskState::Running);
    world
        .task("t2", 2, TaskState::Pending, TaskState::Running)
        .status_mut()
        .err = "no suitable node".to_owned();
    let fake = Fake::new(world);
    let refused = swarmctl(&fake, "top").await.failed(Exit::Usage);
    assert!(refused.contains("--once"), "{refused}");
    let printed = swarmctl(&fake, "top --once").await.ok();
    for part in [
        "1 node, 1 service, 1 task running, 1 waiting\n",
        "\nweb       1/2",
        "\nhost-1   Ready",
        "\nweb.2   Pending",
        "no suitable node\n",
    ] {
        assert!(printed.contains(part), "{part:?} in {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_terminal_is_as_before_when_it_ends() {
    let fake = Fake::new(World {
        services: vec![service("s1", "web", 2)],
        nodes: vec![node("n1", "host-1")],
        ..Default::default()
    });
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let (before, pid, after) = (file("before"), file("pid"), file("after"));
    let program = env!("CARGO_BIN_EXE_swarmctl");
    let line = format!(
        "stty -g >{before}; sh -c 'echo $$ >{pid}; exec {program} top'; echo ended with $?; stty -g >{after}; echo done"
    );
    let variables = [
        ("TERM", "xterm"),
        ("SWARM_SOCKET", fake.socket.to_str().unwrap()),
    ];
    for (signal, code) in [
        (None, 0),
        (Some(Signal::TERM), 130),
        (Some(Signal::INT), 130),
        (Some(Signal::HUP), 130),
    ] {
        let mut terminal = Terminal::run(&line, &variables);
        terminal.shows(OPEN).await;
        terminal.shows("0/2").await;
        terminal.types("2").await;
        terminal.shows("host-1").await;
        match signal {
            None => terminal.types("q").await,
            Some(signal) => {
                let pid = fs::read_to_string(&pid).unwrap().trim().parse();
                kill_process(Pid::from_raw(pid.unwrap()).unwrap(), signal).unwrap();
            }
        }
        terminal.shows(CLOSE).await;
        let last = terminal.shows(&format!("ended with {code}")).await;
        assert!(last.contains(SHOW_CURSOR), "{last:?}");
        terminal.shows("done").await;
        let settings = [&before, &after].map(|path| fs::read_to_string(path).unwrap());
        assert_eq!(settings[0], settings[1]);
    }
    let mut dumb = Terminal::run(&format!("{program} top"), &[("TERM", "dumb"), variables[1]]);
    let refused = dumb.shows("--once").await;
    assert!(!refused.contains(OPEN), "{refused:?}");
}
