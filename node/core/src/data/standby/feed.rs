//! Chooses the standby of one group, keeps a stream of cuts going to it, and judges the state of its copy.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Concern, CopyState, DataGroup, FormerStandbys, Lineage, Lineages, MoveState, NodeHeader, VolumeName,
};
use dunlin_gossip::time::{Duration, Instant, Wall, millis};

use super::advice::explain_move;
use super::plan::Plan;
use super::readiness::Preparations;
use super::scope::{Scope, ask_for_consent, can_keep_copies, list_named};
use super::shorten;
use crate::contract::{CopyCommand, FeedOutcome, Preparation, Readiness, Transfer};
use crate::data::moves::Mover;
use crate::data::moves::obstacle::find_obstacle;
use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::View;
use crate::view::headers::{live_headers, zone_of};
use crate::view::moves::{Stage, is_restore};
use crate::view::processors::compare_processors;

/// A copy that is older than this counts as behind.
pub const MAX_LAG: Duration = Duration::from_secs(60);
/// How long a standby may be down, unreachable or unable to run the services, before another node takes its place.
pub const STANDBY_PATIENCE: Duration = Duration::from_secs(600);
/// How long a home that has booted waits for its standby or a majority, before it starts the services.
pub const BOOT_WAIT: Duration = Duration::from_secs(300);
/// That wait if nobody has asked for a standby. It covers two hosts that boot together.
const UNASKED_BOOT_WAIT: Duration = Duration::from_secs(45);
/// How long an agent that has started waits for the standby's answer, before it takes the standby to be silent.
const STANDBY_WAIT: Duration = Duration::from_secs(10);
/// The pause after the first failure. It doubles with each further one, unless services wait for the standby.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The pause between two searches for a standby, and between two checks that it could run the services.
pub(super) const SEARCH_PAUSE: Duration = Duration::from_secs(5);
pub(super) const SURVEY_PAUSE: Duration = Duration::from_secs(60);
/// The most nodes that one search asks whether they could run the services.
pub(super) const MAX_TRIED: usize = 8;
/// The most former standbys in a record.
const MAX_FORMER: usize = 4;

/// The input and the commands of one update of a feed.
pub(super) struct Tick<'a> {
    pub(super) cluster: Snapshot<'a>,
    pub(super) mover: &'a Mover,
    pub(super) plan: &'a Plan,
    /// The group as the disk has it.
    pub(super) record: Option<&'a DataGroup>,
    pub(super) attempts: &'a mut u64,
    pub(super) commands: &'a mut Vec<CopyCommand>,
    pub(super) now: Instant,
    pub(super) wall: Wall,
}

impl Tick<'_> {
    fn name(&self, node: NodeId) -> String {
        node_name(self.cluster.view, node)
    }

    /// True if a move, a promotion or a restore works on the data. Only one stream at a time may cut it.
    fn is_moving(&self) -> bool {
        let view = self.cluster.view;
        view.moves().of_node(view.me()).any(|(id, order)| {
            // A restore may fetch its point for hours, and touches the data only once its services have ended.
            order.state == MoveState::Wanted
                && (!is_restore(order) || self.mover.has_stopped_users(*id))
                && (order.worker() != view.me() || self.mover.is_sending(*id))
                && view.is_up(order.to)
                && view.stage_of(order) == Stage::AtSource
                && order.members.keys().any(|name| self.plan.members.contains_key(name))
        })
    }

    /// True if a move has copied the group to a node, and is about to end.
    fn is_move_target(&self, node: NodeId) -> bool {
        let mut orders = self.cluster.view.moves().of_node(node);
        orders.any(|(id, order)| order.group == self.plan.id && order.to == node && self.mover.has_caught_up(*id))
    }

    fn scope(&self) -> Scope {
        let Snapshot { me, view, gossip, .. } = self.cluster;
        let is_other_member = |node: &NodeId| *node != me && gossip.roster().admits(*node);
        Scope::of(&view.copies.protections, self.plan.members.keys(), is_other_member)
    }

    /// True if the recorded standby must give way, because it may not get the copy. One that an earlier setting chose
    /// stays, unless it is at another site and has no copy yet: it may have been chosen before the sites were known.
    fn is_barred(&self, scope: &Scope, standby: NodeId) -> bool {
        let Snapshot { me, view, .. } = self.cluster;
        let sites = view.sites();
        let has_copy = self.record.is_some_and(|it| it.state == CopyState::Current || !it.lineages.is_empty());
        match scope {
            Scope::Named(named) => !named.contains(&standby),
            Scope::Lan => !has_copy && sites.are_apart(me, standby) && !sites.is_entry(me),
            Scope::Anywhere => false,
        }
    }

    fn waits_for_starts(&self) -> bool {
        self.plan.set.services.iter().any(|service| self.mover.arrivals.delays_copy(self.cluster, service, self.now))
    }

    fn has_heard_majority(&self) -> bool {
        let Snapshot { view, gossip, .. } = self.cluster;
        let members = || view.nodes().keys().filter(|node| gossip.roster().admits(**node));
        members().filter(|node| gossip.is_heard(**node) && view.is_up(**node)).count() * 2 > members().count()
    }
}

/// The stream that the shell runs.
#[derive(Clone, Debug)]
struct Stream {
    attempt: u64,
    to: NodeId,
    transfer: Transfer,
    /// The lineages of its cuts, until the first has arrived.
    offered: Lineages,
    has_cut: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Feed {
    stream: Option<Stream>,
    retry_at: Instant,
    /// The streams that have failed in a row, and why the last one did.
    failures: u32,
    error: Option<String>,
    /// The moment of the standby's last cut that has all members.
    pub(super) last_cut: Option<Instant>,
    /// Until then the record may go on calling the copy current without a cut, if the stream has no trouble. An agent
    /// that has started does not know the lag.
    trusted_until: Instant,
    /// The lineage of each root's last cut, with the stamp of its home.
    lineages: BTreeMap<VolumeName, (Hlc, Lineage)>,
    /// Since when this node has tried to give this standby these members.
    began: Instant,
    /// Since when the services wait for the standby's answer.
    waits_since: Option<Instant>,
    /// The data of which the standby has a later state.
    diverged: Option<(VolumeName, Hlc)>,
    /// The nodes that have refused the copy, each with the time and the reason.
    refused: BTreeMap<NodeId, (Instant, String)>,
    /// The nodes that have not answered their last offer, each with the time of that failure. Gossip still finds such
    /// a node alive if a third one reaches it.
    unreachable: BTreeMap<NodeId, Instant>,
    /// Since when the standby has been down, unreachable or unable to run the services.
    unfit_since: Option<Instant>,
    search_at: Instant,
    survey_at: Instant,
    /// When to check again that the standby could run the services. An obstacle keeps the group from being armed.
    obstacle_at: Instant,
    preparations: Preparations,
    concerns: BTreeMap<Concern, String>,
}

impl Feed {
    /// A feed that continues a record from an earlier agent has the services wait, unless some have kept running.
    pub(super) fn new(cluster: Snapshot<'_>, plan: &Plan, booted: Instant, waits_from: Instant, now: Instant) -> Self {
        let own = cluster.view.data_groups().get(&plan.id).filter(|record| record.home == cluster.me);
        let mut replicas = cluster.owned.values().map(|own| &own.record);
        let has_kept_running = replicas.any(|it| it.ready && plan.set.services.contains(&it.replica.service));
        let diverged = own.and_then(|record| match &record.state {
            CopyState::Diverged(name) => Some((name.clone(), *record.members.get(name)?)),
            _ => None,
        });
        Self {
            stream: None,
            retry_at: now,
            failures: 0,
            error: None,
            last_cut: None,
            trusted_until: booted + STANDBY_WAIT,
            lineages: BTreeMap::new(),
            began: now,
            waits_since: own.and_then(|record| record.standby).filter(|_| !has_kept_running).map(|_| waits_from),
            diverged,
            refused: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            unfit_since: None,
            search_at: now,
            survey_at: now,
            obstacle_at: now,
            preparations: Preparations::default(),
            concerns: own.map(|record| record.concerns.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn is_running(&self, attempt: u64) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.attempt == attempt)
    }

    /// True if the running stream has brought this node a cut.
    pub(super) fn is_feeding(&self, standby: NodeId) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.to == standby && stream.has_cut)
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    pub(super) const fn holds_services(&self) -> bool {
        self.is_waiting() || self.diverged.is_some()
    }

    pub(super) fn on_unguarded(&mut self, why: &str, now: Instant) {
        self.set_concern(Concern::Unguarded, Some(why.to_string()));
        self.survey_at = now + SURVEY_PAUSE;
    }

    pub(super) fn forget_refusals(&mut self) {
        self.refused.clear();
        self.preparations.forget_refusals();
        self.retry_at = Instant::ZERO;
    }

    /// An image that is on its way is no concern: a takeover that waits for it is better than none.
    pub(super) fn on_prepared(&mut self, view: &View, request: &Preparation, readiness: Readiness, now: Instant) {
        let lack = self.preparations.on_answer(view, request, readiness, now);
        if self.preparations.is_standby_request(request) {
            self.set_concern(Concern::NoImage, lack);
        }
    }

    /// Records news of the running stream. Returns false if the group's record cannot change with it.
    pub(super) fn on_outcome(&mut self, outcome: FeedOutcome, now: Instant) -> bool {
        let Some(Stream { to, transfer, offered, has_cut, .. }) = &mut self.stream else { return false };
        self.unreachable.remove(to);
        match outcome {
            FeedOutcome::Accepted { copy_age, lineages } => {
                self.trusted_until = now + MAX_LAG.saturating_sub(copy_age.unwrap_or(MAX_LAG));
                self.waits_since = None;
                self.diverged = None;
                *offered = lineages;
            }
            FeedOutcome::Cut(age) => {
                let was_current = self.last_cut.is_some_and(|at| now.since(at) < MAX_LAG);
                self.last_cut = Some(Instant::from_nanos(now.as_nanos().saturating_sub(age.as_nanos() as u64)));
                if !core::mem::replace(has_cut, true) {
                    let roots = transfer.roots.clone().into_iter();
                    let lineages = roots.map(|(name, since)| {
                        let lineage = offered.remove(&name).unwrap_or_default();
                        (name, (since, lineage))
                    });
                    self.lineages = lineages.collect();
                }
                self.refused.remove(to);
                self.failures = 0;
                self.error = None;
                return self.concerns.remove(&Concern::NoRoom).is_some() || !was_current;
            }
            FeedOutcome::Stalled(why) => self.error = Some(shorten(&why)),
            FeedOutcome::Concern(concern, text) => self.set_concern(concern, text),
            FeedOutcome::Excluded(..) => self.stream = None,
            FeedOutcome::Diverged(name) => {
                self.diverged = transfer.roots.get(&name).map(|since| (name, *since));
                self.waits_since = None;
                self.fail(None, now);
            }
            FeedOutcome::Refused(why) => {
                self.refused.insert(*to, (now, shorten(&why)));
                self.preparations.on_refusal(*to, now);
                self.waits_since = None;
                self.fail(Some(&why), now);
            }
            FeedOutcome::Unreachable(why) => {
                self.unreachable.insert(*to, now);
                self.fail(Some(&format!("{why}; check the network and the firewalls between the two hosts")), now);
            }
            FeedOutcome::Failed(failure) => self.fail(Some(&failure.to_string()), now),
        }
        true
    }

    fn set_concern(&mut self, concern: Concern, text: Option<String>) {
        match text {
            Some(text) => self.concerns.insert(concern, shorten(&text)),
            None => self.concerns.remove(&concern),
        };
    }

    fn fail(&mut self, why: Option<&str>, now: Instant) {
        self.stream = None;
        self.error = why.map(shorten);
        self.failures = if self.holds_services() { self.failures.min(2) } else { self.failures };
        self.retry_at = now + FIRST_PAUSE.saturating_mul(1 << self.failures.min(16)).min(LONGEST_PAUSE);
        self.failures += 1;
    }

    /// Starts or stops the stream, and returns the record that the group should have.
    pub(super) fn update(&mut self, tick: &mut Tick<'_>) -> DataGroup {
        let me = tick.cluster.me;
        let Plan { members, excluded, .. } = tick.plan;
        // An operator has declared one member right. The standby may still know better about another.
        if self.diverged.take_if(|(name, since)| members.get(name) != Some(since)).is_some() {
            self.waits_since = Some(tick.now);
            self.retry_at = tick.now;
        }
        let standby = self.choose_standby(tick);
        let own = tick.record.filter(|record| record.home == me && record.standby == standby);
        let continued = own.filter(|record| members.iter().all(|(name, it)| record.members.get(name) == Some(it)));
        if continued.is_none() {
            self.last_cut = None;
            self.began = tick.now;
            self.retry_at = tick.now;
            self.survey_at = tick.now;
            self.error = None;
        }
        if own.is_none() {
            self.unfit_since = None;
            self.preparations.restart();
            self.concerns.retain(|concern, _| matches!(concern, Concern::MissedWrite | Concern::Damaged));
        }
        self.update_wait(tick, standby);
        let is_recorded = own.is_some_and(|record| record.members == *members);
        self.update_stream(tick, standby.filter(|node| is_recorded && tick.cluster.view.is_up(*node)));
        if let Some(standby) = standby {
            self.survey(tick, standby);
        }
        let generation = tick.record.map_or(0, |record| record.generation + u64::from(record.home != me));
        let state = self.judge(tick, standby, continued.map_or(&CopyState::Copying, |record| &record.state));
        let concerns = self.concerns.clone();
        let former_standbys = self.list_former(tick, standby);
        DataGroup {
            generation,
            home: me,
            members: members.clone(),
            excluded: excluded.clone(),
            standby,
            state,
            concerns,
            former_standbys,
            lineages: self.list_lineages(tick),
        }
    }

    /// The former standbys, for those whose cuts have no lineage. One that takes cuts again has judged its old copy.
    fn list_former(&self, tick: &Tick<'_>, standby: Option<NodeId>) -> FormerStandbys {
        let Some(record) = tick.record else { return FormerStandbys::new() };
        let mut former = record.former_standbys.clone();
        if let Some(last) = record.standby.filter(|node| Some(*node) != standby) {
            if former.len() >= MAX_FORMER && !former.contains_key(&last) {
                // A node that is up has judged its copy by now.
                let dropped = former.keys().copied().max_by_key(|node| tick.cluster.view.is_up(*node));
                former.retain(|node, _| Some(*node) != dropped);
            }
            former.entry(last).or_default();
        } else if self.last_cut.is_some() {
            former.retain(|node, _| Some(*node) != standby);
            let starts = self.lineages.iter().filter_map(|(name, (_, it))| Some((name.clone(), it.last_start()?)));
            for numbers in former.values_mut() {
                numbers.get_or_insert_with(|| starts.clone().collect());
            }
        }
        former.retain(|node, _| *node != tick.cluster.me && !tick.is_move_target(*node));
        former
    }

    /// The lineages of this agent's cuts. Until it has made one, those in the record still hold.
    fn list_lineages(&self, tick: &Tick<'_>) -> Lineages {
        let known = tick.plan.members.iter().filter_map(|(name, since)| {
            let lineage = match self.lineages.get(name) {
                Some((stamp, lineage)) if stamp == since => lineage,
                _ => tick.record.filter(|record| record.members.get(name) == Some(since))?.lineages.get(name)?,
            };
            (!lineage.is_empty()).then(|| (name.clone(), lineage.clone()))
        });
        known.collect()
    }

    fn choose_standby(&mut self, tick: &mut Tick<'_>) -> Option<NodeId> {
        let Snapshot { me, view, gossip, .. } = tick.cluster;
        let now = tick.now;
        let members = &tick.plan.members;
        members.first_key_value()?;
        let is_other_member = |node: &NodeId| *node != me && gossip.roster().admits(*node);
        let recorded = tick.record.and_then(|record| record.standby);
        let current = recorded.filter(is_other_member);
        // Only this standby can say whether the data here is the right one.
        if self.holds_services() && (current.is_some() || recorded == Some(me)) {
            return recorded;
        }
        let scope = tick.scope();
        if let Scope::Named(named) = &scope
            && let [only] = named.as_slice()
        {
            return Some(*only);
        }
        let current = current.filter(|node| !tick.is_barred(&scope, *node));
        self.refused.retain(|_, (at, _)| now.since(*at) < STANDBY_PATIENCE);
        // A former standby that is down may well answer once it is back.
        self.unreachable.retain(|node, _| view.is_up(*node) || Some(*node) == current);
        let is_overdue = self.unfit_since.is_some_and(|since| now.since(since) >= STANDBY_PATIENCE);
        let is_useless = current.is_none_or(|node| {
            self.refused.contains_key(&node) || view.is_drained(node) || (is_overdue && !self.can_reach(view, node))
        });
        // A backup is made from a copy, so the home keeps one itself unless a former home is about to take it.
        let backs_up_alone = || {
            !view.backup_targets().is_empty()
                && !live_headers(view).any(|(node, _)| view.awaits_release(node, members.keys()))
        };
        // A standby that seems down may have taken over, and a backup of the data here would then be out of date.
        let may_be_replaced = view.successions().get(&tick.plan.id).is_some_and(|record| view.allows_takeover(record));
        let kept =
            current.filter(|node| !is_overdue || self.can_reach(view, *node) || may_be_replaced || !backs_up_alone());
        let keeps_own_copy = recorded == Some(me) && backs_up_alone();
        let is_named = || scope == Scope::Lan && list_named(&view.copies.protections, members.keys()).contains(&me);
        let fallback = kept.or_else(|| (is_named() || backs_up_alone()).then_some(me));
        if is_useless || self.stream.is_none() || !self.preparations.wants_replacement(view) {
            self.preparations.stop_search();
        } else {
            let ranked = self.rank_others(tick, current);
            if let Some(node) = self.preparations.find_replacement(tick, ranked) {
                return Some(node);
            }
        }
        if !(is_useless || is_overdue) || now < self.search_at {
            return fallback;
        }
        self.search_at = now + SEARCH_PAUSE;
        let mut ranked = self.rank_others(tick, current);
        // An unreachable node is still up, so it would take the copy back before the home has made its own.
        if keeps_own_copy {
            ranked.retain(|node| self.unreachable.get(node).is_none_or(|at| now.since(*at) >= STANDBY_PATIENCE));
        }
        let mut tried = ranked.iter().copied().take(MAX_TRIED);
        let able = tried.find(|node| find_obstacle(view, &tick.plan.set, *node).is_none());
        let found = able.or_else(|| ranked.first().copied().filter(|_| is_useless));
        if found.is_some() {
            self.search_at = now;
        }
        found.or(fallback)
    }

    fn can_reach(&self, view: &View, node: NodeId) -> bool {
        view.is_up(node) && !self.unreachable.contains_key(&node)
    }

    /// The nodes that could take the copy from the `current` standby. Those with the home's processor come first, and
    /// among them those with another label `zone`. The sites decide among the rest. Nodes that were unreachable come
    /// last, the latest at the end, so that the copy does not alternate between two of them.
    fn rank_others(&self, tick: &Tick<'_>, current: Option<NodeId>) -> Vec<NodeId> {
        let Snapshot { me, view, gossip, .. } = tick.cluster;
        let scope = tick.scope();
        let is_eligible = |(node, header): &(NodeId, &NodeHeader)| {
            can_keep_copies(view, *node, header)
                && scope.allows(view, me, *node)
                && !self.refused.contains_key(node)
                && gossip.roster().admits(*node)
                && ![Some(me), current].contains(&Some(*node))
                && !view.awaits_release(*node, tick.plan.members.keys())
        };
        // A site does not stand in for the label, because a home with a second host prefers its own site.
        let zone = zone_of(view, me);
        let mut ranked: Vec<NodeId> = live_headers(view).filter(is_eligible).map(|(node, _)| node).collect();
        ranked.sort_by_cached_key(|node| {
            let has_other_processor = compare_processors(view, me, *node).is_some();
            let shares_zone = zone_of(view, *node) == zone;
            let failed_at = self.unreachable.get(node).copied();
            let site = scope.rank_site(view, me, *node);
            (failed_at, has_other_processor, shares_zone, site, mix(tick.plan.id.0, hash64(&node.0)))
        });
        ranked
    }

    fn update_wait(&mut self, tick: &Tick<'_>, standby: Option<NodeId>) {
        let mut protections = tick.plan.members.keys().filter_map(|name| tick.cluster.view.protection_of(name));
        let is_asked = protections.any(|it| it.size_limit.is_none()) || planted(Bug::LoneHostWaits);
        let longest = if is_asked { BOOT_WAIT } else { UNASKED_BOOT_WAIT };

        let is_over = |since: &mut Instant| {
            let waited = tick.now.since(*since);
            // A promotion would be known to the majority.
            let is_futile =
                |node| waited >= STANDBY_WAIT && !tick.cluster.view.is_up(node) && tick.has_heard_majority();
            // A former home has no copy yet, and takes none before the services have been ready.
            let has_no_copy = |node| tick.cluster.view.awaits_release(node, tick.plan.members.keys());
            waited >= longest || standby.is_none_or(|node| is_futile(node) || has_no_copy(node))
        };
        self.waits_since.take_if(is_over);
        let is_notable = self.waits_since.is_some_and(|since| tick.now.since(since) >= STANDBY_WAIT);
        let text = standby.filter(|_| is_notable).map(|node| {
            format!("waits up to {} s for {}, which may have later data", longest.as_secs(), tick.name(node))
        });
        self.set_concern(Concern::Waiting, text);
    }

    fn update_stream(&mut self, tick: &mut Tick<'_>, to: Option<NodeId>) {
        let Plan { id, members, set, .. } = tick.plan;
        let view = tick.cluster.view;
        // A move waits for the standby's answer too.
        let wanted = to.filter(|_| self.holds_services() || !tick.is_moving()).map(|to| {
            let mut transfer = view.transfer_of(*id, members, set);
            transfer.images.clear();
            transfer.host_paths.clear();
            transfer.trusts_write_events = !self.concerns.contains_key(&Concern::MissedWrite);
            (to, transfer)
        });
        let is_wanted =
            |it: &Stream| wanted.as_ref().is_some_and(|(to, transfer)| it.to == *to && it.transfer == *transfer);
        if self.stream.take_if(|stream| !is_wanted(stream)).is_some() {
            tick.commands.push(CopyCommand::Stop(*id));
        }
        if let Some((to, transfer)) = wanted
            && self.stream.is_none()
            && self.retry_at <= tick.now
            && (self.holds_services() || !tick.waits_for_starts())
        {
            *tick.attempts += 1;
            let attempt = *tick.attempts;
            tick.commands.push(CopyCommand::Feed { attempt, to, transfer: transfer.clone() });
            self.stream = Some(Stream { attempt, to, transfer, offered: Lineages::new(), has_cut: false });
        }
    }

    /// Checks that the standby could run the services, and has it fetch their images.
    fn survey(&mut self, tick: &mut Tick<'_>, standby: NodeId) {
        let view = tick.cluster.view;
        if self.stream.is_some() && standby != view.me() {
            let has_new_needs = self.preparations.prepare_standby(tick, standby);
            if has_new_needs || self.survey_at <= tick.now {
                self.survey_at = tick.now + SURVEY_PAUSE;
                self.obstacle_at = tick.now;
                self.set_concern(Concern::Unguarded, None);
            }
            if self.obstacle_at <= tick.now {
                let obstacle = find_obstacle(view, &tick.plan.set, standby);
                self.obstacle_at = tick.now + if obstacle.is_some() { SEARCH_PAUSE } else { SURVEY_PAUSE };
                self.set_concern(Concern::CannotRun, obstacle);
            }
        }
        let is_unfit = !self.can_reach(view, standby) || self.concerns.contains_key(&Concern::CannotRun);
        self.unfit_since = is_unfit.then(|| self.unfit_since.unwrap_or(tick.now));
    }

    /// `before` is the state in the record, if that is about this standby and these members.
    fn judge(&self, tick: &Tick<'_>, standby: Option<NodeId>, before: &CopyState) -> CopyState {
        if let Some((name, _)) = &self.diverged {
            return CopyState::Diverged(name.clone());
        }
        let Some(standby) = standby else { return CopyState::Missing(self.explain_missing(tick)) };
        let lag = tick.now.since(self.last_cut.unwrap_or(self.began));
        let is_recent = lag < MAX_LAG || planted(Bug::LagUnnoticed);
        let trouble = match tick.cluster.view.is_up(standby) {
            false => Some(format!("{} is down", tick.name(standby))),
            true if tick.is_moving() => Some(explain_move(tick.cluster.view, &tick.plan.members)),
            true => self.error.clone(),
        };
        let since = match before {
            _ if is_recent && self.last_cut.is_some() => return CopyState::Current,
            CopyState::Behind { since, .. } => *since,
            CopyState::Current if is_recent && planted(Bug::LagRestarts) => return CopyState::Current,
            CopyState::Current if tick.now < self.trusted_until && trouble.is_none() => return CopyState::Current,
            CopyState::Current => Wall(tick.wall.0.saturating_sub(millis(lag))),
            _ if is_recent || trouble.is_none() => return CopyState::Copying,
            _ => Wall(tick.wall.0.saturating_sub(millis(lag))),
        };
        CopyState::Behind { since, why: trouble.unwrap_or_else(|| "the copy is catching up".to_string()) }
    }

    fn explain_missing(&self, tick: &Tick<'_>) -> String {
        let view = tick.cluster.view;
        let scope = tick.scope();
        let others = || live_headers(view).filter(|(node, _)| *node != view.me());
        let able = || others().filter(|(node, header)| can_keep_copies(view, *node, header));
        if let Some((node, _)) = others().find(|(node, _)| view.awaits_release(*node, tick.plan.members.keys())) {
            format!("{} takes the copy once it has saved its old data", tick.name(node))
        } else if let Some((_, why)) = self.refused.values().next() {
            why.clone()
        } else if others().next().is_none() {
            "no other node is up".to_string()
        } else if able().any(|(node, _)| scope.allows(view, view.me(), node)) {
            "one is being chosen".to_string()
        } else if scope.lacks_consent(view, view.me()) {
            ask_for_consent(&view.copies.protections, tick.plan.members.keys())
        } else if matches!(scope, Scope::Named(_)) {
            "the named nodes are down, drained, or have no container engine".to_string()
        } else if able().next().is_some() {
            "the other nodes are on this machine; name one with `dunlin volume protect standby --on NODE`".to_string()
        } else {
            "the other nodes are drained, or have no container engine".to_string()
        }
    }
}
