//! Loads rules with the program `nft`. Crates that could replace it need C libraries, or have another licence.

use std::{
    fs::File,
    io::{self, ErrorKind, Seek as _, Write as _},
    process::{Command, Stdio},
};

use rustix::fs::{MemfdFlags, memfd_create};

/// The longest text of an error in bytes.
const MAX_ERROR: usize = 500;

/// Runs commands. Either all or none of them take effect.
pub(crate) fn apply(commands: &str) -> io::Result<()> {
    run(&[], commands)
}

/// Checks that this process may run the commands, and that the kernel knows them.
pub(crate) fn check(commands: &str) -> io::Result<()> {
    run(&["--check"], commands)
}

/// Returns the commands that delete a table, which need not exist. `table` is its family and name.
pub(crate) fn deletion(table: &str) -> String {
    format!("add table {table}\ndelete table {table}\n")
}

/// Returns the commands that create or replace a table.
pub(crate) fn table(table: &str, content: &str) -> String {
    format!("{}table {table} {{\n{content}\n}}\n", deletion(table))
}

fn run(args: &[&str], commands: &str) -> io::Result<()> {
    // From a pipe, nft would apply half of the commands if this process were killed while it writes.
    let mut input = File::from(memfd_create("rules", MemfdFlags::CLOEXEC)?);
    input.write_all(commands.as_bytes())?;
    input.rewind()?;
    let mut command = Command::new("nft");
    command
        .args(args)
        .args(["--file", "-"])
        .stdin(input)
        .stdout(Stdio::null());
    Err(io::Error::other(match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            let mut why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            why.truncate(why.floor_char_boundary(MAX_ERROR));
            format!("nft failed: {why}")
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            "the program nft does not exist; install the package nftables".to_owned()
        }
        Err(error) => format!("nft cannot be run: {error}"),
    }))
}
