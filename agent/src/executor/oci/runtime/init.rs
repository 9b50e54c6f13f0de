//! The init process of a container: it starts the command, passes signals on to it, and reaps orphans.

use std::{io, process::Command};

use nix::sys::{signal::SigSet, signalfd::SignalFd};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use rustix_libc_wrappers::process::SignalExt as _;

/// Starts the command, and calls `started` once it runs. Returns its exit code, or 128 + n after signal n.
pub(super) fn run(mut command: Command, started: impl FnOnce()) -> io::Result<i32> {
    let child = command.spawn()?;
    let main = Pid::from_child(&child);
    // Block signals only after the spawn, because the child would inherit the mask. The child may already have exited,
    // so the loop reaps before it waits.
    let signals = SigSet::all();
    signals.thread_block()?;
    // `SigSet::wait` would panic at a real-time signal.
    let pending = SignalFd::new(&signals)?;
    // The kernel discards a signal for PID 1 unless it is blocked or handled. So no stop signal may come earlier.
    started();
    loop {
        if let Some(code) = reap(main)? {
            return Ok(code);
        }
        let number = pending.read_signal()?.map(|it| it.ssi_signo.cast_signed());
        if let Some(signal) = number
            .and_then(Signal::from_raw)
            .filter(|it| *it != Signal::CHILD)
        {
            // An error means that the command has just ended.
            let _ = kill_process(main, signal);
        }
    }
}

/// Reaps all children that have ended. Returns the exit code if `main` is one of them.
fn reap(main: Pid) -> io::Result<Option<i32>> {
    let mut code = None;
    while let Some((pid, status)) = wait(WaitOptions::NOHANG).or_else(none_left)? {
        if pid == main {
            code = status
                .exit_status()
                .or(status.terminating_signal().map(|it| 128 + it));
        }
    }
    Ok(code)
}

fn none_left(error: rustix::io::Errno) -> io::Result<Option<(Pid, WaitStatus)>> {
    match error {
        rustix::io::Errno::CHILD => Ok(None),
        error => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "SIGTERM is blocked: true"]
    fn signals_are_blocked_before_the_start_is_reported() {
        // The panic leaves `run` before it reaps the children of other tests.
        let _ = run(Command::new("true"), || {
            let blocked = SigSet::thread_get_mask().unwrap();
            panic!(
                "SIGTERM is blocked: {}",
                blocked.contains(nix::sys::signal::SIGTERM)
            );
        });
    }
}
