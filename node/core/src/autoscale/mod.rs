//! Gives services the size that their load needs.
//!
//! Each node reports its part of a service's load to one node, chosen by hash. That node adds the parts up, and writes
//! the service's size record. Reports are not replicated, so a new decider begins without history and cannot shrink.

mod service;
pub(crate) mod sizes;
pub mod text;
mod trend;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Metric, ServiceKey, SizeDecision, Sizing};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
use serde::{Deserialize, Serialize};
pub use service::{Scaled, find_decider};
use sizes::find_latest;
pub use trend::is_overloaded;
use trend::{Total, Trend, Verdict};

use crate::access::users::is_cut_off;
use crate::contract::LoadSample;
use crate::snapshot::{Batch, Snapshot};

/// The time that one [`LoadSample`] covers.
pub const PERIOD: Duration = Duration::from_secs(5);
/// An older report cannot make a service grow. Its load may have moved to another node, and would count twice.
const CURRENT_FOR: Duration = Duration::from_secs(8);
/// An older report counts as missing. This allows for three lost packets.
const VALID_FOR: Duration = Duration::from_secs(23);
/// The load on a node that is down counts as unknown for this long, because the node may only be cut off.
const MISSED_FOR: Duration = Duration::from_hours(1);
/// A node that is up becomes a problem after this time without a whole report.
const SILENT_FOR: Duration = Duration::from_secs(60);
/// A size record is deleted once its service has lacked `autoscale` for this long.
const UNUSED_FOR: Duration = Duration::from_secs(60);
/// The most decisions in a size record.
const KEPT_DECISIONS: usize = 10;
/// The first byte of a report. The packets of leases begin with 1 or 2.
const REPORT: u8 = 3;

/// One node's part of a service's load.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Report {
    metric: Metric,
    load_milli: u64,
    /// False if a replica or the proxy could not be measured.
    is_whole: bool,
}

/// A service whose size this node decides.
#[derive(Debug, Default)]
struct Watched {
    reports: BTreeMap<NodeId, (Instant, Report)>,
    trend: Trend,
    silent_since: BTreeMap<NodeId, Instant>,
}

impl Watched {
    /// A node whose measurements have long been missing. A new replica has none yet, so only a steady service has one.
    /// The node that the size record has `named` needs no new wait, so that the problem outlasts a change of decider.
    fn find_silent(&mut self, scaled: Scaled<'_>, named: Option<NodeId>, now: Instant) -> Option<NodeId> {
        let mut silent = if scaled.is_steady() { scaled.list_reporters() } else { BTreeSet::new() };
        silent.retain(|node| scaled.view.is_up(*node) && self.reports.get(node).is_none_or(|(_, it)| !it.is_whole));
        track_since(&mut self.silent_since, silent.into_iter(), now);
        let mut silences = self.silent_since.iter().map(|(node, since)| (*node, now.since(*since)));
        silences.find(|(node, length)| named == Some(*node) || *length >= SILENT_FOR).map(|(node, _)| node)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) packets: Vec<(NodeId, Vec<u8>)>,
    pub(crate) batch: Batch,
}

#[derive(Debug, Default)]
pub(crate) struct Autoscaler {
    watched: BTreeMap<ServiceKey, Watched>,
    sampled_at: Option<Instant>,
    down_since: BTreeMap<NodeId, Instant>,
    unused_since: BTreeMap<ServiceKey, Instant>,
}

impl Autoscaler {
    /// Takes a direct message, if it is a report about a service that this node decides.
    pub(crate) fn on_packet(&mut self, from: NodeId, packet: &[u8], now: Instant) {
        if let Some(body) = packet.strip_prefix(&[REPORT])
            && let Ok(((key, report), _)) = codec::decode_known::<(ServiceKey, Report)>(body)
            && let Some(watched) = self.watched.get_mut(&key)
        {
            watched.reports.insert(from, (now, report));
        }
    }

    /// Reports this node's load, and decides the size of this node's services.
    pub(crate) fn on_sample(
        &mut self,
        cluster: Snapshot<'_>,
        sample: &LoadSample,
        now: Instant,
        wall: Wall,
    ) -> Effects {
        let view = cluster.view;
        if self.sampled_at.is_some_and(|at| now.since(at) > VALID_FOR) {
            // The load in the gap is unknown.
            *self = Self::default();
        }
        self.sampled_at = Some(now);
        let down = view.nodes().iter().map(|(node, _)| *node).filter(|node| !view.is_up(*node));
        track_since(&mut self.down_since, down, now);

        let mut effects = Effects { packets: Vec::new(), batch: self.delete_unused(cluster, now) };
        let mut before = core::mem::take(&mut self.watched);
        for scaled in Scaled::list(view).filter(|scaled| scaled.find_hold().is_none()) {
            let Some(decider) = find_decider(view, scaled.key) else { continue };
            let report = make_report(scaled, sample);
            if decider != cluster.me {
                effects.packets.extend(report.map(|report| (decider, codec::encode(&(REPORT, scaled.key, report)))));
            } else if cluster.gossip.is_synced() {
                let mut watched = before.remove(scaled.key).unwrap_or_default();
                watched.reports.extend(report.map(|report| (cluster.me, (now, report))));
                let sizing = self.decide(cluster, scaled, &mut watched, now, wall);
                effects.batch.extend(sizing.map(|it| (RecordId::sizing(scaled.key), Some(codec::encode(&it)))));
                self.watched.insert(scaled.key.clone(), watched);
            }
        }
        effects
    }

    /// The next size record; none if it stays as it is.
    fn decide(
        &self,
        cluster: Snapshot<'_>,
        scaled: Scaled<'_>,
        watched: &mut Watched,
        now: Instant,
        wall: Wall,
    ) -> Option<Sizing> {
        watched.reports.retain(|_, (at, it)| now.since(*at) <= VALID_FOR && it.metric == scaled.policy.metric);
        let total = self.add_up(cluster, scaled, watched, now);
        let verdict = watched.trend.add(total, scaled.size(), &scaled.policy, scaled.target_milli(), now);
        let latest = find_latest(cluster, scaled.key);
        // An operator's size may be on its way to the disk.
        if latest.as_ref() != cluster.view.sizings().get(scaled.key).map(|sizing| &**sizing) {
            return None;
        }
        let before = latest.unwrap_or_else(|| Sizing { replicas: scaled.size(), ..Sizing::default() });
        let mut after = before.clone();
        if before.is_pinned {
            // A later deploy has ended this pin.
            after = Sizing { replicas: cluster.view.find_later_count(scaled.key, &before)?, is_pinned: false, ..after };
        }
        after = apply_verdict(after, scaled, verdict, wall);
        after.unmeasured_on = watched.find_silent(scaled, after.unmeasured_on, now);
        (after != before).then_some(after)
    }

    fn add_up(&self, cluster: Snapshot<'_>, scaled: Scaled<'_>, watched: &Watched, now: Instant) -> Total {
        let mut known = 0_u64;
        let mut whole = (scaled.is_steady() && !is_cut_off(cluster.gossip)).then_some(0_u64);
        for node in scaled.list_reporters() {
            if let Some(since) = self.down_since.get(&node) {
                whole = whole.filter(|_| now.since(*since) > MISSED_FOR);
            } else if let Some((at, report)) = watched.reports.get(&node) {
                known = known.saturating_add(if now.since(*at) <= CURRENT_FOR { report.load_milli } else { 0 });
                whole = whole.filter(|_| report.is_whole).map(|sum| sum.saturating_add(report.load_milli));
            } else {
                whole = None;
            }
        }
        Total { known, whole }
    }

    /// A deploy does not delete a size record itself. The deletion could reach a node first, and shrink the service.
    fn delete_unused(&mut self, cluster: Snapshot<'_>, now: Instant) -> Batch {
        let view = cluster.view;
        let unused = view.sizings().keys().filter(|key| {
            Scaled::find(view, key).is_none()
                && cluster.gossip.is_synced()
                && view.is_stack_intact(&key.stack)
                && view.wave(&key.stack).is_none()
                && find_decider(view, key) == Some(cluster.me)
        });
        track_since(&mut self.unused_since, unused.cloned(), now);
        let due = self.unused_since.iter().filter(|(_, since)| now.since(**since) >= UNUSED_FOR);
        due.map(|(key, _)| (RecordId::sizing(key), None)).collect()
    }
}

/// Keeps only the `present` keys, each with the time of its first appearance.
fn track_since<K: Ord + Clone>(since: &mut BTreeMap<K, Instant>, present: impl Iterator<Item = K>, now: Instant) {
    *since = present.map(|key| (key.clone(), since.get(&key).copied().unwrap_or(now))).collect_map();
}

/// None if this node can see no part of the load.
fn make_report(scaled: Scaled<'_>, sample: &LoadSample) -> Option<Report> {
    let metric = scaled.policy.metric;
    let parts: Vec<Option<u64>> = match metric {
        Metric::Cpu => scaled.list_own().map(|alloc| sample.cpu_milli.get(&alloc).copied()).collect(),
        Metric::Requests => {
            [sample.requests_milli.as_ref().map(|all| all.get(&scaled.key.to_string()).copied().unwrap_or(0))].into()
        }
    };
    let load_milli = parts.iter().flatten().sum();
    (!parts.is_empty()).then(|| Report { metric, load_milli, is_whole: !parts.contains(&None) })
}

fn apply_verdict(mut sizing: Sizing, scaled: Scaled<'_>, verdict: Verdict, at: Wall) -> Sizing {
    let from = scaled.size();
    let (to, load_milli) = match verdict {
        Verdict::Resize { to, load } => (to, load),
        Verdict::AtMaximum { load } if scaled.find_shortfall().is_none() => (from, load),
        Verdict::Calm => return Sizing { is_at_maximum: false, ..sizing },
        Verdict::AtMaximum { .. } | Verdict::Undecided => return sizing,
    };
    let metric = scaled.policy.metric;
    sizing.decisions.push(SizeDecision { at, from, to, metric, load_milli, target_milli: scaled.target_milli() });
    sizing.decisions.drain(..sizing.decisions.len().saturating_sub(KEPT_DECISIONS));
    Sizing { replicas: to, is_at_maximum: to == from, ..sizing }
}
