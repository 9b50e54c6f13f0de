//! Measures Skep and the installed peers in turns, and prints the tables of `BENCHMARKS.md`.

use std::{
    env, io,
    process::{self, ExitCode, Stdio},
    thread,
};

use anyhow::{Context as _, ensure};
use clap::Parser as _;
use skep_tests::compare::{self, Options};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

/// The variable that tells this program that it runs in its own namespaces.
const ISOLATED: &str = "SKEP_COMPARE_ISOLATED";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    if env::var_os(ISOLATED).is_none() {
        return isolate().await;
    }
    thread::spawn(|| {
        // The input ends when the program outside is interrupted.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        #[expect(
            clippy::disallowed_methods,
            reason = "the main thread may be blocked, and the program outside cleans up"
        )]
        process::exit(1)
    });
    Box::pin(compare::run(&options)).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs this program in namespaces without a route out. The kernel ends the servers with it, and then their state is
/// deleted.
async fn isolate() -> anyhow::Result<ExitCode> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "run this as root: the servers get namespaces of their own"
    );
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let state = skep_tests::dir_on_disk()?;
    let mut child = Command::new("unshare")
        .args(["--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c"])
        .arg(r#"mount -t tmpfs -o X-mount.mkdir none /run/netns && ip link set lo up && "$0" "$@""#)
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(ISOLATED, "1")
        .env("TMPDIR", state.path())
        .stdin(Stdio::piped())
        .spawn()
        .context("starting unshare")?;
    let input = child.stdin.take();
    tokio::select! {
        _ = child.wait() => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    drop(input);
    Ok(ExitCode::from(u8::from(!child.wait().await?.success())))
}
