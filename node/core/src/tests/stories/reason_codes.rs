//! The reference page of reason codes matches the enums, and no code has two meanings.

use std::collections::BTreeSet;

use crate::contract::{EventReason, ProblemReason, Rejection, WaitReason};

const PAGE: &str = include_str!("../../../../../docs/src/reference/reasons.md");

/// A code and the other cells of its row.
type Row = (&'static str, String);

fn waiting_rows() -> Vec<Row> {
    WaitReason::CODES.iter().map(|(code, meaning)| (*code, meaning.trim().to_owned())).collect()
}

fn problem_rows() -> Vec<Row> {
    ProblemReason::CODES.iter().map(|(code, meaning)| (*code, meaning.trim().to_owned())).collect()
}

fn event_rows() -> Vec<Row> {
    let kinds = EventReason::KINDS.iter();
    kinds
        .flat_map(|(kind, codes)| {
            codes.iter().map(move |(code, meaning)| (*code, format!("`{kind}` | {}", meaning.trim())))
        })
        .collect()
}

fn error_rows() -> Vec<Row> {
    let codes = Rejection::CODES.iter().copied().flatten();
    codes.map(|entry| (entry.code, format!("`{}` | {}", entry.kind.as_str(), entry.meaning.trim()))).collect()
}

fn sections() -> [(&'static str, Vec<Row>); 4] {
    [
        ("Waiting replicas", waiting_rows()),
        ("Problems", problem_rows()),
        ("Events", event_rows()),
        ("Errors", error_rows()),
    ]
}

#[test]
fn reference_page_lists_exactly_the_codes_of_the_enums() {
    for (title, rows) in sections() {
        let section = PAGE.split("\n## ").find(|section| section.starts_with(title)).expect("a section for each list");
        let listed: BTreeSet<String> =
            section.lines().filter(|line| line.starts_with("| `")).map(str::to_owned).collect();
        let expected: BTreeSet<String> = rows.iter().map(|(code, cells)| format!("| `{code}` | {cells} |")).collect();
        let missing: Vec<_> = expected.difference(&listed).collect();
        let stale: Vec<_> = listed.difference(&expected).collect();
        assert!(missing.is_empty(), "add to reasons.md, section {title}: {missing:#?}");
        assert!(stale.is_empty(), "reasons.md lists codes that no enum has; a released code must stay: {stale:#?}");
    }
}

#[test]
fn each_code_appears_once_in_its_list() {
    for (title, rows) in sections() {
        let mut seen = BTreeSet::new();
        for (code, _) in rows {
            assert!(seen.insert(code), "{title}: {code} is declared twice");
        }
    }
}
