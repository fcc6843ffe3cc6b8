//! This node's part in who takes what waits: its places on the ladders.
//!
//! Never: a claim, or a ladder that depends on who looks.

use alloc::collections::BTreeMap;

use dunlin_gossip::model::Slot;
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::claims::holddown;
use crate::claims::preempt::Making;
use crate::claims::rules;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::placement::{self, Candidate, Plan, Scene, Waiting};

impl Node {
    /// This node's places on the ladders of replicas that wait for an owner, and what it may do about those that fit
    /// nowhere.
    pub(crate) fn plan_open(
        &self,
        waiting: &[Waiting<'_>],
        step: Duration,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> (Plan, BTreeMap<usize, Making>) {
        out.cost += (waiting.len() * self.view.count_candidates()) as u64 / 50 + 1;
        let since = |index: usize| waiting.get(index).and_then(|waiting| self.schedule.since(waiting.replica));
        let old = |index| since(index).is_some_and(|since| since + rules::wait(placement::K, step) <= now);
        if !(0..waiting.len()).any(old)
            && let Some(plan) = self.plan_aside(waiting, wall)
        {
            return (plan, BTreeMap::new());
        }
        let candidates = self.view.candidates();
        let mut held = holddown::held(&candidates, wall);
        // Who is held down itself comes late, and leaves nobody else out.
        let is_late = held.contains(&self.me);
        if is_late {
            held.clear();
        }
        let mix = self.view.mix();
        let scene = Scene { nodes: &candidates, mix: &mix };
        let mut plan = placement::plan_without(self.me, waiting, scene, &held, old);
        // What is a node's own waits for nobody.
        let waits = |waiting: &Waiting<'_>| is_late && !matches!(waiting.replica.slot, Slot::Node(_));
        let late = plan.places.iter_mut().zip(waiting).filter(|(_, waiting)| waits(waiting));
        late.filter_map(|(place, _)| place.as_mut()).for_each(|place| *place += placement::K);
        let preempting = self.preempting(waiting, &plan.nowhere, scene, wall);
        (plan, preempting)
    }

    /// The same plan without a look at everybody, where this node is surely among the first on no ladder.
    fn plan_aside(&self, waiting: &[Waiting<'_>], wall: Wall) -> Option<Plan> {
        let is_free = |candidate: &Candidate<'_>| !holddown::is_held(candidate.header, wall);
        let me = self.view.own_candidate().filter(is_free)?;
        placement::aside(&me, self.view.each_candidate().filter(is_free), waiting, &self.view.avoided())
    }
}
