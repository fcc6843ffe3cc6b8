//! What runs here goes on until the image of the revision that is to follow it has come: a pull takes minutes, and an
//! image with a slip in its name never comes.
//!
//! Only its owner knows of that wait, and an agent that starts anew asks anew. An image that does not come is a refusal
//! of the revision, as if that had been started in vain.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, DriverKind, Image, Phase, RefusalReason, ReplicaKey, RevisionId, Workload,
};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::drive::{MAX_RESENDS, RESEND, shorten};
use super::publish::fault;
use super::{LAZY, Own};
use crate::contract::{DriverCommand, FETCH_PATIENCE, FetchOutcome, Output, Outputs, StartFailure};
use crate::engine::Node;
use crate::view::{InForce, is_lone};

/// What came so long ago may have been cleared away, since nothing used it. A guess.
const KEPT: Duration = Duration::from_secs(600);
const _: () = assert!(FETCH_PATIENCE.as_millis() < RESEND.as_millis());

/// An image that is to come before an own allocation makes way.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// For which revision, and which attempt at it: a new one is not kept waiting by what went before.
    of: (RevisionId, Option<Hlc>),
    image: String,
    is_here: bool,
    /// How often it was asked for since its driver last said something.
    asked: u32,
    /// Until when this holds. Then it is asked for again, if anything still waits for it.
    until: Option<Instant>,
}

impl Own {
    /// When to look at the image that it waits for.
    pub(super) fn fetch_due(&self) -> Option<Instant> {
        self.fetch.as_ref().and_then(|fetch| fetch.until)
    }
}

impl Node {
    /// True if an own replica may end now so that its new revision can begin: its turn has come, and the image is here.
    /// `is_begun`: others have claimed that revision.
    pub(crate) fn may_make_way(
        &mut self,
        id: AllocId,
        force: &InForce,
        is_begun: bool,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        let Some(own) = self.owned.map.get(&id) else { return false };
        let (replica, was_ready) = (own.record.replica.clone(), own.record.ready_once);
        if !self.has_turn(&replica, force, now) {
            return false;
        }
        match &force.service.spec.workload {
            // What was never ready is missed by nobody.
            Workload::Docker(image) if was_ready && !is_begun => self.has_image(id, image, force, now, out),
            Workload::Docker(_) if was_ready => self.runs_elsewhere(&replica, force),
            Workload::Docker(_) | Workload::Exec(_) => true,
        }
    }

    /// True unless a replica's new revision is only claimed by now, by another node: that may be waiting for the image.
    fn runs_elsewhere(&self, replica: &ReplicaKey, force: &InForce) -> bool {
        let is_new = |(node, _, alloc): &(NodeId, AllocId, &Allocation)| {
            alloc.revision == force.revision && alloc.phase.is_live() && self.view.counts(*node, replica, force)
        };
        let waits = |node: NodeId, phase: Phase| node != self.me && matches!(phase, Phase::Pending | Phase::Starting);
        // Where one at most may run the other one waits for the end of this one.
        is_lone(&replica.service.stack, &force.service.spec)
            || self.view.of_replica(replica).filter(is_new).any(|(node, _, alloc)| !waits(node, alloc.phase))
    }

    /// True if the image of a new revision is here, or is not to come here. Else it is asked for.
    fn has_image(&mut self, id: AllocId, image: &Image, force: &InForce, now: Instant, out: &mut Outputs) -> bool {
        let Some(own) = self.owned.map.get(&id) else { return true };
        let replica = &own.record.replica;
        // The engine of a container that runs is away for a moment at most.
        let is_container = own.spec().is_some_and(|spec| matches!(spec.workload, Workload::Docker(_)));
        let has_engine = is_container || self.config.header.drivers.contains(&DriverKind::Docker);
        if !has_engine || self.cannot_stay(replica, &force.service.spec).is_some() {
            return true;
        }
        let attempt = self.view.rollout(&replica.service).map(|(_, rollout)| rollout.attempt);
        let of = (force.revision, attempt);
        let known = own.fetch.as_ref().filter(|fetch| fetch.of == of);
        if let Some(fetch) = known.filter(|fetch| fetch.until.is_some()) {
            return fetch.is_here;
        }
        let asked = known.map_or(0, |fetch| fetch.asked) + 1;
        let (image, may_pull) = (image.image.clone(), image.may_pull());
        let fetch = Fetch { of, image: image.clone(), is_here: false, asked, until: Some(now + RESEND) };
        if let Some(own) = self.owned.map.get_mut(&id) {
            own.fetch = Some(Box::new(fetch));
        }
        out.push(Output::Driver(DriverCommand::Fetch { alloc: id, image, may_pull }));
        false
    }

    /// The driver says how far an image is.
    pub(super) fn on_fetched(&mut self, id: AllocId, image: &str, outcome: FetchOutcome, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.asked > 0 && fetch.image == image) else { return };
        fetch.asked = 0;
        let reason = match outcome {
            FetchOutcome::Here => {
                (fetch.is_here, fetch.until) = (true, Some(now + KEPT));
                return self.schedule.mark(own.record.replica.clone());
            }
            FetchOutcome::Coming => {
                fetch.until = Some(now + LAZY);
                return;
            }
            FetchOutcome::Failed(StartFailure::NoDriver) => RefusalReason::NoDriver,
            FetchOutcome::Failed(StartFailure::PortTaken(port, _)) => RefusalReason::PortTaken(port),
            FetchOutcome::Failed(StartFailure::Other(text)) => RefusalReason::StartFailed(shorten(&text)),
        };
        self.lacks_image(id, reason, now, wall);
    }

    /// What is known of an image has had its time.
    pub(super) fn fetch_timer(&mut self, id: AllocId, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.until.is_some_and(|at| at <= now)) else { return };
        fetch.until = None;
        if fetch.asked < MAX_RESENDS {
            self.schedule.mark(own.record.replica.clone());
        } else {
            fetch.asked = 0;
            let text = "the driver did not answer".to_string();
            self.lacks_image(id, RefusalReason::StartFailed(text), now, wall);
        }
    }

    /// An image does not come: what runs goes on, and it is tried again later.
    fn lacks_image(&mut self, id: AllocId, reason: RefusalReason, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id).filter(|own| own.record.phase.is_live()) else { return };
        let Some((revision, _)) = own.fetch.as_ref().map(|fetch| fetch.of) else { return };
        let replica = own.record.replica.clone();
        // It may have been undone meanwhile.
        if self.view.wanted(&replica).is_none_or(|force| force.revision != revision) {
            return;
        }
        let why = fault(&reason);
        let rest = self.refuse_revision(replica.clone(), revision, (reason, None), now, wall);
        if let Some(fetch) = self.owned.map.get_mut(&id).and_then(|own| own.fetch.as_mut()) {
            fetch.until = Some(now + rest);
        }
        self.release_followers(Some(&replica.service));
        if let Some(why) = why {
            self.fail_rollout(replica, revision, &why, now, wall);
        }
    }
}
