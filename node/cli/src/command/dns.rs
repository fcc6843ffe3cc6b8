//! `dunlin dns`: explains a name's answer, exports the zone, and runs a benchmark server.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr};
use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{ExportZone, NameStanding, ResolveName, ResolvedName};
use dunlin_dns::{DnsConfig, DnsServer};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::Seed;
use dunlin_names::{Instance, NameChange, ServiceInfo};
use serde_json::json;
use tokio::time::MissedTickBehavior;

use super::CommandResult;
use super::listing::{fetch, show};
use crate::args::{BenchServer, Dns, DnsQuery, Listing};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{Table, cell, or_empty, yes_no};

pub(super) fn run(client: &Client, args: &Dns) -> CommandResult {
    match args {
        Dns::Query(args) => query(client, args),
        Dns::Export(listing) => export(client, listing),
        Dns::BenchServer(args) => bench(args),
    }
}

fn query(client: &Client, args: &DnsQuery) -> CommandResult {
    let answer = fetch(client, ResolveName { name: args.name.clone() }, &args.listing)?;
    show(&answer, &args.listing, print_resolved)
}

fn print_resolved(answer: ResolvedName) -> Result<(), Failure> {
    let standing = match (answer.standing(), answer.records.is_empty()) {
        (Some(NameStanding::Exists), true) => "exists, without records (NODATA)",
        (Some(NameStanding::Exists), false) => "exists",
        (Some(NameStanding::Nothing), _) => "does not exist (NXDOMAIN)",
        (Some(NameStanding::Forwarded), _) => {
            "is outside the zone: forwarded to --dns-forward, or else to this host's resolvers"
        }
        _ => "is outside the zone: REFUSED; `dunlin agent --dns-forward ADDR` would forward it",
    };
    render::print_line(&format!("{} {standing}", answer.name))?;
    answer.records.iter().try_for_each(|record| render::print_line(record))?;
    let Some(service) = &answer.service else { return Ok(()) };
    render::print_line(&format!("\nallocations of {service}:"))?;
    let mut table = Table::new(&["REPLICA", "NODE", "ADDRESS", "PORTS", "ANSWERED", "WHY NOT"]);
    for row in &answer.instances {
        table.row(vec![
            cell(&row.replica),
            cell(&row.node),
            cell(or_empty(&row.address)),
            row.ports.join(","),
            yes_no(row.answered),
            cell(&row.why_not),
        ]);
    }
    table.print("none; `dunlin ps` shows which replicas are waiting and why")
}

fn export(client: &Client, listing: &Listing) -> CommandResult {
    let lines = BufReader::new(client.at_least(listing.at_least).stream(ExportZone)?).lines();
    let mut records = Vec::new();
    for line in lines {
        let line = line.map_err(|error| Failure::failed(format!("the export was interrupted: {error}; try again")))?;
        match listing.json {
            true => records.push(line),
            false => render::print_line(&line)?,
        }
    }
    if listing.json {
        render::json(&json!({ "records": records }))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn bench(args: &BenchServer) -> CommandResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    runtime.block_on(serve(args))
}

/// Runs the benchmark server. Each change takes the same path as in an agent: a `NameChange`, then a new snapshot.
async fn serve(args: &BenchServer) -> CommandResult {
    let config = DnsConfig::new(vec![args.listen], "dunlin.internal", "bench", Seed(1));
    let server = DnsServer::start(config).map_err(|error| Failure::failed(error.to_string()))?;
    let node = NodeName::new("bench").map_err(|error| Failure::failed(error.to_string()))?;
    let address = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let mut changes =
        vec![NameChange::Node { node: NodeId([1; 16]), name: node, address, second: None, labels: BTreeMap::new() }];
    for number in 0..args.names {
        changes.push(service(number, 0)?);
    }
    server.apply(&changes);
    drop(changes);
    for at in server.addresses() {
        render::print_line(&format!("{} names at {at}", args.names))?;
    }
    if args.changes_per_s == 0 {
        return std::future::pending().await;
    }
    let mut beat = tokio::time::interval(Duration::from_secs(1) / args.changes_per_s);
    beat.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut round = 1_u32;
    loop {
        for number in 0..args.names {
            beat.tick().await;
            server.apply(&[service(number, round)?]);
        }
        round = round.wrapping_add(1);
    }
}

/// Builds the service `s{number}` with one address, which changes in each round.
fn service(number: u32, round: u32) -> Result<NameChange, Failure> {
    let failed = |error: dunlin_gossip::model::NameError| Failure::failed(error.to_string());
    let stack = StackName::new("default").map_err(failed)?;
    let service = ServiceName::new(&format!("s{number}")).map_err(failed)?;
    let port = PublishedPort {
        name: "http".to_owned(),
        protocol: Protocol::Tcp,
        inner: 80,
        outer: 8_080,
        reach: Reach::Cluster,
    };
    let [_, b, c, d] = number.to_be_bytes();
    let address = Ipv4Addr::new(if round.is_multiple_of(2) { 10 } else { 11 }, b, c, d);
    let instance = Instance {
        slot: Slot::Number(1),
        node: NodeId([1; 16]),
        is_suspect: false,
        revision: RevisionId(1),
        address: address.into(),
        second: None,
        ports: vec![port],
    };
    Ok(NameChange::Service {
        about: ServiceInfo::default(),
        service: ServiceKey { stack, service },
        instances: vec![instance],
    })
}
