//! Keeps an allocation running until the image of its next revision has arrived. A pull can take minutes, and an image
//! with a mistyped name never arrives.
//!
//! The wait is not replicated, and a restarted agent requests the image again. If the fetch fails, the node refuses the
//! revision as it does after a failed start.

use alloc::boxed::Box;
use alloc::string::ToString;

use dunlin_gossip::model::{AllocId, RefusalReason, Workload};
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::allocation::drive::{MAX_RESENDS, RESEND, shorten};
use crate::allocation::fetch::target;
use crate::allocation::publish::revision_fault;
use crate::allocation::{Fetch, LAZY_DELAY};
use crate::contract::{DriverCommand, FetchOutcome, Output, Outputs, StartFailure};
use crate::engine::Node;
use crate::view::InForce;

/// After this time, a fetched but unused image may have been pruned. A guess.
const IMAGE_FRESH_FOR: Duration = Duration::from_secs(600);

impl Node {
    /// Asks the driver for the image of the revision that follows an own allocation.
    pub(crate) fn fetch_image(&mut self, id: AllocId, current: &InForce, now: Instant, out: &mut Outputs) {
        let (Some(own), Workload::Docker(image)) = (self.owned.map.get_mut(&id), &current.service.spec.workload) else {
            return;
        };
        let of = target(&self.view, &own.record.replica.service, current);
        let requests = own.fetch.as_ref().filter(|fetch| fetch.of == of).map_or(0, |fetch| fetch.requests) + 1;
        let may_pull = image.may_pull();
        let image = image.image.clone();
        own.fetch =
            Some(Box::new(Fetch { of, image: image.clone(), is_here: false, requests, until: Some(now + RESEND) }));
        out.push(Output::Driver(DriverCommand::Fetch { alloc: id, image, may_pull }));
    }

    /// Handles the driver's report on a fetch.
    pub(super) fn on_fetched(&mut self, id: AllocId, image: &str, outcome: FetchOutcome, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.requests > 0 && fetch.image == image) else { return };
        fetch.requests = 0;
        let reason = match outcome {
            FetchOutcome::Here => {
                fetch.is_here = true;
                fetch.until = Some(now + IMAGE_FRESH_FOR);
                return self.scheduler.mark(own.record.replica.clone());
            }
            FetchOutcome::Coming => {
                fetch.until = Some(now + LAZY_DELAY);
                return;
            }
            FetchOutcome::Failed(StartFailure::NoDriver) => RefusalReason::NoDriver,
            FetchOutcome::Failed(StartFailure::PortTaken(port, _)) => RefusalReason::PortTaken(port),
            FetchOutcome::Failed(StartFailure::Other(text)) => RefusalReason::StartFailed(shorten(&text)),
        };
        self.refuse_missing_image(id, reason, now, wall);
    }

    /// Expires the state of a fetch, so that it is repeated. Gives up after too many unanswered requests.
    pub(super) fn expire_fetch(&mut self, id: AllocId, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(fetch) = own.fetch.as_mut().filter(|fetch| fetch.until.is_some_and(|at| at <= now)) else { return };
        fetch.until = None;
        if fetch.requests < MAX_RESENDS {
            self.scheduler.mark(own.record.replica.clone());
        } else {
            fetch.requests = 0;
            let text = "the driver did not answer".to_string();
            self.refuse_missing_image(id, RefusalReason::StartFailed(text), now, wall);
        }
    }

    /// Refuses a revision whose image cannot be fetched. The current run continues, and the fetch is retried later.
    fn refuse_missing_image(&mut self, id: AllocId, reason: RefusalReason, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id).filter(|own| own.record.phase.is_live()) else { return };
        let Some((revision, _)) = own.fetch.as_ref().map(|fetch| fetch.of) else { return };
        let replica = own.record.replica.clone();
        // The rollout may have been undone in the meantime.
        if self.view.wanted(&replica).is_none_or(|current| current.revision != revision) {
            return;
        }
        let why = revision_fault(&reason);
        let rest = self.refuse_revision(replica.clone(), revision, reason, None, now, wall);
        if let Some(fetch) = self.owned.map.get_mut(&id).and_then(|own| own.fetch.as_mut()) {
            fetch.until = Some(now + rest);
        }
        self.release_dependents(Some(&replica.service));
        if let Some(why) = why {
            self.fail_rollout(replica, revision, &why, now, wall);
        }
    }
}
