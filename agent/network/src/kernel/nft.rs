//! Loads rules with the program `nft`. Crates that could replace it need C libraries, or have another licence.

use std::{
    io::{self, ErrorKind},
    process::Command,
};

use libc::NETLINK_NETFILTER;

use super::{program, socket};

// The names are those of the kernel's headers.
const NFT_MSG_GETGEN: u16 = 10 << 8 | 16;
const NFTA_GEN_ID: u16 = 1;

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

/// Returns a number that changes with each change of any table.
pub(crate) fn generation() -> io::Result<u32> {
    let (socket, header) = (socket::open(NETLINK_NETFILTER)?, [0; 4]);
    let mut found = None;
    socket::request(&socket, NFT_MSG_GETGEN, 0, &header, |answer| {
        let attributes = answer.get(header.len()..).unwrap_or_default();
        found = socket::attribute(attributes, &[NFTA_GEN_ID]).and_then(|id| socket::number(id, 0));
    })?;
    found.ok_or_else(|| io::Error::other("the kernel does not tell the version of its rules"))
}

fn run(args: &[&str], commands: &str) -> io::Result<()> {
    match program::run(
        Command::new("nft").args(args).args(["--file", "-"]),
        commands,
    ) {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(
            "the nft binary does not exist; install the package nftables",
        )),
        other => other.map(drop),
    }
}
