//! The words in the text fields of this package's rows, as enums, and the accessors that read them.

use dunlin_core::contract::RejectionKind;
use dunlin_gossip::contract::{MemberState, NoticeLevel};
use dunlin_gossip::{word_accessors, word_enum};

use crate::status::PeerSnapshot;
use crate::{ErrorBody, EventRow, PointRow, ResolvedName, UpdateRow};

word_accessors! {
    ErrorBody.kind: RejectionKind,
    EventRow.level: NoticeLevel,
    PeerSnapshot.state: MemberState,
    PointRow.kind: PointCause,
    ResolvedName.standing: NameStanding,
    UpdateRow.points: UpdatePoints,
    UpdateRow.rollback: RollbackStatus,
}

word_enum! {
    /// Why a point of history exists. [`PointRow`] says how long each stays.
    pub enum PointCause {
        "hourly" => Hourly,
        "saved" => Saved,
        "before-deletion" => BeforeDeletion,
        "before-boot" => BeforeBoot,
        "set-aside" => SetAside,
        "before-damage" => BeforeDamage,
    }
}

word_enum! {
    /// The state of the points from before an update.
    pub enum UpdatePoints {
        "awaited" => Awaited,
        "saving" => Saving,
        "kept" => Kept,
        "missed" => Missed,
        "none" => Unneeded,
    }
}

word_enum! {
    /// The state of a rollback with data.
    pub enum RollbackStatus {
        "running" => Running,
        "failed" => Failed,
        "done" => Done,
    }
}

word_enum! {
    /// How a node answers a query for a DNS name.
    pub enum NameStanding {
        "exists" => Exists,
        "nothing" => Nothing,
        "forwarded" => Forwarded,
        "refused" => Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enums_keep_their_released_words() {
        assert_eq!(
            PointCause::ALL.map(PointCause::as_str).join(" "),
            "hourly saved before-deletion before-boot set-aside before-damage"
        );
        assert_eq!(UpdatePoints::ALL.map(UpdatePoints::as_str).join(" "), "awaited saving kept missed none");
        assert_eq!(RollbackStatus::ALL.map(RollbackStatus::as_str).join(" "), "running failed done");
        assert_eq!(NameStanding::ALL.map(NameStanding::as_str).join(" "), "exists nothing forwarded refused");
    }
}
