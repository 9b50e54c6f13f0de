//! Lists the commands under headings in `swarmctl --help`. clap has only one heading for all subcommands.

use clap::Command;

/// The headings and their commands, in the order of the help.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Common commands",
        &["deploy", "stack", "service", "exec", "run", "doctor", "web"],
    ),
    (
        "Application resources",
        &[
            "env", "volume", "secret", "config", "image", "network", "https",
        ],
    ),
    (
        "Monitoring and debugging",
        &[
            "top",
            "stats",
            "events",
            "notify",
            "task",
            "cp",
            "port-forward",
        ],
    ),
    (
        "Cluster administration",
        &["cluster", "node", "restore", "user", "audit", "takeover"],
    ),
    (
        "Client tools",
        &["login", "context", "docker", "completion"],
    ),
];

/// Groups the commands in the help of `root`. Completions and man pages do not use the help template.
pub(super) fn add(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let lengths = root
        .get_subcommands()
        .map(|command| command.get_name().len());
    let width = lengths.max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}");
            for alias in command.get_visible_aliases() {
                template += &format!(" [alias: {alias}]");
            }
            template.push('\n');
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    #[test]
    fn each_visible_command_is_in_exactly_one_group() {
        let root = cli::command();
        let visible = root
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped =
            Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_help_has_groups_and_options() {
        let help = cli::command().render_help().to_string();
        for text in [
            "Common commands:\n  deploy ",
            "[alias: swarm]",
            "--host",
            "Exit codes:",
        ] {
            assert!(help.contains(text), "{text} in {help}");
        }
    }
}
