//! Says where services are: the table that ends a deploy, and the URLs below `dunlin ps`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{ListLocations, LocationRow};
use dunlin_gossip::model::is_public;

use crate::client::Client;
use crate::failure::Failure;
use crate::render::table::{Table, cell};

/// How long a deploy waits for the nodes to take its replicas. They need a round trip and a write to disk.
const PLACING_TIMEOUT: Duration = Duration::from_secs(2);
const PLACING_INTERVAL: Duration = Duration::from_millis(40);
/// The most hosts, volumes or URLs in one cell.
const MAX_NAMED: usize = 4;

/// Fetches where the services of a stack are after the write `hlc`, once the nodes have taken the replicas that can
/// start. A failure is only a warning, because the deploy has succeeded anyway.
pub(super) fn fetch_placed(client: &Client, stack: &str, hlc: u64) -> Vec<LocationRow> {
    let client = client.at_least(Some(hlc));
    let started = Instant::now();
    loop {
        let rows = fetch_or_warn(&client, Some(stack.to_owned()));
        if !rows.iter().any(|row| row.placing) || started.elapsed() >= PLACING_TIMEOUT {
            return rows;
        }
        sleep(PLACING_INTERVAL);
    }
}

fn fetch_or_warn(client: &Client, stack: Option<String>) -> Vec<LocationRow> {
    client.get(ListLocations { stack }).unwrap_or_else(|failure| {
        eprintln!("warning: cannot show where the services are: {}", failure.message());
        Vec::new()
    })
}

/// Prints one line for each service of a stack, and then what limits its ports.
pub(super) fn print_table(rows: &[LocationRow]) -> Result<(), Failure> {
    if rows.is_empty() {
        return Ok(());
    }
    let has_data = rows.iter().any(|row| !row.data.is_empty());
    let has_ports = rows.iter().any(|row| !row.ports.is_empty() || !row.routes.is_empty());
    let shown = [true, true, true, has_data, has_ports];
    let head = ["SERVICE", "READY", "HOSTS", "DATA", "URL"].into_iter().zip(shown).filter(|(_, is_shown)| *is_shown);
    let mut table = Table::new(&head.map(|(name, _)| name).collect::<Vec<_>>());
    for row in rows {
        table.row(cells(row).into_iter().zip(shown).filter(|(_, is_shown)| *is_shown).map(|(text, _)| text).collect());
    }
    table.print("")?;
    rows.iter().for_each(print_notes);
    Ok(())
}

/// Says once, at the first deploy of ports without a public address, that dunlin cannot see a NAT that leads to them.
pub(super) fn warn_of_unseen_nat(rows: &[LocationRow], earlier: &[LocationRow]) {
    let is_new = |row: &&LocationRow| earlier.iter().all(|it| it.service != row.service || it.ports.is_empty());
    let has_private_port = |row: &&LocationRow| {
        row.ports.iter().any(|port| {
            let addresses = port.open.iter().flat_map(|open| &open.addresses);
            let addresses: Vec<IpAddr> = addresses.filter_map(|at| Some(at.parse::<SocketAddr>().ok()?.ip())).collect();
            addresses.iter().any(|it| !it.is_loopback()) && !addresses.iter().any(|it| is_public(*it))
        })
    };
    let hosts: BTreeSet<&String> =
        rows.iter().filter(is_new).filter(has_private_port).flat_map(|row| &row.nodes).collect();
    if !hosts.is_empty() {
        let hosts = join(&Vec::from_iter(hosts), ", ");
        eprintln!(
            "note: as with Docker, the ports on {hosts} are public if a router or a cloud forwards the internet there"
        );
    }
}

fn cells(row: &LocationRow) -> [String; 5] {
    let name = row.service.split_once('/').map_or(row.service.as_str(), |(_, name)| name);
    let mut hosts = row.nodes.clone();
    hosts.extend(row.failed_on.iter().map(|node| format!("{node} (failed)")));
    hosts.extend(row.exited_on.iter().map(|node| format!("{node} (exited)")));
    let hosts = if hosts.is_empty() && row.replicas_wanted > 0 { "waiting".to_owned() } else { join(&hosts, ", ") };
    let mut by_node: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for data in &row.data {
        by_node.entry(&data.node).or_default().push(&data.volume);
    }
    let data: Vec<String> =
        by_node.iter().map(|(node, volumes)| format!("{} on {node}", join(volumes, ", "))).collect();
    let ready = if row.replicas_wanted == 0 { String::new() } else { format!("{}/{}", row.ready, row.replicas_wanted) };
    [name, &ready, &hosts, &join(&data, "; "), &describe_urls(row)].map(cell)
}

/// The URLs of a service. One that works only on its own host names that host.
pub(super) fn describe_urls(row: &LocationRow) -> String {
    let urls = row.ports.iter().filter_map(|port| {
        let url = port.url.as_ref()?;
        let is_loopback = |at: &String| at.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback());
        let is_local = port.floating.is_empty() && port.open.iter().all(|open| open.addresses.iter().all(is_loopback));
        let host = port.open.first().filter(|_| is_local && port.open.len() == 1);
        Some(host.map_or_else(|| url.clone(), |host| format!("{url} (on {})", host.node)))
    });
    join(&row.routes.iter().map(|route| route.url.clone()).chain(urls).collect::<Vec<_>>(), " ")
}

/// The limitations of a service's ports and routes, without repetitions.
pub(super) fn notes(row: &LocationRow) -> BTreeSet<&str> {
    let of_routes = row.routes.iter().map(|route| &route.detail).filter(|detail| !detail.is_empty());
    row.ports.iter().flat_map(|port| &port.notes).chain(of_routes).map(String::as_str).collect()
}

fn print_notes(row: &LocationRow) {
    for note in notes(row) {
        eprintln!("note: {}: {note}", row.service);
    }
}

/// Prints the URLs of those of these services that have cluster ports or routes. They go to standard error, so that
/// standard output stays one table.
pub(super) fn print_urls(client: &Client, services: &BTreeSet<&str>) {
    let stacks: BTreeSet<&str> = services.iter().filter_map(|service| Some(service.split_once('/')?.0)).collect();
    let stack = stacks.first().filter(|_| stacks.len() == 1).map(|stack| (*stack).to_owned());
    let mut rows = fetch_or_warn(client, stack);
    rows.retain(|row| services.contains(row.service.as_str()));
    rows.retain(|row| !row.routes.is_empty() || row.ports.iter().any(|port| port.cluster_port));
    let width = rows.iter().map(|row| row.service.len()).max().unwrap_or(0);
    if !rows.is_empty() {
        eprintln!();
    }
    for row in &rows {
        eprintln!("{:width$}  {}", row.service, cell(&describe_urls(row)));
    }
    rows.iter().for_each(print_notes);
}

/// Joins the first few names, and says how many more there are.
fn join(names: &[impl AsRef<str>], separator: &str) -> String {
    let first: Vec<&str> = names.iter().take(MAX_NAMED).map(AsRef::as_ref).collect();
    match names.len() - first.len() {
        0 => first.join(separator),
        more => format!("{} and {more} more", first.join(separator)),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;
    use serde_json::{Value, json};

    use super::*;

    fn cells_of(row: &Value) -> [String; 5] {
        cells(&read_lenient(row))
    }

    #[test]
    fn line_names_hosts_data_and_urls() {
        let row = json!({
            "service": "shop/web", "ready": 5, "replicas_wanted": 6, "nodes": ["a", "b", "c", "d", "e", "f"],
            "data": [{"volume": "shop_pg", "node": "a"}, {"volume": "/srv/up", "node": "a"}],
            "ports": [
                {"url": "http://10.0.0.50", "floating": ["10.0.0.50:80"]},
                {"url": "127.0.0.1:5432", "open": [{"node": "a", "addresses": ["127.0.0.1:5432"]}]},
            ],
        });
        let urls = "http://10.0.0.50 127.0.0.1:5432 (on a)";
        assert_eq!(cells_of(&row), ["web", "5/6", "a, b, c, d and 2 more", "shop_pg, /srv/up on a", urls]);
    }

    #[test]
    fn ended_replicas_are_shown_with_their_hosts() {
        let row = json!({"service": "shop/init", "replicas_wanted": 2, "exited_on": ["a"], "failed_on": ["b"]});
        assert_eq!(cells_of(&row), ["init", "0/2", "b (failed), a (exited)", "-", "-"]);
    }

    #[test]
    fn service_without_a_node_is_shown_as_waiting() {
        let row = json!({"service": "shop/web", "replicas_wanted": 1, "ports": [{"url": null}]});
        assert_eq!(cells_of(&row), ["web", "0/1", "waiting", "-", "-"]);
    }
}
