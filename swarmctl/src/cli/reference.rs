//! Keeps `docs/commands.md` equal to the definition of the command line.

use std::{env, fs};

use clap::Command;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");

const INTRODUCTION: &str = "# Commands

This page is generated from the help of `swarmctl`. The options of `swarmctl` itself work with each command.
[Settings](settings.md) has the options of `swarmd`.
";

/// Adds the help of a command and of those below it.
fn describe(command: Command, path: &str, page: &mut String) {
    let mut shown = command
        .clone()
        .bin_name(path)
        .term_width(0)
        .disable_help_flag(true)
        .disable_help_subcommand(true);
    // The values of variables are those of this machine.
    shown = shown.mut_args(|arg| match arg.get_env() {
        Some(_) => arg.hide_env_values(true),
        None => arg,
    });
    let help = shown.render_help().to_string();
    let lines = Vec::from_iter(help.trim_end().lines().map(str::trim_end));
    let level = "#".repeat(path.split(' ').count().max(2));
    *page += &format!("\n{level} {path}\n\n```text\n{}\n```\n", lines.join("\n"));
    for inner in command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
    {
        describe(inner.clone(), &format!("{path} {}", inner.get_name()), page);
    }
}

#[test]
fn the_manual_has_every_command() {
    let mut page = INTRODUCTION.to_owned();
    describe(super::command(), "swarmctl", &mut page);
    if env::var_os("SKEP_UPDATE_DOCS").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    assert!(
        fs::read_to_string(PAGE).unwrap() == page,
        "SKEP_UPDATE_DOCS=1 updates docs/commands.md"
    );
}
