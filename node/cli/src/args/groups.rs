//! Lists the commands in groups for `dunlin --help`. clap knows only one heading for them.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use super::Cli;

/// Each heading with its commands, in the order of the help.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Deploy", &["deploy", "plan", "move-in", "up", "down", "compose", "rollout", "rollback", "export", "rm"]),
    ("Operate", &["start", "stop", "restart", "scale", "run", "exec", "cp"]),
    (
        "Observe",
        &["ps", "logs", "top", "ui", "problems", "events", "stacks", "services", "inspect", "explain", "notify"],
    ),
    (
        "Data, images and network",
        &["volume", "backup", "secret", "image", "registry", "address", "route", "cert", "network", "dns"],
    ),
    ("Set up hosts", &["install", "uninstall", "upgrade", "init", "agent", "token", "ca", "context", "completions"]),
    ("Manage the cluster", &["nodes", "node", "status", "doctor", "conflicts"]),
    ("Work as a team", &["access", "user", "login", "logout", "whoami", "audit"]),
    ("Try things out", &["demo", "whatif", "sim", "hello"]),
];

/// The definition of the command line, with the commands in groups.
pub(crate) fn grouped_command() -> Command {
    let command = Cli::command();
    let heading = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _infallible = writeln!(template, "\n{heading}{title}:{heading:#}");
        for child in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let name = child.get_name();
            let about = child.get_about().map(ToString::to_string).unwrap_or_default();
            let _infallible = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _infallible = write!(template, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_public_command_in_one_group() {
        let help = grouped_command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let count = help.lines().filter(|line| line.starts_with(&format!("  {name}  "))).count();
            assert_eq!(count, usize::from(!command.is_hide_set()), "{name} needs one place in GROUPS");
        }
    }
}
