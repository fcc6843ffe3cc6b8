//! The command line decides on the typed accessors of a row, and never on the words in its fields.

use std::fs;

use super::{is_test_file, relative, root, sources, without_tests};

/// The fields of rows that have an accessor of the same name.
const FIELDS: [&str; 12] = [
    "action",
    "copy_state",
    "kind",
    "level",
    "phase",
    "points",
    "protect",
    "reason",
    "rollback",
    "severity",
    "standing",
    "state",
];

/// The forms in which code compares a field with a literal, or matches on its text.
const COMPARISONS: [&str; 10] = [
    " == \"",
    " != \"",
    ".as_deref() == Some(\"",
    ".as_deref() != Some(\"",
    ".as_str(), \"",
    ".as_deref(), Some(\"",
    ".as_str() {",
    ".as_deref() {",
    ".starts_with(\"",
    ".ends_with(\"",
];

/// The codes of rejections have no enum. `Failure::from_api` turns the few that commands act on into a `Cause`.
const EXEMPT: &str = "body.reason";

fn compares_word(line: &str) -> bool {
    FIELDS.iter().any(|field| {
        let access = format!(".{field}");
        let mut rests = line.split(&access).skip(1);
        rests.any(|rest| COMPARISONS.iter().any(|comparison| rest.starts_with(comparison)))
    })
}

#[test]
fn command_line_compares_no_word_of_a_row() {
    let folder = root().join("node/cli/src");
    let mut found = Vec::new();
    for path in sources().iter().filter(|path| path.starts_with(&folder)) {
        let file = relative(path);
        if is_test_file(&file) {
            continue;
        }
        let text = fs::read_to_string(path).expect("text");
        for (index, line) in without_tests(&text).into_iter().enumerate() {
            if compares_word(line) && !line.contains(EXEMPT) {
                found.push(format!("{file}:{}: {}", index + 1, line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "use the row's accessor, such as `row.state()`:\n{}", found.join("\n"));
}

#[test]
fn search_finds_comparisons_but_not_accessors_or_output() {
    assert!(compares_word(r#"point.kind != "set-aside""#));
    assert!(compares_word(r#"matches!(row.phase.as_str(), "exited" | "failed")"#));
    assert!(compares_word("match row.state.as_deref() {"));
    assert!(!compares_word("row.state() == Some(MemberState::Down)"));
    assert!(!compares_word("cell(row.state.as_str())"));
}
