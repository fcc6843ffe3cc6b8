//! The input and the effects of one call into [`OwnAllocations`](super::OwnAllocations).
//!
//! The view follows an allocation only when the engine carries out the effects. That gives a call two rules:
//!
//! - It never reads back from the view what it has changed itself. A step that has to do so is an effect, such as
//!   [`Effect::TryStart`].
//! - It removes at most one allocation, because the handler of [`Effect::Removed`] expects the view to have caught up.
//!   A call that gives several up uses [`Effect::GiveUp`].

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::engine::Gossip;
use dunlin_gossip::model::{AllocId, Allocation, ReplicaKey, RevisionId, ServiceKey};
use dunlin_gossip::time::{Instant, Wall};

use crate::contract::{DriverCommand, EventReason, NodeConfig};
use crate::view::{RefusalView, View};

/// The input of a call, and its effects so far.
pub(crate) struct Call<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) view: &'a View,
    pub(crate) gossip: &'a Gossip,
    /// True if this node is drained, and the deadline of that drain has passed.
    pub(crate) is_drain_overdue: bool,
    pub(crate) now: Instant,
    pub(crate) effects: Vec<Effect>,
}

impl Call<'_> {
    pub(super) fn command(&mut self, command: DriverCommand) {
        self.effects.push(Effect::Driver(command));
    }

    pub(super) fn report(&mut self, replica: &ReplicaKey, event: impl Into<EventReason>) {
        self.effects.push(Effect::Report(replica.clone(), Box::new(event.into())));
    }
}

/// The work that a call leaves to the engine. The engine finishes each effect before it begins the next.
#[derive(Debug)]
pub(crate) enum Effect {
    Driver(DriverCommand),
    /// Log an event about a replica.
    Report(ReplicaKey, Box<EventReason>),
    /// An allocation has this record now.
    Changed(AllocId, Arc<Allocation>),
    /// An allocation with this last record is gone, and its workload no longer runs.
    Removed(AllocId, Box<Allocation>),
    /// This node refuses a replica, or has stopped refusing it.
    Refusal(ReplicaKey, Option<RefusalView>),

    /// The stopped containers that the header lists may have changed.
    StoppedChanged,

    /// Start an allocation if no subsystem bars it.
    TryStart(AllocId),
    /// Give another allocation up, for this reason.
    GiveUp(AllocId, String),
    /// A new run of an allocation is about to start.
    RunBegins(AllocId),
    /// Send the start command for the current run of an allocation.
    SendStart(AllocId),
    /// A run of this service has ended, which concerns the replicas that use it as their peer.
    RunEnded(ServiceKey),
    /// A guard has reported whether its container is paused.
    PauseReported,

    /// A run has crashed, and its allocation will restart with this record.
    Crashed(AllocId, Box<Allocation>, Wall),
    /// A crash, a failed check or a failed start, which may count against a rollout.
    Failed(Box<FailedRun>),
    /// The image of a replica's next revision cannot be fetched. `fault` is set if the revision is to blame.
    FetchFailed {
        replica: ReplicaKey,
        revision: RevisionId,
        fault: Option<String>,
        at: Wall,
    },
    /// An allocation has ended for good, so its slot may need a finish record.
    Finished,

    /// The scheduler should judge a replica again.
    Examine(ReplicaKey),
    /// The scheduler should judge the allocations at old revisions again, because strays delay their updates.
    ExamineOutdated,
    /// Waiting replicas may fit on this node now.
    Sweep,
}

/// An allocation at the moment of a failure. It may be gone by the time that a rollout judges it.
#[derive(Debug)]
pub(crate) struct FailedRun {
    pub(crate) replica: ReplicaKey,
    pub(crate) revision: RevisionId,
    pub(crate) ready_at: Option<Instant>,
    pub(crate) was_ready: bool,
    pub(crate) awaits_image_check: bool,
    pub(crate) why: String,
    pub(crate) at: Wall,
}
