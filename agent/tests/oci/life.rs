//! The life of a container: start, end, stop.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
};

use futures_util::FutureExt as _;
use skep_agent::executor::Failure;
use tokio::time::Instant;

use crate::support::{bench, benches, until};

#[tokio::test]
async fn a_container_has_a_log_and_an_exit_code() {
    for bench in benches().await {
        let task = bench.task(|_, _| ());
        assert_eq!(
            bench.output(&task).await,
            "hello\n",
            "the command of the image"
        );
        let task = bench.shell("echo out; echo err >&2; exit 3");
        let mut controller = bench.controller(&task);
        controller.prepare().await.unwrap();
        assert_eq!(controller.container(), None, "nothing runs yet");
        controller.start().await.unwrap();
        let exit = controller.wait().await.unwrap();
        assert_eq!(exit.code, Some(3));
        assert_eq!(
            controller.wait().await.unwrap(),
            exit,
            "a second wait returns the same exit"
        );
        let status = controller.container().unwrap();
        assert_eq!(
            (status.container_id.as_str(), status.exit_code),
            (task.task.id.as_str(), 3)
        );
        let text = bench.logs(&task).await;
        assert!(text.contains("out\n") && text.contains("err\n"), "{text}");
        for _ in 0..2 {
            controller.remove().await.unwrap();
        }
        bench.assert_clean(&task);
    }
}

#[tokio::test]
async fn a_container_is_killed_after_its_grace_period() {
    for bench in benches().await {
        let task = bench.task(|_, spec| {
            let line = "trap 'exit 5' USR1; echo ready; while :; do sleep 0.1; done";
            spec.command = ["sh", "-c", line].map(str::to_owned).into();
            spec.stop_signal = "USR1".to_owned();
        });
        let mut controller = bench.started(&task).await;
        assert!(
            controller.wait().now_or_never().is_none(),
            "the task still runs"
        );
        // Without a trap, the first process of a container ignores the signal.
        until("the trap is set", async || {
            bench.logs(&task).await == "ready\n"
        })
        .await;
        controller.shutdown().await.unwrap();
        assert_eq!(controller.container().unwrap().exit_code, 5);
        controller.remove().await.unwrap();

        let task = bench.task(|_, spec| {
            let line = "echo ready; exec sleep 1000";
            spec.command = ["sh", "-c", line].map(str::to_owned).into();
            spec.stop_grace_period = Some(skep_proto::Duration {
                seconds: 1,
                nanos: 0,
            });
        });
        let mut controller = bench.started(&task).await;
        // Until the command runs, the first process is a part of the runtime, which can end at the signal.
        until("the command runs", async || {
            bench.logs(&task).await == "ready\n"
        })
        .await;
        let before = Instant::now();
        controller.shutdown().await.unwrap();
        assert!(before.elapsed().as_millis() >= 1000, "killed too early");
        assert_eq!(controller.container().unwrap().exit_code, 137);
        controller.remove().await.unwrap();
        bench.assert_clean(&task);
    }
}

#[tokio::test]
async fn an_init_process_passes_signals_on() {
    let Some(bench) = bench().await else { return };
    for (signal, code) in [("", 143), ("SIGRTMIN+3", 165)] {
        let task = bench.task(|_, spec| {
            spec.command = ["sleep", "1000"].map(str::to_owned).into();
            spec.init = Some(true);
            spec.stop_signal = signal.to_owned();
        });
        let mut controller = bench.started(&task).await;
        controller.shutdown().await.unwrap();
        assert_eq!(controller.container().unwrap().exit_code, code);
        controller.remove().await.unwrap();
    }
}

#[tokio::test]
async fn a_task_that_never_started_can_be_stopped_and_removed() {
    let Some(bench) = bench().await else { return };
    let task = bench.shell("sleep 1000");
    let mut controller = bench.controller(&task);
    controller.prepare().await.unwrap();
    controller.shutdown().await.unwrap();
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
    let mut unknown = bench.controller(&bench.shell("true"));
    unknown.shutdown().await.unwrap();
    unknown.remove().await.unwrap();
}

#[tokio::test]
async fn a_failure_has_a_reason() {
    for bench in benches().await {
        let reason = |failed| match failed {
            Err(Failure::Fatal(why)) => why,
            other => panic!("{other:?}"),
        };
        let task = bench.task(|_, spec| spec.command = vec!["/no/such".to_owned()]);
        let mut controller = bench.controller(&task);
        controller.prepare().await.unwrap();
        let why = reason(controller.start().await);
        assert!(why.contains("/no/such"), "{why}");
        controller.remove().await.unwrap();
        bench.assert_clean(&task);

        let task = bench.task(|_, spec| spec.image = "registry.invalid/absent:1".to_owned());
        let mut controller = bench.controller(&task);
        // The registry may answer later, so this is no reason to fail yet.
        let why = controller.prepare().await.unwrap_err().to_string();
        assert!(why.contains("registry.invalid"), "{why}");
        controller.remove().await.unwrap();

        let task = bench.task(|_, spec| spec.user = "nobody-here".to_owned());
        let mut controller = bench.controller(&task);
        let why = reason(controller.prepare().await);
        assert!(why.contains("nobody-here"), "{why}");
        bench.assert_clean(&task);
        controller.remove().await.unwrap();
    }
}

#[tokio::test]
async fn only_a_busy_registry_is_asked_again() {
    let Some(bench) = bench().await else { return };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let registry = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut answers = ["503 Service Unavailable", "404 Not Found", "403 Forbidden"].into_iter();
        for stream in listener.incoming() {
            let (mut stream, mut request) = (stream.unwrap(), [0; 4096]);
            let _ = stream.read(&mut request);
            let answer = match request {
                _ if request.starts_with(b"GET /v2/app/") => answers.next().unwrap(),
                [b'G' | b'H', ..] => "200 OK",
                // The client tries TLS first.
                _ => continue,
            };
            let head = "Content-Length: 0\r\nConnection: close";
            let _ = write!(stream, "HTTP/1.1 {answer}\r\n{head}\r\n\r\n");
        }
    });
    let task = bench.task(|_, spec| spec.image = format!("{registry}/app:1"));
    let mut controller = bench.controller(&task);
    let mut next = async || controller.prepare().await.unwrap_err();
    let failure = next().await;
    assert!(
        matches!(&failure, Failure::Temporary(why) if why.contains("503")),
        "{failure}"
    );
    for expected in ["no such image", "403"] {
        let failure = next().await;
        assert!(
            matches!(&failure, Failure::Fatal(why) if why.contains(expected)),
            "{failure}"
        );
    }
    controller.remove().await.unwrap();
}
