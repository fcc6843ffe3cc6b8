//! Keeps a second copy of each group of data on this node, and puts away the data whose home it has ceased to be.
//!
//! Only the home writes a group's record. It feeds the standby that the record names, once that record is on its disk.
//! `docs/src/design/standbys.md` has the invariants.

pub(crate) mod advice;
mod feed;
pub(crate) mod old_data;
mod plan;
mod readiness;
pub(crate) mod scope;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataGroup, GroupId, ServiceKey, ServiceSpec, VolumeName};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
pub use feed::{BOOT_WAIT, MAX_LAG, STANDBY_PATIENCE};
use feed::{Feed, Tick};
use old_data::OldDataKeeper;
use plan::Plan;

use crate::contract::{CopyCommand, CopyReport, FeedOutcome};
use crate::data::moves::Mover;
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;

/// The shortest pause between two updates.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// The pause between updates while this node has a group.
const TICK: Duration = Duration::from_secs(2);
/// The groups are formed again this often, because they also depend on which nodes there are.
const PLAN_PAUSE: Duration = Duration::from_secs(10);
/// The most characters of a reason in a record.
const MAX_REASON: usize = 300;

fn shorten(text: &str) -> String {
    text.chars().take(MAX_REASON).collect()
}

/// The work that an update leaves to the engine.
#[derive(Debug, Default)]
pub(crate) struct CopyEffects {
    pub(crate) commands: Vec<CopyCommand>,
    /// The engine passes the result of this write to [`Protector::record_write`].
    pub(crate) batch: Batch,
}

/// The groups whose home this node is, and its old data.
#[derive(Clone, Debug)]
pub(crate) struct Protector {
    booted: Instant,
    /// The groups as they should be. None before the first update.
    plans: Option<Vec<Plan>>,
    planned_at: Instant,
    /// True if a home, a service or a record about copies has changed since.
    is_stale: bool,
    feeds: BTreeMap<GroupId, Feed>,
    /// The number of feeds that were started since the boot.
    attempts: u64,
    /// The data that cannot be copied, each with the reason.
    excluded: BTreeMap<VolumeName, String>,
    old_data: OldDataKeeper,
    /// The last write. The view shows it only once it is on the disk.
    writing: Option<PersistSeq>,
    updated_at: Instant,
    due: Option<Instant>,
}

impl Protector {
    pub(crate) fn new(view: &View, now: Instant) -> Self {
        let own = view.data_groups().values().filter(|group| group.home == view.me());
        Self {
            booted: now,
            plans: None,
            planned_at: now,
            is_stale: true,
            feeds: BTreeMap::new(),
            attempts: 0,
            excluded: own.flat_map(|group| group.excluded.clone()).collect_map(),
            old_data: OldDataKeeper::new(view),
            writing: None,
            updated_at: now,
            due: None,
        }
    }

    /// Records that a home, a service, an order or a record about copies has changed.
    pub(crate) const fn mark_changed(&mut self) {
        self.is_stale = true;
    }

    /// Makes an update due without the usual pause.
    pub(crate) const fn wake(&mut self, now: Instant) {
        self.mark_changed();
        self.due = Some(now);
    }

    /// Records that an operator has set a level. The data that could not be copied gets another try.
    pub(crate) fn on_protection(&mut self) {
        self.excluded.clear();
        self.feeds.values_mut().for_each(Feed::forget_refusals);
        self.mark_changed();
    }

    pub(crate) fn next_deadline(&self, view: &View) -> Option<Instant> {
        let has_work = self.is_stale && !(view.copies.is_empty() && self.feeds.is_empty());
        has_work.then(|| self.updated_at + SHORT_PAUSE).into_iter().chain(self.due).min()
    }

    /// True if a service must not start with this node's data, because the standby has, or may have, a later state,
    /// or because this node is still putting that data away as old.
    pub(crate) fn holds(&self, view: &View, service: &ServiceKey, spec: &ServiceSpec, now: Instant) -> bool {
        let ties = view.ties(service, spec);
        let is_used = |group: &DataGroup| ties.iter().any(|name| group.members.contains_key(name));
        self.old_data.is_putting_away(&ties)
            || (!planted(Bug::StartsBeforeStandbyAnswers) && self.doubtful_groups(view, now).any(is_used))
    }

    /// This node's groups of which the standby has, or may have, a later state.
    pub(crate) fn doubtful_groups<'a>(&'a self, view: &'a View, now: Instant) -> impl Iterator<Item = &'a DataGroup> {
        let own = view.groups_on(view.me()).filter(|(_, group)| group.standby.is_some());
        let held = own.filter(move |(id, _)| match self.feeds.get(id) {
            Some(feed) => feed.holds_services(),
            None if self.plans.is_none() => now < self.booted + BOOT_WAIT,
            // A node that has returned to a snapshot learns of its groups from others.
            None => self.is_stale,
        });
        held.map(|(_, group)| group)
    }

    /// True if the standby of a group is known to have a cut from this moment or later.
    pub(crate) fn has_cut_since(&self, group: GroupId, moment: Instant) -> bool {
        self.feeds.get(&group).is_some_and(|feed| feed.last_cut >= Some(moment))
    }

    /// True if a node gets the cuts of a group now. Its copy counts as current for a minute without any.
    pub(crate) fn is_feeding(&self, group: GroupId, standby: NodeId) -> bool {
        self.feeds.get(&group).is_some_and(|feed| feed.is_feeding(standby)) || planted(Bug::ArmedBeforeCut)
    }

    /// Records a report of the shell. [`Self::update`] acts on it.
    pub(crate) fn on_report(&mut self, view: &View, report: CopyReport, now: Instant) {
        let is_news = match report {
            CopyReport::OldData(id, outcome) => {
                self.old_data.on_report(id, outcome);
                true
            }
            CopyReport::Inspected(..) | CopyReport::SavingBefore(..) | CopyReport::SavedBefore(..) => false,
            CopyReport::Marked(names) => {
                self.old_data.on_marked(names);
                true
            }
            CopyReport::EditsRenamed(path) => {
                self.old_data.on_renamed(path);
                true
            }
            CopyReport::SetAside(point) => {
                self.old_data.on_point(point);
                true
            }
            CopyReport::Retired(group, result) => self.old_data.on_retired(group, result),
            CopyReport::Prepared(request, readiness) => {
                let Some(feed) = self.feeds.get_mut(&request.group) else { return };
                feed.on_prepared(view, &request, readiness, now);
                true
            }
            CopyReport::Feed { group, attempt, outcome } => {
                let Some(feed) = self.feeds.get_mut(&group).filter(|feed| feed.is_running(attempt)) else { return };
                if let FeedOutcome::Excluded(volume, why) = &outcome {
                    self.excluded.insert(volume.clone(), shorten(why));
                    self.is_stale = true;
                }
                feed.on_outcome(outcome, now)
            }
        };
        if is_news {
            self.due = Some(now);
        }
    }

    /// Records why a group's containers cannot be kept under the lease. That disarms the group for a minute.
    pub(crate) fn on_unguarded(&mut self, group: GroupId, why: &str, now: Instant) {
        if let Some(feed) = self.feeds.get_mut(&group) {
            feed.on_unguarded(why, now);
            self.due = Some(now);
        }
    }

    pub(crate) const fn record_write(&mut self, seq: PersistSeq) {
        self.writing = Some(seq);
    }

    /// Brings the groups, their feeds and the old data up to date, if that is due. `durable` is the newest write that
    /// is on the disk.
    pub(crate) fn update(
        &mut self,
        cluster: Snapshot<'_>,
        mover: &Mover,
        durable: Option<PersistSeq>,
        now: Instant,
        wall: Wall,
    ) -> CopyEffects {
        let mut effects = CopyEffects::default();
        let view = cluster.view;
        if self.next_deadline(view).is_none_or(|at| at > now) {
            return effects;
        }
        self.updated_at = now;
        self.due = Some(now + SHORT_PAUSE);
        if self.writing > durable || !cluster.gossip.is_synced() {
            return effects;
        }
        let is_first = self.plans.is_none();
        if core::mem::take(&mut self.is_stale) || self.planned_at + PLAN_PAUSE <= now || self.writing.take().is_some() {
            self.replan(cluster, wall, &mut effects);
            self.planned_at = now;
        }
        for plan in self.plans.iter().flatten() {
            let record = view.data_groups().get(&plan.id);
            let feed = self.feeds.entry(plan.id).or_insert_with(|| {
                let is_learnt_late = !is_first && record.is_some_and(|record| record.members == plan.members);
                Feed::new(cluster, plan, self.booted, if is_learnt_late { now } else { self.booted }, now)
            });
            let attempts = &mut self.attempts;
            let mut tick = Tick { cluster, mover, plan, record, attempts, commands: &mut effects.commands, now, wall };
            let wanted = feed.update(&mut tick);
            if record != Some(&wanted) {
                effects.batch.push((RecordId::data_group(plan.id), Some(codec::encode(&wanted))));
            }
        }
        let has_old_data = self.old_data.update(cluster, now, &mut effects);
        let has_data = view.volumes_on(cluster.me).next().is_some();
        if effects.batch.is_empty() && !self.feeds.values().any(Feed::is_waiting) {
            let pause = if has_old_data || !self.feeds.is_empty() { TICK } else { PLAN_PAUSE };
            self.due = (has_old_data || (has_data && !view.copies.is_empty())).then(|| now + pause);
        }
        effects
    }

    fn replan(&mut self, cluster: Snapshot<'_>, wall: Wall, effects: &mut CopyEffects) {
        let view = cluster.view;
        self.excluded.retain(|name, _| view.volumes().get(name).is_some_and(|home| home.node == cluster.me));
        let plans = plan::form_groups(cluster, &self.excluded, wall);
        for (id, _) in self.feeds.extract_if(.., |id, _| plans.iter().all(|plan| plan.id != *id)) {
            effects.commands.push(CopyCommand::Stop(id));
        }
        effects.batch.extend(plan::find_obsolete(view, &plans).map(|id| (RecordId::data_group(id), None)));
        self.plans = Some(plans);
    }
}
