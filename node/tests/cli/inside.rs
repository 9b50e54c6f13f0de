//! Commands, copies and figures of a task that is a process of its host. `tests/bed` has those of containers.

use super::{audit::logging, tour::swarmctl, *};

#[tokio::test(flavor = "multi_thread")]
async fn a_process_can_be_entered_and_each_use_is_logged() {
    let dir = Dir::new();
    let state = dir.path().join("manager");
    let _manager = logging(&state, node(&state)).await;
    let run = async |line: &str| swarmctl(&state, line).await;
    run("service create --name app --env GREETING=hello -- sleep 600")
        .await
        .unwrap();

    assert_eq!(
        run("exec -n app -- printenv GREETING").await.unwrap(),
        "hello\n"
    );
    assert_eq!(run("exec -n -w /dev app.1 pwd").await.unwrap(), "/dev\n");
    assert!(
        run("exec -n -t app tty")
            .await
            .unwrap()
            .starts_with("/dev/pts/")
    );
    assert_eq!(run("exec -n app test a = hunter2").await.unwrap_err(), "");
    assert!(
        run("exec -n app missing")
            .await
            .unwrap_err()
            .contains("No such file")
    );
    assert!(
        run("exec -n other true")
            .await
            .unwrap_err()
            .contains("service or task other not found")
    );

    let [first, second, third] =
        ["a", "b", "c"].map(|it| dir.path().join(it).display().to_string());
    fs::write(&first, "honey").unwrap();
    run(&format!("cp {first} app:{second}")).await.unwrap();
    run(&format!("cp app:{second} {third}")).await.unwrap();
    assert_eq!(fs::read_to_string(third).unwrap(), "honey");

    let stats = run("stats --format json app").await.unwrap();
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    assert!(
        (100_000..100_000_000).contains(&stats["memory"].as_u64().unwrap()),
        "{stats}"
    );

    let log = fs::read_to_string(state.with_extension("log")).unwrap();
    for what in [
        "exec test",
        &format!("copy to {second}"),
        &format!("copy from {second}"),
    ] {
        let mut lines = log.lines();
        assert!(
            lines.any(|it| it.contains(what) && it.contains("uid ")),
            "{what}: {log}"
        );
    }
    assert!(!log.contains("hunter2"));
}
