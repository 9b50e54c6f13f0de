//! Reads `service create IMAGE [ARGUMENT...]`, which is the form of the `docker` command line.
//!
//! All words after the image belong to the container, even if they look like flags of `service create`. clap
//! supports this only for commands that give `--` no other meaning, but here a command of the host follows
//! `--`. So this module rewrites the words to `--image=IMAGE -- ARGUMENT...` before clap reads them.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Returns the command line with the image argument of `service create` rewritten as `--image=IMAGE`.
pub(super) fn as_flag(
    command: fn() -> Command,
    args: impl IntoIterator<Item = OsString>,
) -> Vec<OsString> {
    let mut words: Vec<_> = args.into_iter().collect();
    // Building all commands takes longer than parsing one.
    if words.iter().any(|word| word == "create")
        && let Some(at) = position(command(), &words)
    {
        let mut flag = OsString::from("--image=");
        flag.push(&words[at]);
        words[at] = flag;
        if words.get(at + 1).is_some_and(|next| next != "--") {
            words.insert(at + 1, "--".into());
        }
    }
    words
}

/// Returns the position of the image among the words.
fn position(mut command: Command, words: &[OsString]) -> Option<usize> {
    // This also adds the global flags to every command.
    command.build();
    let mut command = &command;
    let mut at = 1;
    for name in ["service", "create"] {
        let word = argument(command, words, at)?;
        // The word may be an alias.
        command = command.find_subcommand(&words[word])?;
        if command.get_name() != name {
            return None;
        }
        at = word + 1;
    }
    argument(command, words, at)
}

/// Returns the position of the first word that is neither a flag nor the value of a flag. Starts at `at` and
/// ends at `--`.
fn argument(command: &Command, words: &[OsString], mut at: usize) -> Option<usize> {
    while let Some(word) = words.get(at) {
        let word = word.to_string_lossy();
        if word == "--" {
            return None;
        }
        if word == "-" || !word.starts_with('-') {
            return Some(at);
        }
        at += 1 + usize::from(wants_next(command, &word));
    }
    None
}

/// Whether the next word is the value of the flag `word`. If `word` has several short flags, the last one can
/// have a value.
fn wants_next(command: &Command, word: &str) -> bool {
    let takes_value = |is_meant: &dyn Fn(&Arg) -> bool| {
        let flag = command.get_arguments().find(|flag| is_meant(flag));
        flag.is_some_and(|flag| flag.get_action().takes_values() && !flag.is_require_equals_set())
    };
    if let Some(name) = word.strip_prefix("--") {
        return takes_value(&|flag| {
            let aliases = flag.get_all_aliases().unwrap_or_default();
            flag.get_long() == Some(name) || aliases.contains(&name)
        });
    }
    let mut letters = word.chars().skip(1);
    letters
        .find(|&letter| takes_value(&|flag| flag.get_short() == Some(letter)))
        .is_some_and(|_| letters.next().is_none())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn rewritten(line: &str) -> String {
        let words = as_flag(Cli::command, line.split(' ').map(OsString::from));
        let words = words.into_iter().map(|word| word.into_string().unwrap());
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn all_after_the_image_is_for_the_container() {
        for (line, expected) in [
            (
                "swarmctl service create --name web nginx:1.27",
                "swarmctl service create --name web --image=nginx:1.27",
            ),
            (
                "swarmctl -s x service create --name=web -dt -e A=1 alpine sh -c --name",
                "swarmctl -s x service create --name=web -dt -e A=1 --image=alpine -- sh -c --name",
            ),
            (
                "swarmctl svc create --cpu-limit 2 nginx -p",
                "swarmctl svc create --cpu-limit 2 --image=nginx -- -p",
            ),
            (
                "swarmctl service create --name web --tty redis -- --port 7",
                "swarmctl service create --name web --tty --image=redis -- --port 7",
            ),
        ] {
            assert_eq!(rewritten(line), expected);
        }
    }

    #[test]
    fn other_lines_stay_as_they_are() {
        for line in [
            "swarmctl",
            "swarmctl service create --name web -- sleep 1",
            "swarmctl service create --name web --image nginx -- -g x",
            "swarmctl service create --name",
            "swarmctl service update --image nginx web",
            "swarmctl node ls",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }
}
