//! Measures Skep and the installed peers in turns, and prints the tables of `BENCHMARKS.md`.

use std::{env, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context as _, ensure};
use clap::Parser as _;
use skep_tests::compare::{self, Options};

/// The variable that tells this program that it runs in its own namespaces.
const ISOLATED: &str = "SKEP_COMPARE_ISOLATED";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if env::var_os(ISOLATED).is_some() {
        return Box::pin(compare::run(&options)).await;
    }
    ensure!(
        rustix::process::geteuid().is_root(),
        "run this as root: the servers get namespaces of their own"
    );
    // The servers get no route out, and the kernel ends them with this program.
    let error = Command::new("unshare")
        .args(["--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c"])
        .arg(r#"ip link set lo up && "$0" "$@""#)
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(ISOLATED, "1")
        .exec();
    Err(error).context("starting unshare")
}
