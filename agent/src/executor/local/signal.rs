//! Signals that stop and end processes.

use procfs_core::{FromRead as _, process::Status};
use rustix::process::Signal;
use rustix_libc_wrappers::process::SignalExt as _;
use skep_model::signal::{name, number};
use tokio::signal::unix::{SignalKind, signal};

use crate::executor::Exit;

/// Parses a signal. `None` if it is unknown, or if the C library reserves it.
pub(crate) fn parse(text: &str) -> Option<Signal> {
    number(text).and_then(Signal::from_raw)
}

/// Replaces ignored signals by handlers that do nothing. Must be called inside a tokio runtime.
///
/// `nohup` and the `&` of a script start the daemon with ignored signals. Tasks would inherit that, and a shell cannot
/// trap such a signal. A handler is not inherited.
pub(crate) fn catch_ignored() {
    let ignored = Status::from_file("/proc/self/status").map_or(0, |status| status.sigign);
    let all = [
        Signal::HUP,
        Signal::INT,
        Signal::QUIT,
        Signal::USR1,
        Signal::USR2,
        Signal::TERM,
    ];
    for number in all.map(Signal::as_raw) {
        if ignored & (1 << (number - 1)) != 0 {
            // The handler stays when its listener is dropped.
            let _ = signal(SignalKind::from_raw(number));
        }
    }
}

/// Describes the end of a process by its exit code, or by the signal that has killed it.
pub(crate) fn exit_of(code: Option<i32>, signal: Option<i32>) -> Exit {
    match (code, signal) {
        (Some(code), _) => Exit {
            code: Some(code),
            reason: format!("exited with code {code}"),
        },
        (None, Some(number)) => Exit {
            code: Some(128 + number),
            reason: format!("killed by signal {number} ({})", name(number)),
        },
        (None, None) => Exit {
            code: None,
            reason: "the exit code is unknown".to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_the_numbers_of_this_host() {
        let found = ["KILL", "USR1", "TERM", "CHLD", "WINCH", "SYS"].map(parse);
        let known = [
            Signal::KILL,
            Signal::USR1,
            Signal::TERM,
            Signal::CHILD,
            Signal::WINCH,
            Signal::SYS,
        ];
        assert_eq!(found, known.map(Some));
    }
}
