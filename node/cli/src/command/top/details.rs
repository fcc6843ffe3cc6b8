//! The page that `d` opens: a subject's problems first, then its fields, its rollout or placement, and its events.

use dunlin_api::{AllocationRow, Explained, NodeRow, RolloutRow, ServiceRow, StackRow};
use dunlin_core::text::{bytes, cpus};
use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::Phase;

use super::cluster::{Cluster, Resource, Subject, Target};
use super::columns::{self, cpu_percent};
use super::list::natural_key;
use super::page::{PageLine, add_section, align, field};
use super::text::{Cell, Clock, Tone, bar, fraction, percent, plain, state};
use crate::command::{listing, locations, placement};
use crate::render;
use crate::render::table::{or_empty, short_id, yes_no};

/// The most events, nodes or replicas in a section. The lists show all.
const MAX_SECTION_ROWS: usize = 20;

pub(super) fn describe(
    target: &Target,
    explanation: Option<&Explained>,
    cluster: &Cluster,
    clock: &Clock,
) -> Vec<PageLine> {
    let subject = &target.subject;
    let mut page = Vec::new();
    add_section(&mut page, "Problems", problems(subject, cluster, clock));
    match subject {
        Subject::Cluster | Subject::Zone { .. } => {}
        Subject::Stack(name) => add_section(
            &mut page,
            "Stack",
            cluster.stacks.get(&**name).map_or_else(Vec::new, |row| stack(row, cluster)),
        ),
        Subject::Service(name) => {
            add_section(
                &mut page,
                "Service",
                cluster.services.get(&**name).map_or_else(Vec::new, |row| service(row, cluster)),
            );
            if let Some(row) = cluster.rollouts.get(&**name) {
                add_rollout(&mut page, row, clock);
            }
        }
        Subject::Replica { .. } => {
            for (_, row) in cluster.allocations_of(subject) {
                add_section(&mut page, "Replica", allocation(row, cluster, clock));
            }
            add_section(&mut page, "Nodes, if it were placed now", explanation.map_or_else(Vec::new, candidates));
        }
        Subject::Node(name) => {
            add_section(&mut page, "Node", cluster.node_named(name).map_or_else(Vec::new, |row| node(row, cluster)));
        }
    }
    if !matches!(subject, Subject::Replica { .. }) {
        add_section(&mut page, "Replicas that are not ready", unready(subject, cluster));
    }
    add_section(&mut page, "Events, newest first", events(subject, cluster, clock));
    if page.is_empty() {
        page.push(vec![Tone::Faint.cell("No problems and no events.")]);
    }
    page
}

/// A time with its age.
fn moment(at_ms: u64, clock: &Clock) -> Cell {
    plain(if at_ms == 0 { String::new() } else { format!("{} ago, {}", clock.age(at_ms), render::clock(at_ms)) })
}

/// Lines for the fields that have a value.
fn fields<const N: usize>(all: [(&str, Cell); N]) -> Vec<PageLine> {
    all.into_iter().filter(|(_, value)| value.text != "-").map(|(name, value)| field(name, value)).collect()
}

fn problems(subject: &Subject, cluster: &Cluster, clock: &Clock) -> Vec<PageLine> {
    let rows = cluster.problems_of(subject).into_iter().take(MAX_SECTION_ROWS);
    rows.flat_map(|(_, row)| {
        fields([
            (&row.reason, Tone::of_problem(row).cell(format!("{}: {}", row.subject, row.describe()))),
            ("  since", moment(row.since_ms.unwrap_or(0), clock)),
            ("  try", plain(&row.remedy)),
        ])
    })
    .collect()
}

fn stack(row: &StackRow, cluster: &Cluster) -> Vec<PageLine> {
    fields([
        ("ready", fraction(cluster.count_steady(&Subject::Stack(row.stack.clone()), row.ready), row.replicas_wanted)),
        ("synced", plain(yes_no(row.in_force))),
        ("services", plain(row.services.join(", "))),
        ("first wave", plain(row.wave.as_ref().map_or("", |wave| &wave.text))),
    ])
}

fn service(row: &ServiceRow, cluster: &Cluster) -> Vec<PageLine> {
    let location = cluster.locations.iter().find(|location| location.service == row.service);
    let autoscale = row.autoscale.map(|range| {
        let hold = if range.pinned { "; scaled by hand, so off until the next deploy" } else { "" };
        format!("{} to {} replicas{hold}", range.min, range.max)
    });
    fields([
        ("state", columns::service_state(row, cluster)),
        ("ready", columns::readiness(row, cluster)),
        ("autoscale", plain(autoscale.unwrap_or_default())),
        ("kind", plain(&row.kind)),
        ("runs", plain(&row.workload)),
        ("ports", plain(row.ports.join(", "))),
        ("url", plain(location.map(locations::describe_urls).unwrap_or_default())),
        ("note", plain(Vec::from_iter(location.map(locations::notes).unwrap_or_default()).join("; "))),
        ("detail", plain(listing::service_detail(row))),
    ])
}

fn add_rollout(page: &mut Vec<PageLine>, row: &RolloutRow, clock: &Clock) {
    let lines = fields([
        ("state", state(&row.state, Tone::of_rollout(row))),
        ("updated", plain(format!("{}/{}", row.updated, row.replicas))),
        ("order", plain(&row.order)),
        ("on failure", plain(&row.on_failure)),
        ("detail", plain(&row.detail)),
    ]);
    add_section(page, "Rollout", lines);
    let failures = row.failures.iter().map(|failure| {
        let what = format!("{} on {}", failure.replica, failure.node);
        vec![plain(clock.age(failure.at_ms)), plain(what), Tone::Bad.cell(&failure.reason)]
    });
    add_section(page, "Failures", align(failures.collect()));
    let revisions = row.revisions.iter().map(|kept| {
        vec![plain(short_id(&kept.revision)), plain(&kept.state), plain(clock.age(kept.at_ms)), plain(&kept.workload)]
    });
    add_section(page, "Revisions", align(revisions.collect()));
}

fn allocation(row: &AllocationRow, cluster: &Cluster, clock: &Clock) -> Vec<PageLine> {
    let usage = cluster.usage.get(&row.id);
    let usage = usage.map(|used| format!("{} of a CPU, {}", cpu_percent(used.cpu_milli), bytes(used.memory_bytes)));
    fields([
        ("state", columns::phase(row, cluster)),
        ("detail", plain(render::replica::detail(row, clock.now_ms))),
        ("ready", plain(yes_no(row.ready && !cluster.is_looping(row)))),
        ("node", plain(&row.node)),
        ("assigned", moment(row.since_ms, clock)),
        ("restarts", plain(row.restarts.to_string())),
        ("ended", moment(row.ended_ms.unwrap_or(0), clock)),
        ("exit code", plain(row.exit_code.map_or_else(String::new, |code| code.to_string()))),
        ("uses", plain(usage.unwrap_or_default())),
        ("reserves", plain(format!("{} CPU, {}", cpus(row.cpu_reserved_milli), bytes(row.memory_reserved_bytes)))),
        ("endpoints", plain(row.endpoint.join(", "))),
        ("address", plain(row.network_address.clone().unwrap_or_default())),
        ("revision", plain(short_id(&row.revision))),
        ("id", plain(&row.id)),
    ])
}

fn candidates(explanation: &Explained) -> Vec<PageLine> {
    let mut lines = fields([
        ("asks for", plain(explanation.asks.join(", "))),
        ("blocked", plain(explanation.waits.clone().unwrap_or_default())),
    ]);
    lines.extend(explanation.nodes.iter().take(MAX_SECTION_ROWS).map(|row| {
        let tone = if row.refused.is_some() { Tone::Warning } else { Tone::Plain };
        field(&row.node, tone.cell(placement::score_or_reason(row)))
    }));
    add_remainder(&mut lines, explanation.nodes.len());
    lines
}

fn node(row: &NodeRow, cluster: &Cluster) -> Vec<PageLine> {
    let meter = |amounts: Option<(u64, u64)>, format: fn(u64) -> String| {
        let Some((part, all)) = amounts else { return plain("") };
        let bar = bar(percent(part, all));
        bar.tone.cell(format!("{}  {} of {}", bar.text, format(part), format(all)))
    };
    let labels = row.labels.iter().map(|(key, value)| format!("{key}={value}"));
    fields([
        ("state", Tone::of_member(row.state()).cell(listing::state(row))),
        ("heard", columns::heard(row, cluster)),
        ("address", plain(&row.address)),
        ("replicas", plain(row.replicas.to_string())),
        ("CPU", meter(cluster.sum_use(&[row], Resource::Cpu), cpus)),
        ("CPU reserved", meter(Some((row.cpu_reserved_milli, row.cpu_milli)), cpus)),
        ("memory", meter(cluster.sum_use(&[row], Resource::Memory), bytes)),
        ("memory reserved", meter(Some((row.memory_reserved_bytes, row.memory_bytes)), bytes)),
        ("disk", meter(cluster.sum_use(&[row], Resource::Disk), bytes)),
        ("load", columns::load(row, cluster)),
        ("labels", plain(labels.collect::<Vec<_>>().join(", "))),
        ("taints", plain(row.taints.join(", "))),
        ("version", plain(&row.version)),
        ("id", plain(&row.id)),
    ])
}

fn unready(subject: &Subject, cluster: &Cluster) -> Vec<PageLine> {
    let mut rows = cluster.allocations_of(subject);
    rows.retain(|(_, row)| {
        (!row.ready || cluster.is_looping(row)) && row.phase() != Some(Phase::Exited) && !cluster.is_superseded(row)
    });
    rows.sort_by_key(|&(_, row)| natural_key(&row.replica));
    let shown = rows.iter().take(MAX_SECTION_ROWS);
    let lines = shown
        .map(|(_, row)| vec![plain(&row.replica), columns::phase(row, cluster), plain(&row.node), plain(&row.detail)]);
    let mut lines = align(lines.collect());
    add_remainder(&mut lines, rows.len());
    lines
}

fn add_remainder(lines: &mut Vec<PageLine>, total: usize) {
    if total > MAX_SECTION_ROWS {
        lines.push(vec![Tone::Faint.cell(format!("  and {} more", total - MAX_SECTION_ROWS))]);
    }
}

fn events(subject: &Subject, cluster: &Cluster, clock: &Clock) -> Vec<PageLine> {
    let rows = cluster
        .events
        .values()
        .rev()
        .filter(|row| subject.covers(or_empty(&row.service), or_empty(&row.replica), or_empty(&row.node)));
    let lines = rows.take(MAX_SECTION_ROWS).map(|row| {
        let tone = if row.level() == Some(NoticeLevel::Info) { Tone::Plain } else { Tone::of_event(row) };
        vec![Tone::Faint.cell(clock.age(row.at)), plain(columns::event_subject(row)), tone.cell(&row.text)]
    });
    align(lines.collect())
}
