//! Publishes the progress of the pulls for which own allocations wait.

use alloc::boxed::Box;

use dunlin_gossip::model::{AllocId, ImagePull, Phase};
use dunlin_gossip::time::{Duration, Instant};

use super::{Call, OwnAllocation, OwnAllocations, Urgency};

/// The shortest time between two records that differ only in their bytes.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// That time grows by this for each node and each pull of this node. So a whole cluster writes about ten a second.
const INTERVAL_PER_WRITER: Duration = Duration::from_millis(100);
/// A pull is over if the driver has not reported it for this long. A fetch is not reported between two requests.
const SILENCE: Duration = Duration::from_secs(5);

/// The times of the driver's reports on a pull.
#[derive(Clone, Copy, Debug)]
pub(super) struct PullReports {
    published_at: Instant,
    /// When the pull counts as over without another report.
    pub(super) expires: Instant,
}

impl OwnAllocation {
    /// Records that the allocation no longer waits for a pull.
    pub(super) fn end_pull(&mut self) {
        self.pull_reports = None;
        self.record.pull = None;
    }
}

impl OwnAllocations {
    /// Handles the driver's report on a pull.
    pub(crate) fn on_pulling(&mut self, call: &mut Call<'_>, id: AllocId, pull: ImagePull) {
        let pulls = self.map.values().filter(|own| own.pull_reports.is_some()).count();
        let writers = u32::try_from(pulls.saturating_mul(call.view.nodes().len())).unwrap_or(u32::MAX);
        let interval = INTERVAL_PER_WRITER.saturating_mul(writers).max(MIN_INTERVAL);
        let Some(own) = self.map.get_mut(&id).filter(|own| own.record.phase.is_live()) else { return };
        if own.record.phase == Phase::Starting {
            // The driver answers, and gives up by itself on a pull that stalls.
            own.resends = 0;
        }

        let reports = own.pull_reports.get_or_insert(PullReports { published_at: call.now, expires: call.now });
        reports.expires = call.now + SILENCE;
        let is_news = own.record.pull.as_deref().is_none_or(|last| {
            last.is_advancing != pull.is_advancing
                || (*last != pull && call.now.since(reports.published_at) >= interval)
        });
        if is_news {
            reports.published_at = call.now;
            own.record.pull = Some(Box::new(pull));
            self.publish(call, id, Urgency::Now);
        }
    }

    /// Removes a pull from the record once the driver no longer reports it.
    pub(super) fn expire_pull(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.pull_reports.is_some_and(|reports| reports.expires <= call.now) {
            own.end_pull();
            self.publish(call, id, Urgency::Soon);
        }
    }
}
