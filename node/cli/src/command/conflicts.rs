//! `dunlin conflicts`: concurrent writes side by side, and which of them stays.

use dunlin_agent::api::types::{ResolveBody, WrittenBody};

use super::listing::{self, fetch};
use super::{Done, write};
use crate::args::{ConflictCommand, Conflicts, Resolve};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{cell, short_id};
use crate::rows::{ConflictRow, VersionRow};

/// Of a conflict in which no version alone is in force.
const MERGED: &str = "in force is what they order together; whatever is ordered about it next settles it";

pub(super) fn run(client: &Client, args: &Conflicts) -> Done {
    match &args.command {
        Some(ConflictCommand::Resolve(resolve)) => settle(client, resolve),
        None => show(client, args),
    }
}

fn show(client: &Client, args: &Conflicts) -> Done {
    listing::show(&fetch(client, "conflicts", &args.listing)?, &args.listing, |conflicts: Vec<ConflictRow>| {
        if conflicts.is_empty() {
            eprintln!("no conflicts");
        }
        conflicts.iter().flat_map(lines).try_for_each(|line| render::print_line(&line))
    })
}

/// A conflict for people: its versions, what differs, and the command that settles it.
fn lines(conflict: &ConflictRow) -> Vec<String> {
    let what = &conflict.what;
    let mut lines = vec![what.clone()];
    // What two sides ordered of a node, or said of a rollout, is in force together, though nobody has said all of it.
    let is_merged = !conflict.versions.iter().any(|version| version.in_force);
    for (n, version) in conflict.versions.iter().enumerate() {
        let mark = match (version.in_force, is_merged && !version.removed) {
            (true, _) => "in force",
            (false, true) => "merged",
            (false, false) => "",
        };
        let by = match version.author.as_str() {
            "" => String::new(),
            author => format!("by {author} "),
        };
        let (at, node) = (render::clock(version.at_ms), cell(&version.node));
        let removed = if version.removed { ", a removal" } else { "" };
        // As much of its name as of a revision's, by which it can be chosen.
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
        format!("  settle it with: dunlin conflicts resolve {what} --keep 1")
    });
    lines
}

fn settle(client: &Client, args: &Resolve) -> Done {
    let listed: Vec<ConflictRow> = client.get("conflicts")?;
    let named = |row: &&ConflictRow| row.what == args.what;
    let of_service = |row: &&ConflictRow| row.what.split_once('/').is_some_and(|(_, name)| name == args.what);
    let found = listed.iter().find(named).or_else(|| listed.iter().find(of_service));
    let conflict = found
        .ok_or_else(|| Failure::usage(format!("{} is in no conflict", args.what), "dunlin conflicts lists what is"))?;
    let body = ResolveBody {
        what: args.what.clone(),
        keep: choose(&conflict.versions, &args.keep)?,
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let written: WrittenBody = client.post("conflicts", &body, write::timeout(&args.durability))?;
    write::report(&written, &format!("{} settled", conflict.what), args.json)
}

/// The version that is meant: by its place in the list, by the beginning of its name, or the one in force.
fn choose(versions: &[VersionRow], keep: &str) -> Result<String, Failure> {
    let place = keep.parse::<usize>().ok().filter(|_| keep.len() <= 2);
    let chosen = match (keep, place) {
        ("in-force", _) => versions.iter().find(|version| version.in_force),
        (_, Some(n)) => n.checked_sub(1).and_then(|n| versions.get(n)),
        (_, None) => versions.iter().find(|version| keep.len() >= 4 && version.version.starts_with(keep)),
    };
    chosen.map(|version| version.version.clone()).ok_or_else(|| {
        let remedy = match keep {
            "in-force" => MERGED.to_owned(),
            _ => format!("a number from 1 to {}, a version as listed, or in-force", versions.len()),
        };
        Failure::usage(format!("--keep {keep}: no such version"), remedy)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rows::FromJson as _;

    fn conflict() -> ConflictRow {
        ConflictRow::from_json(&json!({"what": "shop/web", "kind": "service", "versions": [
            {"version": "00aa11bb22cc33dd", "in_force": true, "removed": false, "author": "ann", "node": "n1",
             "at_ms": 0, "difference": []},
            {"version": "12aa11bb22cc33dd", "in_force": false, "removed": false, "author": "", "node": "n2",
             "at_ms": 1, "difference": [{"field": "mode", "in_force": "Replicated 2", "here": null}]}]}))
    }

    #[test]
    fn a_conflict_is_shown_with_what_settles_it() {
        assert_eq!(
            lines(&conflict()),
            [
                "shop/web",
                "  1  in force  1970-01-01T00:00:00.000Z  by ann on n1  [00aa11bb]",
                "  2            1970-01-01T00:00:00.001Z  on n2  [12aa11bb]",
                "       mode: Replicated 2 -> (none)",
                "  settle it with: dunlin conflicts resolve shop/web --keep 1",
            ]
        );
    }

    #[test]
    fn what_is_ordered_of_a_node_on_two_sides_is_shown_as_merged() {
        let version = |version: &str, field: &str| {
            json!({"version": version, "in_force": false, "removed": false, "author": "ann", "node": "n1", "at_ms": 0,
                   "difference": [{"field": field, "in_force": "7", "here": null}]})
        };
        let mut conflict = json!({"what": "node:n2", "kind": "node",
                                  "versions": [version("00aa", "drain.since"), version("12aa", "labels.rack")]});
        conflict["versions"][1]["removed"] = json!(true);
        let conflict = ConflictRow::from_json(&conflict);
        let lines = lines(&conflict);
        assert_eq!(lines[1], "  1  merged    1970-01-01T00:00:00.000Z  by ann on n1  [00aa]");
        assert_eq!(lines[3], "  2            1970-01-01T00:00:00.000Z  by ann on n1, a removal  [12aa]");
        assert_eq!(lines[5], format!("  {MERGED}"));
        let failure = format!("{:?}", choose(&conflict.versions, "in-force"));
        assert!(failure.contains(MERGED), "{failure}");
    }

    #[test]
    fn a_version_is_meant_by_place_name_or_force() {
        let conflict = conflict();
        let chosen = |keep| choose(&conflict.versions, keep).ok();
        let [first, second] = ["00aa11bb22cc33dd", "12aa11bb22cc33dd"].map(|name| Some(name.to_owned()));
        assert_eq!(["in-force", "1", "00aa"].map(chosen), [first.clone(), first.clone(), first]);
        assert_eq!(["2", "12aa11bb22cc33dd"].map(chosen), [second.clone(), second]);
        assert_eq!(["0", "3", "12a", "ffff", ""].map(chosen), [None, None, None, None, None]);
    }
}
