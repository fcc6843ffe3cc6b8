//! `dunlin conflicts`: lists concurrent writes and resolves them.

use dunlin_api::{ConflictRow, ListConflicts, ResolveBody, ResolveConflict, VersionRow};

use super::listing::{self, fetch};
use super::{CommandResult, write};
use crate::args::{ConflictCommand, Conflicts, Resolve};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{cell, short_id};

/// The hint for a conflict whose versions are merged, so that no single one is in force.
const MERGED: &str = "these versions are merged; the next change to this item resolves the conflict";

pub(super) fn run(client: &Client, args: &Conflicts) -> CommandResult {
    match &args.command {
        Some(ConflictCommand::Resolve(resolve)) => resolve_conflict(client, resolve),
        None => show(client, args),
    }
}

fn show(client: &Client, args: &Conflicts) -> CommandResult {
    listing::show(&fetch(client, ListConflicts, &args.listing)?, &args.listing, |conflicts: Vec<ConflictRow>| {
        if conflicts.is_empty() {
            eprintln!("no conflicts");
        }
        conflicts.iter().flat_map(lines).try_for_each(|line| render::print_line(&line))
    })
}

/// Formats a conflict: its versions, their differences, and the command that resolves it.
fn lines(conflict: &ConflictRow) -> Vec<String> {
    let what = &conflict.what;
    let mut lines = vec![what.clone()];
    // Concurrent changes to a node or a rollout are merged, so the state in force matches no single version.
    let is_merged = !conflict.versions.iter().any(|version| version.in_force);
    for (n, version) in conflict.versions.iter().enumerate() {
        let mark = match (version.in_force, is_merged && !version.removed) {
            (true, _) => "current",
            (false, true) => "merged",
            (false, false) => "",
        };
        let by = match version.author.as_str() {
            "" => String::new(),
            author => format!("by {author} "),
        };
        let at = render::clock(version.at_ms);
        let node = cell(&version.node);
        let removed = if version.removed { ", a removal" } else { "" };
        // Shorten the id like a revision's. `--keep` accepts this prefix.
        let name = short_id(&version.version);
        lines.push(format!("  {}  {mark:<8}  {at}  {by}on {node}{removed}  [{name}]", n + 1));
        for field in &version.difference {
            let [in_force, here] = [&field.in_force, &field.here].map(|side| side.as_deref().unwrap_or("(none)"));
            lines.push(format!("       {}: {in_force} -> {here}", field.field));
        }
    }
    lines.push(if is_merged {
        format!("  {MERGED}")
    } else {
        format!("  resolve it with: dunlin conflicts resolve {what} --keep 1")
    });
    lines
}

fn resolve_conflict(client: &Client, args: &Resolve) -> CommandResult {
    let listed = client.get(ListConflicts)?;
    let named = |row: &&ConflictRow| row.what == args.what;
    let of_service = |row: &&ConflictRow| row.what.split_once('/').is_some_and(|(_, name)| name == args.what);
    let found = listed.iter().find(named).or_else(|| listed.iter().find(of_service));
    let conflict = found.ok_or_else(|| {
        Failure::usage(format!("{} has no conflict", args.what), "dunlin conflicts lists all conflicts")
    })?;
    let body = ResolveBody {
        what: args.what.clone(),
        keep: choose(&conflict.versions, &args.keep)?,
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let written = client.send(ResolveConflict, &body, write::timeout(&args.durability))?;
    write::report(&written, &format!("conflict of {} resolved", conflict.what), args.json)
}

/// Finds the version that `--keep` selects: by its number in the list, by a prefix of its id, or `current`.
fn choose(versions: &[VersionRow], keep: &str) -> Result<String, Failure> {
    let place = keep.parse::<usize>().ok().filter(|_| keep.len() <= 2);
    let chosen = match (keep, place) {
        ("current" | "in-force", _) => versions.iter().find(|version| version.in_force),
        (_, Some(n)) => n.checked_sub(1).and_then(|n| versions.get(n)),
        (_, None) => versions.iter().find(|version| keep.len() >= 4 && version.version.starts_with(keep)),
    };
    chosen.map(|version| version.version.clone()).ok_or_else(|| {
        let remedy = match keep {
            "current" | "in-force" => MERGED.to_owned(),
            _ => format!("a number from 1 to {}, a version as listed, or current", versions.len()),
        };
        Failure::usage(format!("--keep {keep}: no such version"), remedy)
    })
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;
    use serde_json::json;

    use super::*;

    fn conflict() -> ConflictRow {
        read_lenient::<ConflictRow>(&json!({"what": "shop/web", "kind": "service", "versions": [
            {"version": "00aa11bb22cc33dd", "in_force": true, "removed": false, "author": "ann", "node": "n1",
             "at_ms": 0, "difference": []},
            {"version": "12aa11bb22cc33dd", "in_force": false, "removed": false, "author": "", "node": "n2",
             "at_ms": 1, "difference": [{"field": "mode", "in_force": "Replicated 2", "here": null}]}]}))
    }

    #[test]
    fn conflict_is_shown_with_resolve_command() {
        assert_eq!(
            lines(&conflict()),
            [
                "shop/web",
                "  1  current   1970-01-01T00:00:00.000Z  by ann on n1  [00aa11bb]",
                "  2            1970-01-01T00:00:00.001Z  on n2  [12aa11bb]",
                "       mode: Replicated 2 -> (none)",
                "  resolve it with: dunlin conflicts resolve shop/web --keep 1",
            ]
        );
    }

    #[test]
    fn concurrent_node_changes_are_shown_as_merged() {
        let version = |version: &str, field: &str| {
            json!({"version": version, "in_force": false, "removed": false, "author": "ann", "node": "n1", "at_ms": 0,
                   "difference": [{"field": field, "in_force": "7", "here": null}]})
        };
        let mut conflict = json!({"what": "node:n2", "kind": "node",
                                  "versions": [version("00aa", "drain.since"), version("12aa", "labels.rack")]});
        conflict["versions"][1]["removed"] = json!(true);
        let conflict = read_lenient::<ConflictRow>(&conflict);
        let lines = lines(&conflict);
        assert_eq!(lines[1], "  1  merged    1970-01-01T00:00:00.000Z  by ann on n1  [00aa]");
        assert_eq!(lines[3], "  2            1970-01-01T00:00:00.000Z  by ann on n1, a removal  [12aa]");
        assert_eq!(lines[5], format!("  {MERGED}"));
        let failure = format!("{:?}", choose(&conflict.versions, "in-force"));
        assert!(failure.contains(MERGED), "{failure}");
    }

    #[test]
    fn version_is_selected_by_number_id_prefix_or_in_force() {
        let conflict = conflict();
        let chosen = |keep| choose(&conflict.versions, keep).ok();
        let [first, second] = ["00aa11bb22cc33dd", "12aa11bb22cc33dd"].map(|name| Some(name.to_owned()));
        assert_eq!(chosen("current"), first);
        assert_eq!(["in-force", "1", "00aa"].map(chosen), [first.clone(), first.clone(), first]);
        assert_eq!(["2", "12aa11bb22cc33dd"].map(chosen), [second.clone(), second]);
        assert_eq!(["0", "3", "12a", "ffff", ""].map(chosen), [None, None, None, None, None]);
    }
}
