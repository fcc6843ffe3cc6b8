//! Records what passed between hosts: traffic by kind, false positives and failovers. After the run, the
//! [causes](crate::trace::causes) of broken promises are added.
//!
//! The log only reads the world, so a run is identical with and without it. Its memory use is bounded.

use std::collections::BTreeMap;

use dunlin_core::contract::{Event as CoreEvent, EventReason};
use dunlin_gossip::contract::FrameClass;

use crate::trace::failover::Failovers;
use crate::trace::scope::ViolationScope;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The maximum number of false positives kept.
const MAX_FALSE_POSITIVES: usize = 1_000;

/// The kind of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// Membership probes and their piggybacked data.
    Probes,
    /// Greetings and acknowledgements on links.
    Control,
    /// Pushes of new records.
    Push,
    /// Anti-entropy and full state transfers.
    Sync,
}

impl Kind {
    pub(crate) const fn of(class: FrameClass) -> Self {
        match class {
            FrameClass::Control => Self::Control,
            FrameClass::Push => Self::Push,
            FrameClass::Sync => Self::Sync,
        }
    }

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Probes => "probes",
            Self::Control => "control",
            Self::Push => "push",
            Self::Sync => "sync",
        }
    }
}

/// Host `by` marked the live host `about` down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FalsePositive {
    pub(crate) at: Nanos,
    pub(crate) by: HostNo,
    pub(crate) about: HostNo,
}

/// A message between two hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Message {
    pub(crate) from: HostNo,
    pub(crate) to: HostNo,
    pub(crate) sent: Nanos,
    /// The arrival time. `None` if the message was lost, its receiver was down, or a cut still delays it.
    pub(crate) arrives: Option<Nanos>,
    pub(crate) kind: Kind,
}

/// Something that a host did or reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Note {
    pub(crate) at: Nanos,
    pub(crate) host: HostNo,
    pub(crate) text: String,
}

/// The messages and events that led to a broken promise, among the affected hosts and the hosts that informed them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Causes {
    /// The index in the run's list of violations.
    pub(crate) violation: usize,
    /// The time at which the violation ended.
    pub(crate) at: Nanos,
    pub(crate) hosts: Vec<HostNo>,
    pub(crate) messages: Vec<Message>,
    pub(crate) notes: Vec<Note>,
}

/// The traffic and events recorded during a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunLog {
    /// The total bytes sent by kind, headers included.
    pub(crate) sent: BTreeMap<Kind, u64>,
    pub(crate) accusations: Vec<FalsePositive>,
    pub(crate) failovers: Failovers,
    /// The subjects of the broken promises.
    pub(crate) scopes: Vec<ViolationScope>,
    /// The causes of the broken promises.
    pub(crate) causes: Vec<Causes>,
}

impl RunLog {
    /// Creates an empty log for a world of `hosts` hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { failovers: Failovers::new(hosts), ..Self::default() }
    }

    /// Counts bytes that a host sent.
    pub(crate) fn sent(&mut self, kind: Kind, bytes: u64) {
        *self.sent.entry(kind).or_default() += bytes;
    }

    /// Records an event of the node on host `by`. `about` is the host that the event names.
    pub(crate) fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        match (&event.reason, about) {
            (EventReason::Member(change), Some(about)) => {
                self.failovers.suspicions.record_member_state(at, by, about, change.state)
            }
            (
                EventReason::Claim(_) | EventReason::Allocation(_) | EventReason::Refusal(_) | EventReason::Node(_),
                _,
            ) => {
                self.failovers.event(at, by, about, event);
            }
            (EventReason::Member(_) | EventReason::Desired(_) | EventReason::Trust(_) | EventReason::Network(_), _) => {
            }
        }
    }

    /// Records that host `by` marked the live host `about` down.
    pub(crate) fn record_false_positive(&mut self, at: Nanos, by: HostNo, about: HostNo) {
        if self.accusations.len() < MAX_FALSE_POSITIVES {
            self.accusations.push(FalsePositive { at, by, about });
        }
    }
}
