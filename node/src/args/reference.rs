//! Keeps `docs/settings.md` equal to the definition of the command line.

use std::{env, fs};

use clap::{Arg, CommandFactory as _};

use super::Cli;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/settings.md");
/// The start of the generated part of the page.
const TABLE: &str = "| option and variable | meaning |\n|---|---|\n";

fn row(arg: &Arg) -> String {
    let mut names = format!("`{arg}`");
    if let Some(variable) = arg.get_env() {
        names += &format!("<br>`{}`", variable.display());
    }
    let mut meaning = arg.get_help().unwrap().to_string();
    if arg.get_action().takes_values()
        && !arg.get_default_values().is_empty()
        && !arg.is_hide_default_value_set()
    {
        let values = arg.get_default_values().iter();
        let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
        meaning += &format!(" [default: `{}`]", values.join(" "));
    }
    for value in arg.get_possible_values() {
        if let Some(help) = value.get_help() {
            meaning += &format!("<br>`{}`: {help}", value.get_name());
        }
    }
    let cells = [names, meaning].map(|cell| cell.replace('|', "\\|"));
    format!("| {} |\n", cells.join(" | "))
}

#[test]
fn the_documentation_lists_every_setting() {
    let mut command = Cli::command()
        .disable_help_flag(true)
        .disable_version_flag(true);
    command.build();
    let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let rows: String = shown.map(row).collect();
    let page = fs::read_to_string(PAGE).unwrap();
    let (introduction, present) = page.split_once(TABLE).unwrap();
    if env::var_os("SKEP_UPDATE_DOCS").is_some() {
        fs::write(PAGE, format!("{introduction}{TABLE}{rows}")).unwrap();
    } else {
        assert_eq!(present, rows, "SKEP_UPDATE_DOCS=1 updates the page");
    }
}
