//! Keeps an allocation running until the image of its next revision has arrived. A pull can take minutes, and an image
//! with a mistyped name never arrives.
//!
//! The wait is not replicated, and a restarted agent requests the image again. If the fetch fails, the node refuses the
//! revision as it does after a failed start.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{AllocId, RefusalReason, RevisionId, ServiceKey, Workload};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::refusals::revision_fault;
use super::run::{MAX_RESENDS, RESEND, shorten};
use super::{Call, Effect, LAZY_DELAY, OwnAllocation, OwnAllocations};
use crate::contract::{DriverCommand, FETCH_PATIENCE, FetchOutcome, StartFailure};
use crate::view::{InForce, View};

/// After this time, a fetched but unused image may have been pruned. A guess.
const IMAGE_FRESH_FOR: Duration = Duration::from_secs(600);

const _: () = assert!(FETCH_PATIENCE.as_millis() < RESEND.as_millis());

/// The fetch of an image that must finish before an own allocation is replaced.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    /// The revision and the rollout attempt. A new attempt does not inherit the backoff of an earlier one.
    of: (RevisionId, Option<Hlc>),
    image: String,
    is_here: bool,
    /// The number of requests since the driver last replied.
    requests: u32,
    /// When this state expires. The image is then requested again if it is still needed.
    until: Option<Instant>,
}

/// The revision in force, and the attempt of its rollout.
fn target(view: &View, service: &ServiceKey, current: &InForce) -> (RevisionId, Option<Hlc>) {
    (current.revision, view.rollout(service).map(|(_, rollout)| rollout.attempt))
}

impl OwnAllocation {
    /// Whether the image of the next revision is on this node. None if this node must first query the driver.
    pub(crate) fn has_image(&self, view: &View, current: &InForce) -> Option<bool> {
        let fetch =
            self.fetch.as_ref().filter(|fetch| fetch.of == target(view, &self.record.replica.service, current))?;
        fetch.until.map(|_| fetch.is_here)
    }

    /// True if the image of the next revision was requested, and has not arrived.
    pub(crate) fn awaits_image(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| !fetch.is_here)
    }

    /// When the state of the fetch expires.
    pub(super) fn fetch_due(&self) -> Option<Instant> {
        self.fetch.as_ref().and_then(|fetch| fetch.until)
    }
}

impl OwnAllocations {
    /// Asks the driver for the image of the revision that follows an own allocation.
    pub(crate) fn fetch_image(&mut self, call: &mut Call<'_>, id: AllocId, current: &InForce) {
        let (Some(own), Workload::Docker(image)) = (self.map.get_mut(&id), &current.service.spec.workload) else {
            return;
        };
        let of = target(call.view, &own.record.replica.service, current);
        let requests = own.fetch.as_ref().filter(|fetch| fetch.of == of).map_or(0, |fetch| fetch.requests) + 1;
        let may_pull = image.may_pull();
        let image = image.image.clone();
        own.fetch = Some(Box::new(Fetch {
            of,
            image: image.clone(),
            is_here: false,
            requests,
            until: Some(call.now + RESEND),
        }));
        call.command(DriverCommand::Fetch { alloc: id, image, may_pull });
    }

    /// Handles the driver's report on a fetch.
    pub(crate) fn on_fetched(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        image: &str,
        outcome: FetchOutcome,
        wall: Wall,
    ) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.requests > 0 && fetch.image == image) else { return };
        fetch.requests = 0;
        let reason = match outcome {
            FetchOutcome::Here => {
                fetch.is_here = true;
                fetch.until = Some(call.now + IMAGE_FRESH_FOR);
                return call.effects.push(Effect::Examine(own.record.replica.clone()));
            }
            FetchOutcome::Coming => {
                fetch.until = Some(call.now + LAZY_DELAY);
                return;
            }
            FetchOutcome::Failed(StartFailure::NoDriver) => RefusalReason::NoDriver,
            FetchOutcome::Failed(StartFailure::PortTaken(port, _)) => RefusalReason::PortTaken(port),
            FetchOutcome::Failed(StartFailure::Other(text)) => RefusalReason::StartFailed(shorten(&text)),
        };
        self.refuse_missing_image(call, id, reason, wall);
    }

    /// Expires the state of a fetch, so that it is repeated. Gives up after too many unanswered requests.
    pub(super) fn expire_fetch(&mut self, call: &mut Call<'_>, id: AllocId, wall: Wall) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.until.is_some_and(|at| at <= call.now)) else {
            return;
        };
        fetch.until = None;
        if fetch.requests < MAX_RESENDS {
            call.effects.push(Effect::Examine(own.record.replica.clone()));
        } else {
            fetch.requests = 0;
            let text = "the driver did not answer".to_string();
            self.refuse_missing_image(call, id, RefusalReason::StartFailed(text), wall);
        }
    }

    /// Refuses a revision whose image cannot be fetched. The current run continues, and the fetch is retried later.
    fn refuse_missing_image(&mut self, call: &mut Call<'_>, id: AllocId, reason: RefusalReason, wall: Wall) {
        let Some(own) = self.map.get(&id).filter(|own| own.record.phase.is_live()) else { return };
        let Some((revision, _)) = own.fetch.as_ref().map(|fetch| fetch.of) else { return };
        let replica = own.record.replica.clone();
        // The rollout may have been undone in the meantime.
        if call.view.wanted(&replica).is_none_or(|current| current.revision != revision) {
            return;
        }
        let fault = revision_fault(&reason);
        let rest = self.refuse_revision(call, replica.clone(), revision, reason, None, wall);
        if let Some(fetch) = self.map.get_mut(&id).and_then(|own| own.fetch.as_mut()) {
            fetch.until = Some(call.now + rest);
        }
        call.effects.push(Effect::FetchFailed { replica, revision, fault, at: wall });
    }
}
