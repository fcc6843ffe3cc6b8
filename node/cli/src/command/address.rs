//! `dunlin address`: the cluster's floating addresses. Public names are in `public_zone`.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_api::{
    AddAddress, AddressBody, AddressRow, ListAddresses, PublicZoneRow, RemoveAddress, WrittenBody, default_timeout_ms,
    read_lenient,
};
use dunlin_core::contract::ProblemReason;
use serde::Serialize;
use serde_json::Value;

use super::listing::fetch;
use super::{CommandResult, public_zone, write};
use crate::args::{Address, AddressAdd, AddressOrName, Listing};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell};

const WRITE_TIMEOUT: Duration = Duration::from_millis(default_timeout_ms());
/// How long `add` waits for an owner. That normally takes two seconds, and four for a routed address.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
/// How much longer it waits for the owner's hook, which the agent ends after 30 s.
pub(super) const HOOK_TIMEOUT: Duration = Duration::from_secs(35);
/// How long the nodes get to act. Their reports may be about earlier options, also of an address that was just removed.
const CHANGE_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The output of `add --json`.
#[derive(Serialize)]
struct Added<'a> {
    #[serde(flatten)]
    written: &'a WrittenBody,
    address: &'a AddressRow,
}

pub(super) fn run(client: &Client, args: &Address) -> CommandResult {
    match args {
        Address::Add(args) => match &args.address {
            AddressOrName::Address(address) => add(client, *address, args),
            AddressOrName::Name(name) => public_zone::add(client, name, args),
        },
        Address::Ls(listing) => list(client, listing),
        Address::Rm { address: AddressOrName::Name(name), json, .. } => public_zone::remove(client, name, *json),
        Address::Rm { address: AddressOrName::Address(address), force, json } => {
            let written = client.call(RemoveAddress { id: address.to_string(), force: *force }, WRITE_TIMEOUT)?;
            write::report(&written, &format!("{address} removed"), *json)
        }
    }
}

fn list(client: &Client, listing: &Listing) -> CommandResult {
    let mut document = fetch(client, ListAddresses, listing)?;
    let zones = public_zone::fetch_rows(client, listing)?;
    if listing.json {
        if let Value::Array(rows) = &mut document {
            rows.extend(zones);
        }
        render::json(&document)?;
        return Ok(ExitCode::SUCCESS);
    }

    let addresses: Vec<AddressRow> = read_lenient(&document);
    let zones: Vec<PublicZoneRow> = read_lenient(&Value::Array(zones));
    if zones.is_empty() {
        print_addresses(addresses)?;
        return Ok(ExitCode::SUCCESS);
    }
    if !addresses.is_empty() {
        print_addresses(addresses)?;
        render::print_line("")?;
    }
    public_zone::print_zones(&zones)?;
    Ok(ExitCode::SUCCESS)
}

fn add(client: &Client, address: IpAddr, args: &AddressAdd) -> CommandResult {
    let address = address.to_string();
    let is_new = client.get(ListAddresses)?.iter().all(|row| row.address != address);
    let body = AddressBody {
        address: address.clone(),
        routed: args.routed,
        hook: args.hook.clone(),
        constraints: args.constraints.clone(),
    };
    let written = client.send(AddAddress, &body, WRITE_TIMEOUT)?;
    std::thread::sleep(CHANGE_DELAY);
    let row = wait_for_outcome(&client.at_least(Some(written.hlc)), &address)?;
    let problem = format!("{address} {}", cell(&row.detail));
    if row.has_problem(ProblemReason::AddressInUse) {
        if is_new {
            client.call(RemoveAddress { id: address, force: true }, WRITE_TIMEOUT)?;
        }
        return Err(Failure::new(Kind::Failed, problem, "choose a free address outside the router's DHCP range"));
    }
    let code = if args.json {
        render::json(&Added { written: &written, address: &row })?;
        write::code(&written)
    } else {
        let holder = row.owners.first().map_or_else(|| "added".to_owned(), |owner| format!("is held by {owner}"));
        write::report(&written, &format!("{address} {holder}"), false)?
    };
    check_outcome(&row, problem, code)
}

/// Fails if an address that stays added does not work yet.
fn check_outcome(row: &AddressRow, problem: String, code: ExitCode) -> CommandResult {
    if row.is_hook_running() {
        let problem = format!("the hook of {} has not ended yet", row.address);
        return Err(Failure::new(Kind::TimedOut, problem, "see `dunlin address ls`"));
    }
    if row.detail.is_empty() {
        return Ok(code);
    }
    let kind = if row.owners.is_empty() { Kind::TimedOut } else { Kind::Failed };
    Err(Failure::new(kind, problem, "the nodes keep trying; see `dunlin address ls`"))
}

/// Returns the row of an address once it has an owner whose hook has ended, or a lasting problem, or at the timeout.
fn wait_for_outcome(client: &Client, address: &str) -> Result<AddressRow, Failure> {
    let start = Instant::now();
    loop {
        let row = client.get(ListAddresses)?.into_iter().find(|row| row.address == address);
        let row = row.ok_or_else(|| Failure::failed(format!("{address} was removed meanwhile")))?;
        let patience = if row.is_hook_running() {
            OWNER_TIMEOUT + HOOK_TIMEOUT
        } else if row.has_problem(ProblemReason::AddressUnowned) {
            OWNER_TIMEOUT
        } else {
            Duration::ZERO
        };
        if start.elapsed() >= patience {
            return Ok(row);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn print_addresses(rows: Vec<AddressRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["ADDRESS", "OWNER", "NEXT", "PORTS", "STATE"]);
    for row in &rows {
        let ports: Vec<String> = row.ports.iter().map(|open| format!("{} {}", open.port, open.service)).collect();
        let mut state = vec![if row.detail.is_empty() { row.state.clone() } else { row.detail.clone() }];
        state.extend(row.routed.then(|| "routed".to_owned()));
        state.extend(row.hook.iter().map(|hook| format!("hook {hook}")));
        state.extend(row.constraints.iter().map(|constraint| format!("on {constraint}")));
        let list = |items: &[String]| if items.is_empty() { "-".to_owned() } else { cell(&items.join(", ")) };
        table.row(vec![cell(&row.address), list(&row.owners), list(&row.next), list(&ports), list(&state)]);
    }
    table.print("no floating addresses; add one with: dunlin address add ADDRESS")
}
