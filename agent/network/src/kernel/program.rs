//! Runs the programs that list and change rules.

use std::{
    fs::File,
    io::{self, Seek as _, Write as _},
    process::Command,
};

use rustix::fs::{MemfdFlags, memfd_create};

/// The longest text of an error in bytes.
const MAX_ERROR: usize = 500;

/// Returns the output of a program. The error is [`io::ErrorKind::NotFound`] if there is no such program.
pub(crate) fn run(command: &mut Command, input: &str) -> io::Result<String> {
    // From a pipe, the program would apply half of the commands if this process were killed while it writes.
    let mut file = File::from(memfd_create("rules", MemfdFlags::CLOEXEC)?);
    file.write_all(input.as_bytes())?;
    file.rewind()?;
    let name = command.get_program().display().to_string();
    let output = command.stdin(file).output();
    let output = output
        .map_err(|error| io::Error::new(error.kind(), format!("{name} cannot be run: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let mut why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    why.truncate(why.floor_char_boundary(MAX_ERROR));
    Err(io::Error::other(format!("{name} failed: {why}")))
}
