//! `dunlin events`: prints the events that this node has seen.

use std::io::{BufRead as _, BufReader};
use std::process::ExitCode;

use serde_json::Value;

use super::CommandResult;
use super::listing::with_at_least;
use crate::args::Events;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::rows::{EventRow, FromJson as _};

pub(super) fn run(client: &Client, args: &Events) -> CommandResult {
    if args.follow {
        return follow(client, args);
    }
    let value: Value = client.get(&with_at_least("events", args.at_least))?;
    if args.json {
        render::json(&value)?;
    } else {
        for event in &Vec::from_json(&value) {
            render::print_line(&line(event))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a stream of server-sent events (WHATWG HTML section 9.2). Only the `data:` lines are used.
fn follow(client: &Client, args: &Events) -> CommandResult {
    let stream = BufReader::new(client.stream(&with_at_least("events?follow=true", args.at_least))?);
    for read in stream.lines() {
        let read = read.map_err(|e| Failure::failed(format!("lost the connection to the agent: {e}")))?;
        let Some(data) = read.strip_prefix("data:") else { continue };
        let event: Value = serde_json::from_str(data.trim()).map_err(|e| Failure::failed(e.to_string()))?;
        render::print_line(&if args.json { event.to_string() } else { line(&EventRow::from_json(&event)) })?;
    }
    Ok(ExitCode::SUCCESS)
}

fn line(event: &EventRow) -> String {
    format!("{}  {:<5} {:<10} {}{}", render::clock(event.at), event.level, event.kind, subject(event), event.text)
}

/// The prefix that names an event's subject: `shop/web.2 on n3: `, `n3: `, or nothing if it has no subject.
fn subject(event: &EventRow) -> String {
    let what = if event.replica.is_empty() { &event.service } else { &event.replica };
    match (what.as_str(), event.node.as_str()) {
        ("", "") => String::new(),
        (only, "") | ("", only) => format!("{only}: "),
        (what, node) => format!("{what} on {node}: "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_line_names_replica_and_node() {
        let event = serde_json::json!({"at": 0, "level": "info", "kind": "allocation", "replica": "shop/web.2",
            "service": "shop/web", "node": "n3", "text": "healthy"});
        assert_eq!(
            line(&EventRow::from_json(&event)),
            "1970-01-01T00:00:00.000Z  info  allocation shop/web.2 on n3: healthy"
        );
        let event = serde_json::json!({"at": 0, "level": "warn", "kind": "member", "node": "n3", "text": "suspect"});
        assert_eq!(line(&EventRow::from_json(&event)), "1970-01-01T00:00:00.000Z  warn  member     n3: suspect");
    }
}
