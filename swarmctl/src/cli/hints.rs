//! Hints for users who type the commands or flags of other tools.

use clap::{
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Docker commands, each with a hint that names the Skep equivalent.
const HINTS: [(&str, &str); 12] = [
    (
        "ps",
        "use `swarmctl task ls`, or `swarmctl service ps SERVICE`",
    ),
    ("logs", "use `swarmctl service logs SERVICE`"),
    ("run", "use `swarmctl service create IMAGE`"),
    ("scale", "use `swarmctl service scale SERVICE=REPLICAS`"),
    (
        "inspect",
        "use `swarmctl service inspect SERVICE`, for example",
    ),
    (
        "info",
        "use `swarmctl cluster inspect` or `swarmctl doctor`",
    ),
    ("stats", "use `swarmctl node usage`"),
    ("join-token", "use `swarmctl cluster join-token worker`"),
    ("init", "the first start of `swarmd` creates a cluster"),
    (
        "join",
        "`swarmctl cluster join-token worker`, on a manager, prints the command",
    ),
    ("leave", "use `swarmd leave`, on the node itself"),
    ("compose", "use `swarmctl deploy` and `swarmctl stack`"),
];

/// Options that must come before the subcommand, because some subcommands have options with the same names.
const BEFORE_THE_COMMAND: [&str; 5] = ["-H", "--host", "--tlscacert", "--tlscert", "--tlskey"];

/// Adds a hint if the user typed a command of another tool. Also removes clap's advice to put an unknown flag after
/// `--`, because swarmctl would treat the flag as a command to run.
pub(super) fn add(mut error: clap::Error) -> clap::Error {
    match error.kind() {
        ErrorKind::UnknownArgument => {
            error.remove(ContextKind::Suggested);
            let text = |kind| match error.get(kind) {
                Some(ContextValue::String(text)) => Some(text.as_str()),
                _ => None,
            };
            let invalid = text(ContextKind::InvalidArg).unwrap_or_default();
            let similar = text(ContextKind::SuggestedArg).unwrap_or_default();
            if let Some(name) = similar.strip_suffix("-rm") {
                // `service update` has --env-add and --env-rm. clap suggests the shorter one.
                let added = ContextValue::String(format!("{name}-add"));
                error.insert(ContextKind::SuggestedArg, added);
            } else if BEFORE_THE_COMMAND.contains(&invalid) {
                let hint = format!("this option belongs before the command: swarmctl {invalid} …");
                let hint = ContextValue::StyledStrs(vec![hint.into()]);
                error.remove(ContextKind::SuggestedArg);
                error.insert(ContextKind::Suggested, hint);
            }
        }
        ErrorKind::InvalidSubcommand => {
            let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
                return error;
            };
            if let Some((_, hint)) = HINTS.iter().find(|(known, _)| known == word) {
                let hint = ContextValue::StyledStrs(vec![StyledStr::from(*hint)]);
                error.remove(ContextKind::SuggestedSubcommand);
                error.insert(ContextKind::Suggested, hint);
            }
        }
        _ => {}
    }
    error
}
