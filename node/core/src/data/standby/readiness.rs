//! Asks the standby of one group to get ready for its services, and tries other nodes that may suit them better.
//!
//! A new standby costs a whole copy, and nothing fails over meanwhile. So a working copy is given up only for a node
//! that has shown that it has the images and the host paths.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Duration, Instant};

use super::feed::{MAX_TRIED, SEARCH_PAUSE, SURVEY_PAUSE, Tick};
use crate::contract::{CopyCommand, Preparation, Readiness};
use crate::data::moves::obstacle::find_obstacle;
use crate::view::View;
use crate::view::processors::{compare_processors, find_foreign_image};

/// A standby gives way once it has failed this often, so that one error of a registry costs no new copy.
const MAX_FAILURES: u32 = 2;
/// The pause before its second attempt. A guess.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How long a node that has refused the copy replaces no standby that takes it. A guess.
const REFUSAL_MEMORY: Duration = Duration::from_secs(24 * 3_600);

/// The repeated request to one node.
#[derive(Clone, Debug)]
struct Inquiry {
    request: Preparation,
    asked_at: Instant,
    due_at: Instant,
    /// The failures since the node was last ready.
    failures: u32,
    is_ready: bool,
}

impl Inquiry {
    /// Sends a request if it is new, or due again. True if it is new.
    fn send(slot: &mut Option<Self>, request: Preparation, tick: &mut Tick<'_>) -> bool {
        let now = tick.now;
        slot.take_if(|inquiry| inquiry.request != request);
        let is_new = slot.is_none();
        let inquiry = slot.get_or_insert(Self { request, asked_at: now, due_at: now, failures: 0, is_ready: false });
        if inquiry.due_at <= now {
            inquiry.asked_at = now;
            inquiry.due_at = now + SURVEY_PAUSE;
            tick.commands.push(CopyCommand::Prepare(inquiry.request.clone()));
        }
        is_new
    }

    /// Returns what the node lacks for good. An image that is on its way does not count.
    fn record_answer(&mut self, view: &View, readiness: Readiness, now: Instant) -> Option<String> {
        self.is_ready = false;
        let lack = match readiness {
            Readiness::Fetching => {
                // Only a request that waits for a pull learns of its failure.
                self.due_at = self.asked_at + SEARCH_PAUSE;
                return None;
            }
            Readiness::Lacks(why) => Some(why),
            Readiness::Ready(architectures) => find_foreign_image(view, view.me(), self.request.to, &architectures)
                .map(|(image, architecture)| format!("its image is built for {architecture} only: {image}")),
        };

        self.is_ready = lack.is_none();
        self.failures = if self.is_ready { 0 } else { self.failures.saturating_add(1) };
        if (1..MAX_FAILURES).contains(&self.failures) {
            self.due_at = now + RETRY_PAUSE;
        }
        lack
    }
}

/// The requests to the standby, and to the node that may replace it.
#[derive(Clone, Debug, Default)]
pub(super) struct Preparations {
    standby: Option<Inquiry>,
    candidate: Option<Inquiry>,
    /// The candidates that have failed in this round.
    tried: BTreeSet<NodeId>,
    next_round_at: Option<Instant>,
    /// When each node has last refused the copy.
    refusals: BTreeMap<NodeId, Instant>,
}

impl Preparations {
    /// Forgets the answers, because the group has another standby.
    pub(super) fn restart(&mut self) {
        *self = Self { refusals: core::mem::take(&mut self.refusals), ..Self::default() };
    }

    pub(super) fn on_refusal(&mut self, node: NodeId, now: Instant) {
        self.refusals.insert(node, now);
    }

    pub(super) fn forget_refusals(&mut self) {
        self.refusals.clear();
    }

    /// True if this is the latest request to the standby.
    pub(super) fn is_standby_request(&self, request: &Preparation) -> bool {
        self.standby.as_ref().is_some_and(|inquiry| inquiry.request == *request)
    }

    /// Records an answer, unless the request has changed since. Returns what the node lacks for good.
    pub(super) fn on_answer(
        &mut self,
        view: &View,
        request: &Preparation,
        readiness: Readiness,
        now: Instant,
    ) -> Option<String> {
        let mut inquiries = self.standby.iter_mut().chain(&mut self.candidate);
        inquiries.find(|inquiry| inquiry.request == *request)?.record_answer(view, readiness, now)
    }

    /// Has the standby get ready. True if the needs of the services have changed.
    pub(super) fn prepare_standby(&mut self, tick: &mut Tick<'_>, standby: NodeId) -> bool {
        let request = build_request(tick, standby, true);
        Inquiry::send(&mut self.standby, request, tick)
    }

    /// True if the standby cannot get what the services need, or has another processor than the home.
    pub(super) fn wants_replacement(&self, view: &View) -> bool {
        self.standby.as_ref().is_some_and(|inquiry| {
            inquiry.failures >= MAX_FAILURES || compare_processors(view, view.me(), inquiry.request.to).is_some()
        })
    }

    /// Has one of these nodes after the other get ready, and returns the one that is. The best node comes first.
    pub(super) fn find_replacement(&mut self, tick: &mut Tick<'_>, mut ranked: Vec<NodeId>) -> Option<NodeId> {
        let view = tick.cluster.view;
        let now = tick.now;
        let has_failed = self.standby.as_ref()?.failures >= MAX_FAILURES;
        self.refusals.retain(|_, at| now.since(*at) < REFUSAL_MEMORY);
        ranked.retain(|node| {
            !self.refusals.contains_key(node) && (has_failed || compare_processors(view, view.me(), *node).is_none())
        });
        ranked.truncate(MAX_TRIED);

        let set = &tick.plan.set;
        let can_run = |node: NodeId| find_obstacle(view, set, node).is_none();
        if let Some(inquiry) = self.candidate.take_if(|it| it.is_ready || it.failures > 0) {
            let node = inquiry.request.to;
            let is_current = inquiry.request == build_request(tick, node, false);
            if inquiry.is_ready && is_current && ranked.contains(&node) && can_run(node) {
                return Some(node);
            }
            self.tried.insert(node);
        }
        self.candidate.take_if(|inquiry| !ranked.contains(&inquiry.request.to) || !can_run(inquiry.request.to));
        if ranked.is_empty() || self.next_round_at.is_some_and(|at| now < at) {
            return None;
        }

        let asked = self.candidate.as_ref().map(|inquiry| inquiry.request.to);
        let next = asked.or_else(|| ranked.into_iter().find(|node| !self.tried.contains(node) && can_run(*node)));
        if let Some(node) = next {
            let request = build_request(tick, node, false);
            Inquiry::send(&mut self.candidate, request, tick);
        } else {
            self.tried.clear();
            self.next_round_at = Some(now + SURVEY_PAUSE);
        }
        None
    }

    /// Ends the search for a replacement.
    pub(super) fn stop_search(&mut self) {
        self.candidate = None;
        self.tried.clear();
        self.next_round_at = None;
    }
}

fn build_request(tick: &Tick<'_>, to: NodeId, is_standby: bool) -> Preparation {
    let view = tick.cluster.view;
    let set = &tick.plan.set;
    let images = view.images_of(&view.without_stopped(set));
    let mut optional_images = view.images_of(set);
    optional_images.retain(|image, _| is_standby && !images.contains_key(image));
    Preparation { group: tick.plan.id, to, is_standby, images, optional_images, paths: view.host_paths_of(set) }
}
