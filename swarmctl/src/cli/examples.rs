//! The examples in the help of each command.

use clap::Command;

/// The examples, one shell command per line.
const EXAMPLES: &str = include_str!("examples.txt");

/// Adds examples to the help of `command` and its subcommands. `path` is its full name, such as `swarmctl node`.
pub(super) fn add(command: Command, path: &str) -> Command {
    add_from(command, path, &Vec::from_iter(EXAMPLES.lines()))
}

/// This runs at each start, so a subcommand searches only the examples of its parent.
fn add_from(command: Command, path: &str, candidates: &[&str]) -> Command {
    let with_arguments = format!("{path} ");
    let lines = Vec::from_iter(
        candidates
            .iter()
            .copied()
            .filter(|line| line.contains(&with_arguments) || line.ends_with(path)),
    );
    if command.has_subcommands() {
        return command.mut_subcommands(|inner| {
            let path = format!("{path} {}", inner.get_name());
            add_from(inner, &path, &lines)
        });
    }
    if lines.is_empty() {
        return command;
    }
    let before = command.get_after_help().map(|text| format!("{text}\n\n"));
    let before = before.unwrap_or_default();
    command.after_help(format!("{before}Examples:\n  {}", lines.join("\n  ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, command};

    #[test]
    fn every_command_has_an_example() {
        let root = command();
        let mut commands = vec![&root];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().filter(|it| !it.is_hide_set()));
            let help = command.get_after_help().map(ToString::to_string);
            let has_example = help.is_some_and(|help| help.contains("Examples:"));
            assert!(has_example || command.has_subcommands(), "{command}");
        }
    }

    #[test]
    fn every_example_is_a_valid_command_line() {
        for line in EXAMPLES.lines() {
            // The help indents an example, and breaks lines at 100 columns.
            assert!(line.len() <= 98, "{line}");
            let call = &line[line.find("swarmctl").unwrap()..];
            let call = call.split(['<', '>', '|', ')']).next().unwrap();
            let words = shlex::split(call).unwrap();
            if let Err(error) = Cli::read(words.into_iter().map(Into::into)) {
                panic!("{line}: {error}");
            }
        }
    }
}
