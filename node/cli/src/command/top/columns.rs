//! The columns of each list, and the cells of one row.

use dunlin_api::{AllocationRow, EventRow, NodeRow, ProblemRow, RolloutRow, ServiceRow, StackRow, VolumeRow};
use dunlin_core::query::CopyStatus;
use dunlin_core::text::{RESTARTING, bytes, cpus, problem_name};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Phase, ServiceKind};

use super::cluster::{Cluster, Resource, Subject};
use super::list::{Item, Tab};
use super::text::{Cell, Clock, Tone, bar, count, fraction, gauge, percent, plain, state};
use crate::command::listing;
use crate::command::volume::describe_copy;
use crate::render;
use crate::render::replica;
use crate::render::table::{self, or_empty, short_id};

/// The headings of a list. The last column takes the remaining width.
pub(super) const fn headings(topic: Tab) -> &'static [&'static str] {
    match topic {
        Tab::Problems => &["SEVERITY", "SUBJECT", "SINCE", "REASON", "WHY"],
        Tab::Stacks => &["STACK", "READY", "PROBLEMS", "SERVICES"],
        Tab::Services => &["SERVICE", "STATE", "READY", "KIND", "PORTS", "DETAIL"],
        Tab::Allocations => &["REPLICA", "STATE", "NODE", "AGE", "RESTARTS", "CPU", "MEMORY", "ENDPOINT", "DETAIL"],
        Tab::Nodes => {
            &["NODE", "STATE", "HEARD", "REPLICAS", "CPU", "MEMORY", "DISK", "LOAD", "RESERVED", "ADDRESS", "SIZE"]
        }
        Tab::Rollouts => &["SERVICE", "STATE", "UPDATED", "PROGRESS", "REVISION", "FROM", "DETAIL"],
        Tab::Events => &["AGE", "LEVEL", "KIND", "SUBJECT", "EVENT"],
        Tab::Volumes => &[
            "VOLUME",
            "NODE",
            "STATE",
            "AGE",
            "STANDBY",
            "BEHIND",
            "CHECKED",
            "HISTORY",
            "PROTECT",
            "SIZE",
            "MOUNTED BY",
            "NOTES",
        ],
    }
}

/// The columns that a narrow terminal drops, the least important first.
pub(super) const OPTIONAL: [&str; 12] = [
    "MOUNTED BY",
    "HISTORY",
    "CHECKED",
    "ENDPOINT",
    "ADDRESS",
    "SIZE",
    "PORTS",
    "FROM",
    "REVISION",
    "KIND",
    "REASON",
    "PROGRESS",
];

/// One cell for each heading; none if the row no longer exists.
pub(super) fn cells(topic: Tab, item: &Item, cluster: &Cluster, clock: &Clock) -> Vec<Cell> {
    let key = match item {
        Item::Row(key) => key,
        Item::Zone(name) => return zone(name, cluster),
    };
    let cells = match topic {
        Tab::Problems => cluster.problems.get(key).map(|row| problem(row, clock)),
        Tab::Stacks => cluster.stacks.get(key).map(|row| stack(row, cluster)),
        Tab::Services => cluster.services.get(key).map(|row| service(row, cluster)),
        Tab::Allocations => cluster.allocations.get(key).map(|row| allocation(row, cluster, clock)),
        Tab::Nodes => cluster.nodes.get(key).map(|row| node(row, cluster)),
        Tab::Rollouts => cluster.rollouts.get(key).map(rollout),
        Tab::Events => cluster.events.get(key).map(|row| event(row, clock)),
        Tab::Volumes => cluster.volumes.as_ref().and_then(|rows| rows.get(key)).map(|row| volume(row, clock)),
    };
    cells.unwrap_or_default()
}

fn problem(row: &ProblemRow, clock: &Clock) -> Vec<Cell> {
    let subject = Tone::of_problem(row).cell(&row.subject);
    let since = plain(clock.age(row.since_ms.unwrap_or(0)));
    vec![
        state(&row.severity, Tone::of_problem(row)),
        subject,
        since,
        plain(problem_name(&row.reason)),
        plain(row.describe()),
    ]
}

fn stack(row: &StackRow, cluster: &Cluster) -> Vec<Cell> {
    let subject = Subject::Stack(row.stack.clone());
    let problems = cluster.problems_of(&subject);
    let worst = problems.first().map(|(_, worst)| Tone::of_problem(worst));
    vec![
        plain(&row.stack),
        fraction(cluster.count_steady(&subject, row.ready), row.replicas_wanted),
        worst.map_or_else(|| plain(""), |tone| tone.cell(problems.len().to_string())),
        row.wave.as_ref().map_or_else(|| plain(row.services.join(", ")), |wave| Tone::Warning.cell(&wave.text)),
    ]
}

fn service(row: &ServiceRow, cluster: &Cluster) -> Vec<Cell> {
    let problems = cluster.problems.values().filter(|problem| problem.subject == row.service);
    let detail = match (problems.min_by_key(|problem| problem.rank), listing::service_detail(row)) {
        (Some(worst), _) => Tone::of_problem(worst).cell(&worst.text),
        (None, detail) if detail == "-" => Tone::Faint.cell(&row.workload),
        (None, detail) => plain(detail),
    };
    vec![
        plain(&row.service),
        service_state(row, cluster),
        readiness(row, cluster),
        plain(&row.kind),
        plain(row.ports.join(",")),
        detail,
    ]
}

pub(super) fn service_state(row: &ServiceRow, cluster: &Cluster) -> Cell {
    if cluster.has_crash_loop(&row.service) {
        Tone::Bad.cell(RESTARTING)
    } else {
        state(&row.state, Tone::of_service(row))
    }
}

/// The ready replicas of a service, or the succeeded slots of a job.
pub(super) fn readiness(row: &ServiceRow, cluster: &Cluster) -> Cell {
    match row.kind() {
        Some(ServiceKind::Job | ServiceKind::GlobalJob) => plain(format!("{}/{}", row.succeeded, row.replicas_wanted)),
        _ => fraction(cluster.count_steady(&Subject::Service(row.service.clone()), row.ready), row.replicas_wanted),
    }
}

fn allocation(row: &AllocationRow, cluster: &Cluster, clock: &Clock) -> Vec<Cell> {
    let usage = cluster.usage.get(&row.id);
    vec![
        plain(&row.replica),
        phase(row, cluster),
        plain(&row.node),
        plain(clock.age(row.since_ms)),
        if row.restarts == 0 { Tone::Plain } else { Tone::Warning }.cell(row.restarts.to_string()),
        plain(usage.map_or_else(String::new, |usage| cpu_percent(usage.cpu_milli))),
        plain(usage.map_or_else(String::new, |usage| table::size(usage.memory_bytes))),
        plain(row.endpoint.join(",")),
        plain(replica::detail(row, clock.now_ms)),
    ]
}

/// A replica's phase. Only a ready replica looks good, and one that restarts without becoming ready looks bad.
pub(super) fn phase(row: &AllocationRow, cluster: &Cluster) -> Cell {
    if cluster.is_looping(row) {
        return Tone::Bad.cell(RESTARTING);
    }
    if row.phase() == Some(Phase::Exited) && row.exit_code == Some(0) {
        return Tone::Faint.cell("succeeded");
    }
    let tone = match Tone::of_replica(row) {
        Tone::Bad if cluster.is_superseded(row) => Tone::Faint,
        Tone::Good | Tone::Warning if !row.ready && row.restarts > 0 => Tone::Bad,
        Tone::Good if !row.ready => Tone::Warning,
        tone => tone,
    };
    tone.cell(replica::state(row))
}

/// Formats thousandths of a CPU as a share of one, as `top` and `docker stats` do.
pub(super) fn cpu_percent(milli: u64) -> String {
    format!("{}.{}%", milli / 10, milli % 10)
}

fn node(row: &NodeRow, cluster: &Cluster) -> Vec<Cell> {
    let indent = if row.zone.is_empty() { "" } else { "  " };
    vec![
        plain(format!("{indent}{}", row.name)),
        Tone::of_member(row.state()).cell(listing::state(row)),
        heard(row, cluster),
        plain(row.replicas.to_string()),
        used(&[row], Resource::Cpu, cluster),
        used(&[row], Resource::Memory, cluster),
        used(&[row], Resource::Disk, cluster),
        load(row, cluster),
        gauge(percent(row.cpu_reserved_milli, row.cpu_milli).max(percent(row.memory_reserved_bytes, row.memory_bytes))),
        plain(&row.address),
        size(row.cpu_milli, row.memory_bytes),
    ]
}

fn used(nodes: &[&NodeRow], resource: Resource, cluster: &Cluster) -> Cell {
    cluster.sum_use(nodes, resource).map_or_else(|| plain(""), |(used, total)| gauge(percent(used, total)))
}

/// A host's load average. It warns above one and a half times the number of processors, which is a guess.
pub(super) fn load(row: &NodeRow, cluster: &Cluster) -> Cell {
    let host = cluster.hosts.get(&row.id);
    let Some((milli, total)) = host.and_then(|host| host.load_milli.zip(host.total)) else { return plain("") };
    let tone = if percent(milli, total.cpu_milli) > 150 { Tone::Warning } else { Tone::Plain };
    tone.cell(format!("{}.{}", milli / 1_000, milli % 1_000 / 100))
}

/// How old the agent's last news from a node was when the agent was last polled.
pub(super) fn heard(row: &NodeRow, cluster: &Cluster) -> Cell {
    match cluster.peers.get(&row.id).and_then(|peer| peer.view_age_ms) {
        _ if row.me => Tone::Faint.cell("this"),
        None => plain(""),
        Some(0..1_000) => plain("<1s"),
        Some(age_ms) => plain(render::span(age_ms / 1_000)),
    }
}

fn size(cpu_milli: u64, memory_bytes: u64) -> Cell {
    Tone::Faint.cell(format!("{} CPU, {}", cpus(cpu_milli), bytes(memory_bytes)))
}

/// The totals of a zone's live nodes.
fn zone(name: &str, cluster: &Cluster) -> Vec<Cell> {
    let all = cluster.nodes_in(name).count();
    let alive: Vec<&NodeRow> = cluster.nodes_in(name).filter(|node| node.state() == Some(MemberState::Alive)).collect();
    let sum = |amount: fn(&NodeRow) -> u64| alive.iter().map(|node| amount(node)).sum::<u64>();
    let cpu_milli = sum(|node| node.cpu_milli);
    let memory_bytes = sum(|node| node.memory_bytes);
    let cpu_reserved = percent(sum(|node| node.cpu_reserved_milli), cpu_milli);
    let memory_reserved = percent(sum(|node| node.memory_reserved_bytes), memory_bytes);
    let nodes = if alive.len() == all {
        Tone::Heading.cell(count(all, "node"))
    } else {
        Tone::Bad.cell(format!("{}/{all} alive", alive.len()))
    };
    vec![
        Tone::Heading.cell(format!("zone {name}")),
        nodes,
        Tone::Plain.cell(""),
        Tone::Heading.cell(alive.iter().map(|node| node.replicas).sum::<usize>().to_string()),
        used(&alive, Resource::Cpu, cluster),
        used(&alive, Resource::Memory, cluster),
        used(&alive, Resource::Disk, cluster),
        Tone::Plain.cell(""),
        gauge(cpu_reserved.max(memory_reserved)),
        Tone::Plain.cell(""),
        size(cpu_milli, memory_bytes),
    ]
}

fn rollout(row: &RolloutRow) -> Vec<Cell> {
    let done = if row.replicas == 0 { 100 } else { 100 * row.updated as u64 / row.replicas as u64 };
    vec![
        plain(&row.service),
        state(&row.state, Tone::of_rollout(row)),
        plain(format!("{}/{}", row.updated, row.replicas)),
        Tone::of_rollout(row).cell(bar(done).text),
        plain(short_id(&row.revision)),
        plain(short_id(or_empty(&row.from))),
        plain(&row.detail),
    ]
}

fn volume(row: &VolumeRow, clock: &Clock) -> Vec<Cell> {
    let [standby, behind, checked, history, protect, size] = describe_copy(row).map(plain);
    let tone = match row.copy_state() {
        Some(CopyStatus::Diverged) => Tone::Bad,
        Some(CopyStatus::Behind | CopyStatus::Copying) => Tone::Warning,
        _ => behind.tone,
    };
    vec![
        plain(&row.volume),
        plain(&row.node),
        state(or_empty(&row.state), Tone::of_member(row.state())),
        plain(clock.age(row.since_ms)),
        standby,
        tone.cell(behind.text),
        checked,
        history,
        protect,
        size,
        plain(row.mounted_by.join(", ")),
        plain(row.notes.join("; ")),
    ]
}

fn event(row: &EventRow, clock: &Clock) -> Vec<Cell> {
    vec![
        plain(clock.age(row.at)),
        state(&row.level, Tone::of_event(row)),
        plain(&row.kind),
        plain(event_subject(row)),
        plain(&row.text),
    ]
}

/// The subject of an event: `shop/web.2 on n3`, `n3`, or nothing.
pub(super) fn event_subject(row: &EventRow) -> String {
    let what = row.replica.as_deref().or(row.service.as_deref());
    match (what.unwrap_or_default(), or_empty(&row.node)) {
        (only, "") | ("", only) => only.to_owned(),
        (what, node) => format!("{what} on {node}"),
    }
}
