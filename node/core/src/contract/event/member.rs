//! Events of kind `member`: a member's state changed.

use core::fmt;

use dunlin_gossip::contract::{MemberReason, MemberState, NoticeLevel};

/// A member's state changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberEvent {
    /// Its new state.
    pub state: MemberState,
    /// Why this node changed it.
    pub reason: MemberReason,
}

impl MemberEvent {
    /// Each code and its meaning.
    pub const CODES: &[(&str, &str)] = &[
        ("joined", "The member joined."),
        ("refuted", "The member refuted the suspicion."),
        ("silence", "The member does not answer."),
        ("refusal", "The member's host reports that no agent listens."),
        ("gossip", "Another node reported the new state."),
        ("left", "The member announced that it leaves."),
        ("removed", "An operator removed the member."),
        ("forgotten", "The member was away for too long."),
    ];

    /// The stable code, which JSON shows as `reason`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self.reason {
            MemberReason::Joined => "joined",
            MemberReason::Refuted => "refuted",
            MemberReason::Silence => "silence",
            MemberReason::Refusal => "refusal",
            MemberReason::Gossip => "gossip",
            MemberReason::Left => "left",
            MemberReason::Removed => "removed",
            MemberReason::Forgotten => "forgotten",
        }
    }

    pub(super) const fn level(&self) -> NoticeLevel {
        match self.state {
            MemberState::Alive | MemberState::Left => NoticeLevel::Info,
            MemberState::Suspect | MemberState::Down => NoticeLevel::Warn,
        }
    }
}

impl fmt::Display for MemberEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.reason {
            MemberReason::Joined => "joined",
            MemberReason::Refuted => "refuted the suspicion",
            MemberReason::Silence => "does not answer",
            MemberReason::Refusal => "its host reports that no agent listens",
            MemberReason::Gossip => "reported by another node",
            MemberReason::Left => "shut down cleanly",
            MemberReason::Removed => "removed by an operator",
            MemberReason::Forgotten => "away for too long, and forgotten",
        };
        write!(f, "{} ({why})", self.state)
    }
}
