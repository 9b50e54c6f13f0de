//! Signals that stop and end processes.

use rustix::process::Signal;
use rustix_libc_wrappers::process::SignalExt as _;
use skep_model::signal::{name, number};

use crate::executor::Exit;

/// Parses a signal. `None` if it is unknown, or if the C library reserves it.
pub(crate) fn parse(text: &str) -> Option<Signal> {
    number(text).and_then(Signal::from_raw)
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
