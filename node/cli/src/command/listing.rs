//! `dunlin ps`, `nodes`, `services`, `stacks` and `status`, and helpers that all listings share.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use dunlin_api::status::{PeerSnapshot, Trust};
use dunlin_api::{
    AllocationRow, Endpoint, GetStatus, ListAllocations, ListNodes, ListServices, ListStacks, ListUsage, NoBody,
    NodeRow, ServiceRow, StackRow, UsageRow, read_lenient,
};
use dunlin_core::query::ServiceState;
use dunlin_core::text::cpus;
use dunlin_gossip::model::{Phase, ServiceKind};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::CommandResult;
use crate::args::{Listing, Ps};
use crate::client::Client;
use crate::failure::Failure;
use crate::render::table::{Table, cell, or_empty, short_id, size, yes_no};
use crate::render::{self, age};

/// The most nodes whose usage one request may ask for.
const USAGE_NODES: usize = 64;

/// Fetches a JSON document, once the agent has the write that `--at-least` names.
pub(super) fn fetch(
    client: &Client,
    endpoint: impl Endpoint<Body = NoBody>,
    listing: &Listing,
) -> Result<Value, Failure> {
    client.at_least(listing.at_least).get(endpoint.untyped())
}

/// Prints a document as it is for `--json`. Otherwise reads its rows and passes them to `print`.
pub(super) fn show<T: DeserializeOwned + Default>(
    document: &Value,
    listing: &Listing,
    print: impl FnOnce(T) -> Result<(), Failure>,
) -> CommandResult {
    if listing.json { render::json(document) } else { print(read_lenient(document)) }?;
    Ok(ExitCode::SUCCESS)
}

/// Keeps the rows of a JSON list that pass a test, each with all its fields.
pub(super) fn retain_rows<T: DeserializeOwned + Default>(list: &mut Value, mut keep: impl FnMut(&T) -> bool) {
    if let Value::Array(items) = list {
        items.retain(|item| keep(&read_lenient(item)));
    }
}

pub(super) fn nodes(client: &Client, args: &Listing) -> CommandResult {
    let document = fetch(client, ListNodes, args)?;
    show(&document, args, print_nodes)
}

fn print_nodes(rows: Vec<NodeRow>) -> Result<(), Failure> {
    let has_sites = rows.iter().any(|row| !row.site.is_empty() || row.entry);
    let mut head = vec!["NAME", "STATE", "ADDRESS"];
    if has_sites {
        head.extend(["OUTSIDE", "ENTRY", "SITE"]);
    }
    head.extend(["ZONE", "CPU", "MEMORY", "REPLICAS", "ID"]);
    let optional = &["ENTRY", "OUTSIDE", "SITE", "ZONE", "REPLICAS", "ADDRESS", "ID"];
    let mut table = Table::new(&head).optional_columns(optional);
    let tenths = |milli: u64| format!("{}.{}", milli / 1_000, milli % 1_000 / 100);
    for row in &rows {
        let name = format!("{}{}", cell(&row.name), if row.me { " (this)" } else { "" });
        let mut cells = vec![name, state(row), cell(&row.address)];
        if has_sites {
            cells.extend([cell(&row.outside_address), yes_no(row.entry), cell(&row.site)]);
        }
        cells.extend([
            cell(&row.zone),
            format!("{}/{}", tenths(row.cpu_reserved_milli), tenths(row.cpu_milli)),
            format!("{}/{}", size(row.memory_reserved_bytes), size(row.memory_bytes)),
            row.replicas.to_string(),
            short_id(&row.id),
        ]);
        table.row(cells);
    }
    table.print("no nodes")
}

/// Formats a node's state with its flags, such as `alive,cordoned`.
pub(super) fn state(row: &NodeRow) -> String {
    let marks = [(row.drained, ",drained"), (row.cordoned, ",cordoned"), (!row.taints.is_empty(), ",tainted")];
    let state = row.faults.iter().fold(cell(or_empty(&row.state)), |text, fault| text + "," + fault);
    marks.into_iter().filter(|(is_set, _)| *is_set).fold(state, |text, (_, mark)| text + mark)
}

pub(super) fn services(client: &Client, args: &Listing) -> CommandResult {
    show(&fetch(client, ListServices, args)?, args, print_services)
}

fn print_services(rows: Vec<ServiceRow>) -> Result<(), Failure> {
    let head = ["SERVICE", "KIND", "READY", "UPDATED", "REVISION", "PORTS", "RUNS", "DETAIL"];
    let mut table = Table::new(&head).optional_columns(&["PORTS", "RUNS", "UPDATED", "REVISION"]);
    for row in &rows {
        let (kind, done, updated) = match row.kind() {
            Some(ServiceKind::Cron) => (format!("cron, {}", row.state), row.ready, cell("")),
            Some(ServiceKind::Job | ServiceKind::GlobalJob) => {
                (format!("{}, {}", row.kind, row.state), row.succeeded, cell(""))
            }
            _ if row.stopped_replicas.is_some() => (format!("{}, stopped", row.kind), row.ready, cell("")),
            _ if matches!(row.state(), Some(ServiceState::Complete | ServiceState::Failed)) => {
                (format!("{}, {}", row.kind, row.state), row.ready, cell(""))
            }
            _ => (cell(&row.kind), row.ready, row.updated.to_string()),
        };
        table.row(vec![
            cell(&row.service),
            kind,
            format!("{done}/{}", row.replicas_wanted),
            updated,
            short_id(&row.revision),
            cell(&row.ports.join(",")),
            cell(&row.workload),
            service_detail(row),
        ]);
    }
    table.print("no services; deploy some with: dunlin deploy -f compose.yaml")
}

/// Formats why a service's replicas wait. For a cron service, also the next run and the results of the last runs,
/// newest first.
pub(super) fn service_detail(row: &ServiceRow) -> String {
    let next = row.next_run_ms.map(|at| format!("next {}", render::clock(at)));
    let over: Vec<&str> = row.runs.iter().map(|run| run.state.as_str()).collect();
    let last = (!over.is_empty()).then(|| format!("last {}", over.join(", ")));
    let all: Vec<String> = next.into_iter().chain(last).chain(row.waiting.iter().cloned()).collect();
    cell(&all.join("; "))
}

pub(super) fn stacks(client: &Client, args: &Listing) -> CommandResult {
    show(&fetch(client, ListStacks, args)?, args, print_stacks)
}

fn print_stacks(rows: Vec<StackRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["STACK", "READY", "SYNCED", "SERVICES"]);
    for row in &rows {
        let ready = format!("{}/{}", row.ready, row.replicas_wanted);
        table.row(vec![cell(&row.stack), ready, yes_no(row.in_force), cell(&row.services.join(", "))]);
    }
    table.print("no stacks; deploy one with: dunlin deploy -f compose.yaml")?;
    rows.iter().filter_map(|row| row.wave.as_ref()).try_for_each(|wave| render::print_line(&wave.text))
}

pub(super) fn ps(client: &Client, args: &Ps) -> CommandResult {
    let mut document = fetch(client, ListAllocations::matching(&args.what), &args.listing)?;
    if !args.all {
        hide_replaced(&mut document);
    }
    if let Some(what) = &args.what {
        retain_rows(&mut document, |row: &AllocationRow| matches(&row.replica, what));
    }
    show(&document, &args.listing, |rows: Vec<AllocationRow>| {
        let mut rows: Vec<AllocationRow> = rows.into_iter().map(render::replica::with_image_health).collect();
        let count = rows.len();
        if !args.all {
            hide_earlier_runs(&mut rows);
        }
        print_allocations(&rows, &fetch_memory(client, &rows), args.what.as_deref())?;
        if rows.len() < count {
            eprintln!("--all also shows earlier runs of cron services ({} more)", count - rows.len());
        }
        super::locations::print_urls(client, &rows.iter().map(|row| row.service.as_str()).collect());
        super::last_lines::show_allocations(client, rows);
        Ok(())
    })
}

/// The bytes of memory that the running allocations use, by id.
fn fetch_memory(client: &Client, rows: &[AllocationRow]) -> BTreeMap<String, u64> {
    fetch_usage(client, rows).into_iter().map(|(id, sample)| (id, sample.memory_bytes)).collect()
}

/// The latest samples of the running allocations, by id. It lacks those whose node does not answer.
pub(super) fn fetch_usage(client: &Client, rows: &[AllocationRow]) -> BTreeMap<String, UsageRow> {
    let running = rows.iter().filter(|row| row.is_running());
    let running: BTreeMap<&str, &str> = running.map(|row| (row.id.as_str(), row.node_id.as_str())).collect();
    let nodes: BTreeSet<&str> = running.values().copied().collect();
    let mut usage = BTreeMap::new();
    for nodes in Vec::from_iter(nodes).chunks(USAGE_NODES) {
        let samples = client.get(ListUsage { nodes: Some(nodes.join(",")) }).unwrap_or_default();
        usage.extend(samples.into_iter().map(|sample| (sample.allocation.clone(), sample)));
    }
    // A sample outlives its run.
    usage.retain(|id: &String, _| running.contains_key(id.as_str()));
    usage
}

fn print_allocations(
    rows: &[AllocationRow],
    memory: &BTreeMap<String, u64>,
    what: Option<&str>,
) -> Result<(), Failure> {
    let head =
        ["REPLICA", "NODE", "PHASE", "READY", "AGE", "RESTARTS", "RESERVES", "MEMORY", "IMAGE", "ENDPOINT", "DETAIL"];
    let mut table = Table::new(&head).optional_columns(&["RESTARTS", "MEMORY", "IMAGE", "RESERVES"]);
    for row in rows {
        table.row(vec![
            cell(&row.replica),
            cell(&row.node),
            cell(render::replica::state(row)),
            yes_no(row.ready),
            if row.since_ms == 0 { cell("") } else { age(row.since_ms) },
            row.restarts.to_string(),
            reserves(row),
            cell(&memory.get(&row.id).copied().map(size).unwrap_or_default()),
            cell(or_empty(&row.image)),
            cell(&row.endpoint.join(",")),
            detail(row),
        ]);
    }
    table.print(&match what {
        Some(what) => format!("no replica matches {what}; dunlin ps lists all replicas"),
        None => "no replicas; deploy some with: dunlin deploy -f compose.yaml".to_owned(),
    })
}

/// Formats an allocation's detail, or if it has none, a public address on which its ports are not published.
fn detail(row: &AllocationRow) -> String {
    let detail = render::replica::detail(row, render::now_ms());
    match row.closed_addresses.first() {
        Some(address) if detail.is_empty() => format!("closed on public address {address}"),
        Some(_) | None => cell(&detail),
    }
}

/// Formats the CPU and memory reserved on the node, marked `learnt` if the amounts come from measured use.
fn reserves(row: &AllocationRow) -> String {
    match (row.cpu_reserved_milli, row.memory_reserved_bytes) {
        // The allocation has ended.
        (0, 0) => cell(""),
        (milli, memory) => format!("{}/{}{}", cpus(milli), size(memory), if row.learnt { " learnt" } else { "" }),
    }
}

/// Hides allocations that were lost with their node if the replica is ready or has finished elsewhere.
fn hide_replaced(document: &mut Value) {
    let all = read_lenient::<Vec<AllocationRow>>(document).into_iter();
    let replaced: BTreeSet<String> =
        all.filter(|row| row.ready || row.phase() == Some(Phase::Exited)).map(|row| row.replica).collect();
    retain_rows(document, |row: &AllocationRow| !row.is_lost() || !replaced.contains(&row.replica));
}

/// Keeps only the last of the finished runs of each cron service.
fn hide_earlier_runs(rows: &mut Vec<AllocationRow>) {
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    for row in rows.iter() {
        if let Some(due) = finished_run(row) {
            let latest = last.entry(row.service.clone()).or_default();
            *latest = due.max(*latest);
        }
    }
    rows.retain(|row| finished_run(row).is_none_or(|due| last.get(&row.service) == Some(&due)));
}

/// When the run of a cron service was due, if this row is a finished slot of it.
fn finished_run(row: &AllocationRow) -> Option<u64> {
    let slot = row.replica.strip_prefix(&row.service)?.strip_prefix('.')?;
    // The slot of a global job has the name of its node.
    if row.ended_ms.is_none() || slot == row.node {
        return None;
    }
    slot.split_once('-')?.0.parse().ok()
}

/// True if `what` names this replica (`shop/web.3`), its service or its stack. The stack prefix is optional.
pub(super) fn matches(replica: &str, what: &str) -> bool {
    let (stack, rest) = replica.split_once('/').unwrap_or(("", replica));
    let service = rest.rsplit_once('.').map_or(rest, |(service, _)| service);
    what == stack || what == service || what == rest || what == replica || what == format!("{stack}/{service}")
}

/// The status fields that only `--json` prints: counters and values meant for programs.
const JSON_ONLY_FIELDS: [&str; 16] = [
    "clock",
    "counts",
    "disk",
    "dns",
    "flow",
    "frames_received",
    "frames_sent",
    "generation",
    "network",
    "network_packets",
    "network_quic",
    "queues",
    "quic",
    "started_ms",
    "turns",
    "wall_ms",
];

/// The fields of the status under their headings, in the order of the output.
const STATUS_GROUPS: [(&str, &[&str]); 5] = [
    ("Node", &["name", "node", "failed", "adopted", "allocations"]),
    ("Cluster", &["cluster", "members", "replicas_wanted", "replicas_ready", "waiting", "waves", "trust"]),
    ("Network", &["service_network", "links", "clock_offset_ms", "renewals"]),
    ("Replicated state", &["synced", "state_hash", "records", "differs_ms", "conflicts", "unreadable", "left_out"]),
    ("Voters", &["voters", "voters_version", "voters_trouble", "leases"]),
];

/// Prints every field that the agent sends, also one that this build does not know.
pub(super) fn status(client: &Client, args: &Listing) -> CommandResult {
    let value = fetch(client, GetStatus, args)?;
    if args.json {
        render::json(&value)?;
        return Ok(ExitCode::SUCCESS);
    }
    let Value::Object(fields) = &value else { return render::json(&value).map(|()| ExitCode::SUCCESS) };
    render::print_line(&format_status(fields))?;
    print_peers(&read_lenient::<Vec<PeerSnapshot>>(&value["peers"]))
}

/// Formats the fields of a status in groups. Those of a newer agent come last.
fn format_status(fields: &Map<String, Value>) -> String {
    let mut others: Vec<&str> = fields.keys().map(String::as_str).collect();
    others.retain(|key| *key != "peers" && !JSON_ONLY_FIELDS.contains(key));
    others.retain(|key| !STATUS_GROUPS.iter().any(|(_, keys)| keys.contains(key)));
    let mut blocks = Vec::new();
    for (title, keys) in STATUS_GROUPS.into_iter().chain([("Other", others.as_slice())]) {
        let lines: Vec<String> = keys.iter().filter_map(|key| Some(format_field(key, fields.get(*key)?))).collect();
        if !lines.is_empty() {
            blocks.push(format!("{title}\n{}", lines.join("\n")));
        }
    }
    blocks.join("\n\n")
}

fn format_field(key: &str, field: &Value) -> String {
    let label = match key {
        "node" | "cluster" => "id",
        "failed" => "disk",
        "adopted" => "startup",
        "allocations" => "replicas",
        "waiting" => "without a host",
        "trust" => "certificate",
        "clock_offset_ms" => "clock offset",
        "renewals" => "rejoins",
        "differs_ms" => "peers agree",
        _ => key,
    };
    let shown = match (key, field) {
        ("failed", Value::Bool(has_failed)) => cell(if *has_failed { "failed" } else { "ok" }),
        ("adopted", Value::Bool(is_done)) => cell(if *is_done { "done" } else { "looking for running replicas" }),
        ("allocations" | "members", Value::Object(counts)) => format_counts(counts),
        ("trust", _) => format_certificate(&read_lenient(field)),
        ("service_network", _) => service_network(field),
        ("clock_offset_ms", Value::Number(ms)) => format!("{ms}ms"),
        ("differs_ms", _) => field.as_u64().map_or_else(|| yes_no(true), |ms| format!("not for {}s", ms / 1_000)),
        (_, Value::Object(_)) => cell(&format_object(field)),
        _ => any_text(field),
    };
    format!("  {:<16} {shown}", label.replace('_', " "))
}

/// Formats the counts that are not zero: `2 alive, 1 down`.
fn format_counts(counts: &Map<String, Value>) -> String {
    let parts = counts.iter().filter(|(_, count)| **count != 0).map(|(state, count)| format!("{count} {state}"));
    cell(&parts.collect::<Vec<_>>().join(", "))
}

fn format_certificate(trust: &Trust) -> String {
    let rotation = if trust.authorities > 1 { "; the CA is being rotated" } else { "" };
    format!(
        "valid until {:.10}, CA {}{rotation}",
        render::clock(trust.certificate_until_ms),
        short_id(&trust.authority)
    )
}

/// The kind of the node's tunnel and the reason for it, then those of its details that are set.
fn service_network(network: &Value) -> String {
    let details = ["device", "address", "failure"].map(|key| Some(format!("; {key} {}", network[key].as_str()?)));
    let details: String = details.into_iter().flatten().collect();
    format!("{} ({}){details}", any_text(&network["kind"]), any_text(&network["reason"]))
}

/// Formats any JSON value as text, with `-` for null or empty.
fn any_text(value: &Value) -> String {
    match value {
        Value::String(text) => cell(text),
        Value::Number(number) => number.to_string(),
        Value::Bool(flag) => yes_no(*flag),
        Value::Array(items) => {
            let item = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
            cell(&items.iter().map(item).collect::<Vec<_>>().join(","))
        }
        Value::Null | Value::Object(_) => cell(""),
    }
}

/// Formats the fields of an object on one line.
fn format_object(object: &Value) -> String {
    let part = |(key, value): (&String, &Value)| {
        let shown = if value.is_object() { format!("({})", format_object(value)) } else { any_text(value) };
        format!("{key} {shown}")
    };
    object.as_object().into_iter().flatten().map(part).collect::<Vec<_>>().join(", ")
}

/// Prints the table of this node's peers.
fn print_peers(rows: &[PeerSnapshot]) -> CommandResult {
    if rows.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    render::print_line("")?;
    let mut table = Table::new(&["PEER", "STATE", "SINCE", "HEARD", "CLOCK", "RTT", "SUSPICIONS", "FLAPS"]);
    for row in rows {
        let measured = |text: Option<String>| cell(&text.unwrap_or_default());
        table.row(vec![
            cell(&row.node),
            cell(&row.state),
            measured(row.since_ms.map(age)),
            measured(row.view_age_ms.map(|ms| format!("{ms}ms"))),
            measured(row.clock_offset_ms.map(|ms| format!("{ms}ms"))),
            measured(row.rtt_us.map(|us| format!("{us}us"))),
            row.suspicions.to_string(),
            row.flaps.to_string(),
        ]);
    }
    table.print("")?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replica_matches_its_stack_service_and_own_name() {
        for what in ["shop", "web", "web.3", "shop/web", "shop/web.3"] {
            assert!(matches("shop/web.3", what), "{what}");
        }
        for what in ["we", "web.2", "other/web", "sho", "3"] {
            assert!(!matches("shop/web.3", what), "{what}");
        }
    }

    #[test]
    fn service_detail_shows_schedule_and_wait_reason() {
        let runs = json!([{"state": "succeeded"}, {"state": "failed"}]);
        let row = json!({"next_run_ms": 0, "runs": runs, "waiting": ["2 nodes: no container engine"]});
        let all = "next 1970-01-01T00:00:00.000Z; last succeeded, failed; 2 nodes: no container engine";
        assert_eq!(service_detail(&read_lenient::<ServiceRow>(&row)), all);
        assert_eq!(service_detail(&ServiceRow::default()), "-");
    }

    #[test]
    fn every_status_field_has_a_group_and_unknown_ones_come_last() {
        let mut status = json!(dunlin_api::status::StatusSnapshot::default());
        status["added_later"] = json!(7);
        let text = format_status(status.as_object().expect("an object"));
        assert!(text.starts_with("Node\n  name "), "{text}");
        assert!(text.ends_with("\n\nOther\n  added later      7"), "{text}");
    }

    #[test]
    fn status_shows_words_and_units_instead_of_raw_fields() {
        let trust = json!({"authority": "0123456789", "authorities": 2, "moved": 1, "certificate_until_ms": 0});
        for (key, field, expected) in [
            ("failed", json!(false), "disk             ok"),
            ("members", json!({"alive": 2, "down": 1, "left": 0}), "members          2 alive, 1 down"),
            ("differs_ms", json!(null), "peers agree      yes"),
            ("differs_ms", json!(7_200), "peers agree      not for 7s"),
            ("trust", trust, "certificate      valid until 1970-01-01, CA 01234567; the CA is being rotated"),
        ] {
            assert_eq!(format_field(key, &field).trim_start(), expected);
        }
    }

    #[test]
    fn cron_service_shows_its_active_runs_and_the_last_finished_one() {
        let row = |replica: &str, ended_ms: Option<u64>| AllocationRow {
            replica: replica.to_owned(),
            service: replica[..3].to_owned(),
            ended_ms,
            ..AllocationRow::default()
        };
        let finished = ["s/a.90-1", "s/a.100-1", "s/a.100-2", "s/b.90-1", "s/j.1", "s/j.2"];
        let mut rows = Vec::from(finished.map(|replica| row(replica, Some(1))));
        rows.push(row("s/a.80-1", None));
        let expected = rows[1..].to_vec();
        hide_earlier_runs(&mut rows);
        assert_eq!(rows, expected);
    }

    #[test]
    fn memory_is_fetched_only_for_running_allocations() {
        let dir = tempfile::tempdir().expect("a folder");
        let sample = |id: &str| json!({"allocation": id, "cpu_milli": 1, "memory_bytes": 7, "at_ms": 1});
        let samples = json!([sample("1"), sample("2")]).to_string();
        let _requests = crate::command::tests::agent(dir.path(), move |_| Some(samples.clone()));
        let rows = json!([{"id": "1", "phase": "running"}, {"id": "2", "phase": "exited"}]);
        let memory = fetch_memory(&crate::client::local(dir.path()), &read_lenient::<Vec<AllocationRow>>(&rows));
        assert_eq!(memory, BTreeMap::from([("1".to_owned(), 7)]));
    }

    #[test]
    fn retained_rows_keep_their_unknown_fields() {
        let mut list = json!([{"name": "oslo", "rack": 3}, {"name": "rome"}]);
        retain_rows(&mut list, |row: &NodeRow| row.name == "oslo");
        assert_eq!(list, json!([{"name": "oslo", "rack": 3}]));
    }

    #[test]
    fn lost_allocation_is_shown_until_replaced() {
        let row = |replica: &str, phase: &str, ready: bool| json!({"replica": replica, "phase": phase, "ready": ready});
        let mut rows = vec![row("shop/web.1", "lost", false), row("shop/web.2", "lost", false)];
        rows.extend([row("shop/web.1", "healthy", true), row("shop/web.2", "starting", false)]);
        let mut document = json!(rows);
        hide_replaced(&mut document);
        let left = read_lenient::<Vec<AllocationRow>>(&document);
        let left: Vec<String> = left.iter().map(|row| format!("{} {}", row.replica, row.phase)).collect();
        assert_eq!(left, ["shop/web.2 lost", "shop/web.1 healthy", "shop/web.2 starting"]);
    }
}
