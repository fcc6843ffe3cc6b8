//! How long what stops runs on for those who still have its address from an answer.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::{Duration, Instant};

use super::Own;
use crate::contract::Outputs;
use crate::engine::Node;

/// What a stop waits at most for the last node to hear that an instance has left the names.
const MAX_NEWS: Duration = Duration::from_secs(2);
/// Once a drain's deadline has passed, clients that keep an answer for longer than usual are not waited for.
const HURRIED: Duration = Duration::from_secs(1);

impl Node {
    /// The longest that somebody keeps an answer with an instance which has just left the names here: until the last node
    /// has heard of it, and the TTL. That may have changed with the revision: answers with the old one live on, and those with
    /// the new one name instances of both. Where neither is known any more it was the usual one.
    pub(super) fn linger(&self, own: &Own) -> Duration {
        // A job's successor may begin meanwhile: its work would be done twice, and more of it be under way than may be.
        if own.job().is_some() || planted(Bug::SignalAtOnce) {
            return Duration::ZERO;
        }
        let force = self.view.services().get(&own.record.replica.service);
        let specs = own.spec().into_iter().chain(force.map(|force| &force.service.spec));
        let naming = specs.map(|spec| spec.naming).max_by_key(|naming| naming.ttl).unwrap_or_default();
        let most = if self.scheduler.draining().is_overdue() { HURRIED } else { Duration::MAX };
        dunlin_names::overtime(naming).min(most) + self.news()
    }

    /// How long the last node may take to hear of what has just left the names here.
    fn news(&self) -> Duration {
        self.gossip.spread_time().saturating_mul(2).min(MAX_NEWS)
    }

    /// The deadline of this node's drain has passed: what waits already waits no longer than what is given up now.
    pub(crate) fn hurry(&mut self, now: Instant) {
        let end = now + self.news() + HURRIED;
        let waiting = self.owned.map.values_mut().filter(|own| own.lingers);
        waiting.for_each(|own| own.resend = own.resend.min(Some(end)));
    }

    /// Tells what was given up to end, once it has run on for so long.
    pub(super) fn end_after(&mut self, id: AllocId, linger: Duration, now: Instant, out: &mut Outputs) {
        if linger.is_zero() {
            return self.send_stop(id, now, out);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        (own.lingers, own.resend) = (true, Some(now + linger));
    }

    /// Ends what an earlier agent of this node had given up. Why that was, how long it has waited since, and whether it was told to
    /// end is written nowhere: it waits anew. Not so what one at most may run, of which each moment may be one too many.
    pub(crate) fn stop_anew(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let waits = own.record.ready_once && !own.is_leased();
        let linger = if waits { self.linger(own) } else { Duration::ZERO };
        self.end_after(id, linger, now, out);
    }

    /// The longest that anything which runs here may have to wait before it is told to end.
    pub(crate) fn longest_linger(&self) -> Duration {
        self.owned.map.values().map(|own| self.linger(own)).max().unwrap_or_default()
    }
}
