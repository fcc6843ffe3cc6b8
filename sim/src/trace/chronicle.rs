//! What passed between hosts while a run was recorded: what was sent by kind, whom somebody gave up wrongly, how failovers went, and of
//! broken promises what led to them, which is [found out](crate::trace::causes) once the run is over.
//!
//! Like the recording it only reads: a run takes the same course with it and without it, and its size is bounded.

use std::collections::BTreeMap;

use dunlin_core::contract::{Event as CoreEvent, EventReason};
use dunlin_gossip::contract::FrameClass;

use crate::trace::concern::Concern;
use crate::trace::failover::Failovers;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// So many accusations are kept.
const MAX_ACCUSATIONS: usize = 1_000;

/// What is sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// Probes of membership and what rides on them.
    Probes,
    /// Greetings and acknowledgements on links.
    Control,
    /// Fresh records.
    Push,
    /// Anti-entropy and full copies.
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

/// A live host that somebody held down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Accusation {
    pub(crate) at: Nanos,
    pub(crate) by: HostNo,
    pub(crate) about: HostNo,
}

/// A message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Message {
    pub(crate) from: HostNo,
    pub(crate) to: HostNo,
    pub(crate) sent: Nanos,
    /// None: nobody has taken it. It was lost, its host was off, or a cut held it up.
    pub(crate) arrives: Option<Nanos>,
    pub(crate) kind: Kind,
}

/// Something that a host did or said.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Note {
    pub(crate) at: Nanos,
    pub(crate) host: HostNo,
    pub(crate) text: String,
}

/// What led to a broken promise, among the hosts that it is about and those that told them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Past {
    /// Its place among the broken promises.
    pub(crate) violation: usize,
    /// When what it is about was over.
    pub(crate) at: Nanos,
    pub(crate) hosts: Vec<HostNo>,
    pub(crate) messages: Vec<Message>,
    pub(crate) notes: Vec<Note>,
}

/// All of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chronicle {
    /// Bytes by kind, headers included, from the beginning.
    pub(crate) sent: BTreeMap<Kind, u64>,
    pub(crate) accusations: Vec<Accusation>,
    pub(crate) failovers: Failovers,
    /// What broken promises were about,
    pub(crate) concerns: Vec<Concern>,
    /// and what led to them.
    pub(crate) pasts: Vec<Past>,
}

impl Chronicle {
    /// Among so many hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { failovers: Failovers::new(hosts), ..Self::default() }
    }

    /// So many bytes left a host.
    pub(crate) fn sent(&mut self, kind: Kind, bytes: u64) {
        *self.sent.entry(kind).or_default() += bytes;
    }

    /// A core says something; `about` is the host of the member that it names.
    pub(crate) fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        match (&event.reason, about) {
            (EventReason::Member(change), Some(about)) => self.failovers.doubts.member(at, by, about, change.state),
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

    /// Somebody holds a live host down.
    pub(crate) fn accused(&mut self, at: Nanos, by: HostNo, about: HostNo) {
        if self.accusations.len() < MAX_ACCUSATIONS {
            self.accusations.push(Accusation { at, by, about });
        }
    }
}
