//! Renders the command reference, `docs/src/reference/cli.md`.

use clap::builder::StyledStr;
use clap::{Arg, Command};
use dunlin_core::text::WrapOptions;

use super::{Section, closing_sections, public_commands};

/// The width of the documentation's source files.
const WIDTH: usize = 120;

const HEADER: &str = "\
<!-- Generated from node/cli/src/args.rs by: cargo run -- generate reference > docs/src/reference/cli.md -->

# Commands

This page has the same text as `dunlin COMMAND --help` and `man dunlin-COMMAND`.
[Command-line conventions](cli-conventions.md) covers names, environment variables and output.";

/// The whole page.
pub(crate) fn reference() -> String {
    let mut blocks = vec![HEADER.to_owned()];
    blocks.extend(public_commands().iter().flat_map(command_blocks));
    blocks.join("\n\n") + "\n"
}

/// The words that run a command, such as `dunlin node drain`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or_else(|| command.get_name())
}

fn command_blocks(command: &Command) -> Vec<String> {
    let depth = full_name(command).split(' ').count();
    let mut blocks = vec![format!("{} `{}`", "#".repeat(depth.max(2)), full_name(command))];
    let about = paragraphs(command.get_long_about().or_else(|| command.get_about()));
    blocks.extend(about.iter().map(|paragraph| wrap(paragraph, "", "")));
    let usage = command.clone().render_usage().to_string();
    blocks.push(code_block(usage.trim_start_matches("Usage:").lines().map(str::trim)));

    // Global options are listed only for `dunlin` itself.
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && arg.get_id() != "help" && (depth == 1 || !arg.is_global_set());
    let (arguments, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(is_listed).partition(|arg| arg.is_positional());
    blocks.extend(arguments.into_iter().chain(options).map(list_item));
    blocks.extend(subcommand_table(command));
    for Section { title, lines } in closing_sections(command) {
        blocks.extend([format!("{title}:"), code_block(lines.iter().map(String::as_str))]);
    }
    blocks
}

fn subcommand_table(command: &Command) -> Option<String> {
    let row = |child: &Command| {
        let summary = escape(&child.get_about().map(ToString::to_string).unwrap_or_default());
        format!("| [`{}`](#{}) | {summary} |", child.get_name(), full_name(child).replace(' ', "-"))
    };
    let rows: Vec<String> = command.get_subcommands().filter(|child| !child.is_hide_set()).map(row).collect();
    (!rows.is_empty()).then(|| format!("| command | purpose |\n|---|---|\n{}", rows.join("\n")))
}

/// An argument or option with its help, its default and its possible values.
fn list_item(arg: &Arg) -> String {
    let mut help = paragraphs(arg.get_long_help().or_else(|| arg.get_help())).into_iter();
    let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("-{short}, "));
    let mut first = format!("`{}{arg}`: {}", short.unwrap_or_default(), help.next().unwrap_or_default());
    let takes_value = arg.get_action().takes_values();
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if takes_value && !defaults.concat().is_empty() {
        first += &format!(" Default: `{}`.", defaults.join(","));
    }
    let mut parts = vec![wrap(&first, "- ", "  ")];
    parts.extend(help.map(|paragraph| wrap(&paragraph, "  ", "  ")));
    let values = arg.get_possible_values().into_iter().filter(|value| takes_value && !value.is_hide_set());
    let values = values.map(|value| match paragraphs(value.get_help()).first() {
        Some(help) => wrap(&format!("`{}`: {help}", value.get_name()), "  - ", "    "),
        None => format!("  - `{}`", value.get_name()),
    });
    parts.extend(Some(values.collect::<Vec<_>>().join("\n")).filter(|list| !list.is_empty()));
    parts.join("\n\n")
}

/// The paragraphs of a help text as Markdown. Each ends with punctuation, which a summary lacks.
fn paragraphs(help: Option<&StyledStr>) -> Vec<String> {
    let text = help.map(ToString::to_string).unwrap_or_default();
    let sentence = |text: &str| escape(text) + if text.ends_with(['.', ':']) { "" } else { "." };
    text.split("\n\n").map(str::trim).filter(|text| !text.is_empty()).map(sentence).collect()
}

/// Protects plain text from Markdown. Code spans stay as they are, and options become code: `--` would be a dash.
fn escape(text: &str) -> String {
    let escape_word = |word: &str| {
        if !word.starts_with("--") {
            return word.replace('<', "\\<").replace('*', "\\*").replace('~', "\\~");
        }
        let end = word.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(word.len());
        let (option, punctuation) = word.split_at(end);
        format!("`{option}`{punctuation}")
    };
    let escape_part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(escape_word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape_part).collect::<Vec<_>>().join("`")
}

/// Fills lines up to [`WIDTH`]. The first line starts with `first`, and the others with `indent`.
fn wrap(text: &str, first: &str, indent: &str) -> String {
    let options = WrapOptions::new(WIDTH).initial_indent(first).subsequent_indent(indent).break_words(false);
    dunlin_core::text::wrap(&text.split_whitespace().collect::<Vec<_>>().join(" "), options).join("\n")
}

fn code_block<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    format!("```text\n{}\n```", lines.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_become_code_and_code_spans_stay() {
        assert_eq!(escape("use --wait, `a --b *` or <x>"), "use `--wait`, `a --b *` or \\<x>");
    }
}
