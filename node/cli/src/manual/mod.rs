//! Generates the manual pages, the shell completions and the command reference from the definitions in
//! [`args`](crate::args).

mod markdown;

use std::io;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
pub(crate) use markdown::reference;

use crate::args::Cli;

/// A shell's completion script.
pub(crate) fn completions(shell: Shell) -> Vec<u8> {
    // clap_complete would offer hidden subcommands, so it gets a copy without them.
    let all = Cli::command();
    let shown = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let options = all.get_arguments().cloned();
    let mut public = Command::new("dunlin").version(env!("CARGO_PKG_VERSION")).args(options).subcommands(shown);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut public, "dunlin", &mut script);
    script
}

/// One manual page per command, with its file name, such as `dunlin-node-drain.1`.
pub(crate) fn pages() -> io::Result<Vec<(String, Vec<u8>)>> {
    public_commands().iter().map(page).collect()
}

fn page(command: &Command) -> io::Result<(String, Vec<u8>)> {
    // clap_mangen would reflow the examples into one paragraph.
    let man = Man::new(command.clone().after_help(None::<&str>));
    let man = man.source(concat!("dunlin ", env!("CARGO_PKG_VERSION"))).manual("dunlin manual");
    let mut text = Vec::new();
    man.render(&mut text)?;
    let mut roff = Roff::new();
    for Section { title, lines } in closing_sections(command) {
        roff.control("SH", [title.to_uppercase().as_str()]).control("nf", []);
        for line in lines {
            roff.text([roman(line)]);
        }
        roff.control("fi", []);
    }
    roff.to_writer(&mut text)?;
    Ok((man.get_filename(), text))
}

/// `dunlin` and all its public subcommands, each followed by its own subcommands.
fn public_commands() -> Vec<Command> {
    fn collect(command: &Command, all: &mut Vec<Command>) {
        all.push(command.clone());
        command.get_subcommands().filter(|child| !child.is_hide_set()).for_each(|child| collect(child, all));
    }
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut all = Vec::new();
    collect(&root, &mut all);
    all
}

/// A preformatted block at the end of a command's help, such as its examples.
struct Section {
    title: String,
    lines: Vec<String>,
}

/// Splits a command's `after_help` into blocks. Each has a line `Title:` and then lines that are indented by two.
fn closing_sections(command: &Command) -> Vec<Section> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let section = |block: &str| {
        let mut lines = block.lines();
        let title = lines.next()?.trim_end_matches(':').to_owned();
        Some(Section { title, lines: lines.map(|line| line.trim_prefix("  ").to_owned()).collect() })
    };
    text.split("\n\n").filter_map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_command_has_a_page_with_preformatted_examples() {
        let pages = pages().expect("pages");
        let (_, page) = pages.iter().find(|(name, _)| name == "dunlin-node-drain.1").expect("a page for `node drain`");
        let page = String::from_utf8_lossy(page);
        assert!(page.contains(".SH EXAMPLES\n.nf\ndunlin node drain n3\n"), "{page}");
    }

    #[test]
    fn internal_commands_have_no_page() {
        let names: Vec<String> = pages().expect("pages").into_iter().map(|(name, _)| name).collect();
        assert!(!names.iter().any(|name| name.contains("generate") || name.contains("help")), "{names:?}");
    }
}
