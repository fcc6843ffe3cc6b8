//! What runs here goes on until the image of the revision that is to follow it has come: a pull takes minutes, and an
//! image with a slip in its name never comes.
//!
//! Only its owner knows of that wait, and an agent that starts anew asks anew. An image that does not come is a refusal
//! of the revision, as if that had been started in vain.

use alloc::boxed::Box;
use alloc::string::ToString;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{AllocId, RefusalReason, RevisionId, ServiceKey, Workload};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::drive::{MAX_RESENDS, RESEND, shorten};
use super::publish::fault;
use super::{Fetch, LAZY, Own};
use crate::contract::{DriverCommand, FETCH_PATIENCE, FetchOutcome, Output, Outputs, StartFailure};
use crate::engine::Node;
use crate::view::{InForce, View};

/// What came so long ago may have been cleared away, since nothing used it. A guess.
const KEPT: Duration = Duration::from_secs(600);
const _: () = assert!(FETCH_PATIENCE.as_millis() < RESEND.as_millis());

/// The revision in force, and the attempt of its rollout.
fn target(view: &View, service: &ServiceKey, force: &InForce) -> (RevisionId, Option<Hlc>) {
    (force.revision, view.rollout(service).map(|(_, rollout)| rollout.attempt))
}

impl Own {
    /// Whether the image of the next revision is on this node. None if the driver has to be asked.
    pub(crate) fn has_image(&self, view: &View, force: &InForce) -> Option<bool> {
        let fetch =
            self.fetch.as_ref().filter(|fetch| fetch.of == target(view, &self.record.replica.service, force))?;
        fetch.until.map(|_| fetch.is_here)
    }

    /// When to look at the image that it waits for.
    pub(super) fn fetch_due(&self) -> Option<Instant> {
        self.fetch.as_ref().and_then(|fetch| fetch.until)
    }
}

impl Node {
    /// Asks the driver for the image of the revision that follows an own allocation.
    pub(crate) fn fetch_image(&mut self, id: AllocId, force: &InForce, now: Instant, out: &mut Outputs) {
        let (Some(own), Workload::Docker(image)) = (self.owned.map.get_mut(&id), &force.service.spec.workload) else {
            return;
        };
        let of = target(&self.view, &own.record.replica.service, force);
        let asked = own.fetch.as_ref().filter(|fetch| fetch.of == of).map_or(0, |fetch| fetch.asked) + 1;
        let (image, may_pull) = (image.image.clone(), image.may_pull());
        own.fetch =
            Some(Box::new(Fetch { of, image: image.clone(), is_here: false, asked, until: Some(now + RESEND) }));
        out.push(Output::Driver(DriverCommand::Fetch { alloc: id, image, may_pull }));
    }

    /// The driver says how far an image is.
    pub(super) fn on_fetched(&mut self, id: AllocId, image: &str, outcome: FetchOutcome, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.asked > 0 && fetch.image == image) else { return };
        fetch.asked = 0;
        let reason = match outcome {
            FetchOutcome::Here => {
                (fetch.is_here, fetch.until) = (true, Some(now + KEPT));
                return self.scheduler.mark(own.record.replica.clone());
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
            self.scheduler.mark(own.record.replica.clone());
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
