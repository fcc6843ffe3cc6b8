//! `dunlin network`: the Compose networks, the hosts' subnets, and the cluster's address range.

use std::time::Duration;

use dunlin_api::{GetNetwork, NetworkReport, NetworkRow, SetNetworkPool, read_lenient};

use super::listing::{fetch, show};
use super::{CommandResult, write};
use crate::args::{Listing, Network};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell, or_empty, yes_no};

/// An agent answers a write within 10 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const NO_NETWORK: &str = "no node has the service network; `dunlin status` shows why it is off on this node";

pub(super) fn run(client: &Client, args: &Network) -> CommandResult {
    match args {
        Network::Ls(listing) => {
            let report = fetch(client, GetNetwork, listing)?;
            let has_pools = read_lenient::<NetworkReport>(&report).container_pool.is_some();
            show(&report["networks"], listing, |rows: Vec<NetworkRow>| print_networks(&rows, has_pools))
        }
        Network::Inspect { name, listing } => inspect(client, name, listing),
        Network::Hosts(listing) => show(&fetch(client, GetNetwork, listing)?, listing, print_hosts),
        Network::Pool { range, json } => {
            let written = client.call(SetNetworkPool { range: range.clone() }, WRITE_TIMEOUT)?;
            write::report(&written, &format!("the service network moves to {range}"), *json)
        }
    }
}

fn print_networks(rows: &[NetworkRow], has_pools: bool) -> Result<(), Failure> {
    let mut table = Table::new(&["NETWORK", "INTERNAL", "REPLICAS", "SERVICES"]);
    for row in rows {
        let replicas: usize = row.members.iter().map(|member| member.replicas.len()).sum();
        let services: Vec<&str> = row.members.iter().map(|member| member.service.as_str()).collect();
        table.row(vec![cell(&row.name), yes_no(row.internal), replicas.to_string(), cell(&services.join(", "))]);
    }
    table.print(if has_pools {
        "no networks; `dunlin deploy` creates the networks of a Compose file"
    } else {
        NO_NETWORK
    })
}

fn inspect(client: &Client, name: &str, listing: &Listing) -> CommandResult {
    let report = fetch(client, GetNetwork, listing)?;
    let mut networks = report["networks"].as_array().into_iter().flatten();
    let Some(network) = networks.find(|network| read_lenient::<NetworkRow>(network).name == name) else {
        return Err(Failure::new(
            Kind::Failed,
            format!("there is no network {name}"),
            "`dunlin network ls` lists them",
        ));
    };
    show(network, listing, print_members)
}

fn print_members(network: NetworkRow) -> Result<(), Failure> {
    let mut table = Table::new(&["SERVICE OR REPLICA", "ADDRESS", "NODE", "STATE", "NAMES"]);
    for member in &network.members {
        let stable: Vec<&str> =
            [&member.virtual_address, &member.fixed_address].into_iter().flatten().map(String::as_str).collect();
        table.row(vec![
            cell(&member.service),
            cell(&stable.join(", ")),
            cell(""),
            cell(""),
            cell(&member.names.join(", ")),
        ]);
        for replica in &member.replicas {
            let address = cell(replica.address.as_ref().unwrap_or(&replica.location));
            table.row(vec![
                format!("  {}", cell(&replica.replica)),
                address,
                cell(&replica.node),
                cell(&replica.state),
                cell(""),
            ]);
        }
    }
    table.print("no members")?;
    if network.internal {
        render::print_line("\nThe network is internal: it gives its members no outside access.")?;
    }
    if !network.admitted_hosts.is_empty() {
        let hosts = cell(&Vec::from_iter(network.admitted_hosts).join(", "));
        render::print_line(&format!(
            "\nAll processes on these hosts are members, because a member uses the host's network: {hosts}"
        ))?;
    }
    Ok(())
}

fn print_hosts(report: NetworkReport) -> Result<(), Failure> {
    let mut table = Table::new(&["NODE", "DEVICE", "PORT", "ADDRESS", "SUBNETS"]);
    for host in &report.hosts {
        let lost = host.lost_subnets.iter().map(|subnet| format!("{subnet} (lost)"));
        let subnets: Vec<String> = host.subnets.iter().cloned().chain(lost).collect();
        table.row(vec![
            format!("{}{}", cell(&host.node), if host.down { " (down)" } else { "" }),
            cell(host.device.as_deref().unwrap_or("off")),
            cell(&host.port.map(|port| port.to_string()).unwrap_or_default()),
            cell(or_empty(&host.address)),
            cell(&subnets.join(", ")),
        ]);
    }
    table.print(NO_NETWORK)?;
    match report.container_pool.zip(report.service_pool) {
        Some((containers, services)) => {
            render::print_line(&format!("\nPools: {containers} for containers, {services} for services"))
        }
        None => Ok(()),
    }
}
