//! `dunlin events`: prints the events that this node has seen.

use std::io::{BufRead as _, BufReader};
use std::process::ExitCode;

use dunlin_api::{Endpoint as _, EventRow, ListEvents, read_lenient};
use serde_json::Value;

use super::CommandResult;
use crate::args::Events;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;

pub(super) fn run(client: &Client, args: &Events) -> CommandResult {
    if args.follow {
        return follow(client, args);
    }
    let value = client.at_least(args.at_least).get(ListEvents { follow: false }.untyped())?;
    if args.json {
        render::json(&value)?;
    } else {
        for event in &read_lenient::<Vec<EventRow>>(&value) {
            render::print_line(&line(event))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a stream of server-sent events (WHATWG HTML section 9.2). Only the `data:` lines are used.
fn follow(client: &Client, args: &Events) -> CommandResult {
    let stream = BufReader::new(client.at_least(args.at_least).stream(ListEvents { follow: true })?);
    for read in stream.lines() {
        let read = read.map_err(|e| Failure::failed(format!("lost the connection to the agent: {e}")))?;
        let Some(data) = read.strip_prefix("data:") else { continue };
        let event: Value = serde_json::from_str(data.trim()).map_err(|e| Failure::failed(e.to_string()))?;
        render::print_line(&if args.json { event.to_string() } else { line(&read_lenient::<EventRow>(&event)) })?;
    }
    Ok(ExitCode::SUCCESS)
}

fn line(event: &EventRow) -> String {
    format!("{}  {:<5} {:<10} {}{}", render::clock(event.at), event.level, event.kind, subject(event), event.text)
}

/// The prefix that names an event's subject: `shop/web.2 on n3: `, `n3: `, or nothing if it has no subject.
fn subject(event: &EventRow) -> String {
    match (event.replica.as_ref().or(event.service.as_ref()), &event.node) {
        (None, None) => String::new(),
        (Some(only), None) | (None, Some(only)) => format!("{only}: "),
        (Some(what), Some(node)) => format!("{what} on {node}: "),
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
            line(&read_lenient::<EventRow>(&event)),
            "1970-01-01T00:00:00.000Z  info  allocation shop/web.2 on n3: healthy"
        );
        let event = serde_json::json!({"at": 0, "level": "warn", "kind": "member", "node": "n3", "text": "suspect"});
        assert_eq!(line(&read_lenient::<EventRow>(&event)), "1970-01-01T00:00:00.000Z  warn  member     n3: suspect");
    }
}
