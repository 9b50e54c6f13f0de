//! The process that `chaos` runs for each manager.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

#[test]
fn a_request_during_the_start_is_answered_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut manager = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["manager", "--listen", "127.0.0.1:0", "--socket"])
        .arg(dir.path().join("s.sock"))
        .arg("--state-dir")
        .arg(dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    writeln!(manager.stdin.as_mut().unwrap(), "state").unwrap();
    let output = BufReader::new(manager.stdout.take().unwrap());
    let lines: Vec<_> = output.lines().take(2).map(Result::unwrap).collect();
    // This closes the input first, which ends the manager.
    assert!(manager.wait().unwrap().success());
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert_eq!(lines[0], "started");
}
