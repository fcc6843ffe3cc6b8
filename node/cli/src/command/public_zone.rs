//! `dunlin address` with a name: the public zone, and the name that a hook updates.

use std::time::Duration;

use dunlin_api::{
    AddPublicZone, ListPublicZones, PublicZoneBody, PublicZoneRow, RemovePublicZone, WrittenBody, ZoneRecordRow,
    default_timeout_ms,
};
use dunlin_core::query::ZoneRecordKind;
use dunlin_core::view::candidates::IPV4_LABEL;
use serde::Serialize;
use serde_json::Value;

use super::listing::fetch;
use super::{CommandResult, write};
use crate::args::{AddressAdd, Listing};
use crate::client::Client;
use crate::failure::{Cause, Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell};

const WRITE_TIMEOUT: Duration = Duration::from_millis(default_timeout_ms());
/// How long the nodes get to open their ports or to start the hook, and to report a failure.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The output of `add --json`.
#[derive(Serialize)]
struct Added<'a> {
    #[serde(flatten)]
    written: &'a WrittenBody,
    address: &'a PublicZoneRow,
}

pub(super) fn add(client: &Client, name: &str, args: &AddressAdd) -> CommandResult {
    if args.routed || !args.constraints.is_empty() {
        let problem = format!("--routed and --on are for floating addresses, and {name} is a name");
        return Err(Failure::usage(problem, "leave them out"));
    }
    let body = PublicZoneBody { name: name.to_owned(), hook: args.hook.clone() };
    let written = client.send(AddPublicZone, &body, WRITE_TIMEOUT)?;
    std::thread::sleep(REPORT_DELAY);
    let rows = client.at_least(Some(written.hlc)).get(ListPublicZones)?;
    let row = rows.into_iter().find(|row| row.address == name && row.hook.is_some() == args.hook.is_some());
    let row = row.ok_or_else(|| Failure::failed(format!("{name} was removed meanwhile")))?;

    let code = if args.json {
        render::json(&Added { written: &written, address: &row })?;
        write::code(&written)
    } else {
        let code = write::report(&written, &format!("{name} added"), false)?;
        if row.hook.is_some() && !row.kept_by.is_empty() {
            let runner = row.kept_by.join(", ");
            render::print_line(&format!("{runner} runs the hook; `dunlin problems` shows if it fails"))?;
        }
        print_records(&row, "Create these records at your DNS provider; `dunlin problems` names any that it lacks:")?;
        code
    };
    if row.detail.is_empty() {
        return Ok(code);
    }
    let remedy = if row.entries.is_empty() {
        format!("`dunlin node label NODE {IPV4_LABEL}=ADDRESS` for each such host, and then this command again")
    } else {
        "it stays added; see `dunlin address ls`".to_owned()
    };
    Err(Failure::new(Kind::Failed, format!("{name} {}", row.detail), remedy))
}

pub(super) fn remove(client: &Client, name: &str, json: bool) -> CommandResult {
    let written = client.call(RemovePublicZone { id: name.to_owned() }, WRITE_TIMEOUT)?;
    write::report(&written, &format!("{name} removed"), json)
}

/// The rows of the public names. A user who is limited to some stacks sees none.
pub(super) fn fetch_rows(client: &Client, listing: &Listing) -> Result<Vec<Value>, Failure> {
    match fetch(client, ListPublicZones, listing) {
        Ok(document) => Ok(document.as_array().cloned().unwrap_or_default()),
        Err(failure) if failure.cause == Cause::Denied => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

pub(super) fn print_zones(rows: &[PublicZoneRow]) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "LEADS TO", "KEPT BY", "STATE"]);
    for row in rows {
        let mut state = vec![if row.detail.is_empty() { row.state.clone() } else { row.detail.clone() }];
        state.extend((!row.missing.is_empty()).then(|| format!("lacks records of {}", row.missing.join(", "))));
        state.extend(row.hook.iter().map(|hook| format!("hook {hook}")));
        let lists = [&row.entries, &row.kept_by, &state].map(|items| cell(&items.join(", ")));
        table.row([cell(&row.address)].into_iter().chain(lists).collect());
    }
    table.print_with_head()?;
    for row in rows {
        print_records(row, &format!("{} needs these records at your DNS provider:", row.address))?;
    }
    Ok(())
}

/// Formats records as lines of a zone file. A table would shorten them to the terminal's width.
fn format_records(records: &[ZoneRecordRow]) -> Vec<String> {
    let width = records.iter().map(|record| record.name.len() + 1).max().unwrap_or(0);
    let mut lines = Vec::new();
    for record in records {
        let name = format!("{}.", record.name);
        let dot = if matches!(record.kind(), Some(ZoneRecordKind::A | ZoneRecordKind::Aaaa)) { "" } else { "." };
        lines.push(format!("  {name:width$}  {:5}  {}{dot}", record.kind, record.value));
    }
    lines
}

/// The records of all name servers. A failure is only a warning, because it must not keep a node in the cluster.
pub(super) fn list_server_records(client: &Client) -> Vec<ZoneRecordRow> {
    match client.get(ListPublicZones) {
        Ok(rows) => rows.into_iter().flat_map(|row| row.records).filter(|record| record.node_id.is_some()).collect(),
        Err(failure) => {
            eprintln!("warning: cannot tell whether DNS records name the node: {}", failure.message());
            Vec::new()
        }
    }
}

/// Tells the operator to delete the records of a node that has left. `records` are those from before its removal.
pub(super) fn advise_deletion(mut records: Vec<ZoneRecordRow>, node_id: &str) {
    let mut own: Vec<ZoneRecordRow> = records.extract_if(.., |it| it.node_id.as_deref() == Some(node_id)).collect();
    // A host that was installed again has the records of its predecessor.
    own.retain(|record| !records.iter().any(|other| other.name == record.name && other.value == record.value));
    if !own.is_empty() {
        eprintln!(
            "warning: delete these records at your DNS provider, or the address's next owner answers for the zone:"
        );
        eprintln!("{}", format_records(&own).join("\n"));
    }
}

fn print_records(row: &PublicZoneRow, heading: &str) -> Result<(), Failure> {
    if row.records.is_empty() {
        return Ok(());
    }
    render::print_line("")?;
    render::print_line(heading)?;
    for line in format_records(&row.records) {
        render::print_line(&line)?;
    }
    if row.records.iter().any(|record| record.kind() == Some(ZoneRecordKind::Alias)) {
        eprintln!("note: if your provider has no ALIAS records, add that bare domain with --hook");
    }
    Ok(())
}
