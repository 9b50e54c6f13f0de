//! A helper program for tests. It acts as the launcher of the process executor or as the monitor of the OCI executor.

use std::process::ExitCode;

use skep_agent::executor::{oci, process};

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("monitor") => oci::monitor(),
        _ => process::launch(),
    }
}
