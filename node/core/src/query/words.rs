//! The words in the text fields of rows, as enums, and the accessors that read them.

use alloc::string::String;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Phase, ProtectionLevel, ServiceKind};
use dunlin_gossip::{word_accessors, word_enum};

use super::{
    AddressRow, AllocationRow, BackupTargetRow, CertificateRow, MoveProgress, MoveRow, NodeRow, ProblemRow,
    RevisionRow, RolloutRow, RouteRow, RunRow, ServiceRow, VolumeRow, ZoneRecordRow,
};
use crate::contract::{ProblemReason, Severity, WaitCode};

word_accessors! {
    AllocationRow.phase: Phase,
    AllocationRow.reason: WaitCode,
    BackupTargetRow.state: BackupTargetState,
    CertificateRow.state: CertificateState,
    MoveProgress.state: MoveStatus,
    MoveRow.kind: MoveRowKind,
    NodeRow.state: MemberState,
    ProblemRow.kind: SubjectKind,
    ProblemRow.severity: Severity,
    RevisionRow.state: RevisionState,
    RolloutRow.state: RolloutState,
    RouteRow.state: RouteState,
    RunRow.state: RunState,
    ServiceRow.kind: ServiceKind,
    ServiceRow.state: ServiceState,
    VolumeRow.copy_state: CopyStatus,
    VolumeRow.protect: ProtectionLevel,
    VolumeRow.state: MemberState,
    ZoneRecordRow.kind: ZoneRecordKind,
}

impl AllocationRow {
    pub(super) const WAITING: &str = "waiting";
    pub(super) const LOST: &str = "lost";

    /// True if the replica has no node. The row then has no [`Phase`].
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.phase == Self::WAITING
    }

    /// True if its node is down. The row then has no [`Phase`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.phase == Self::LOST
    }

    /// True if it has a node, and its workload is about to start for the first time or again.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        matches!(self.phase(), Some(Phase::Pending | Phase::Starting))
    }

    /// True if its workload runs, healthy or not.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.phase(), Some(Phase::Running | Phase::Healthy | Phase::Unhealthy))
    }

    /// True if it has exited or failed, and is not restarted.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.phase(), Some(Phase::Exited | Phase::Failed))
    }
}

impl ServiceRow {
    /// True for a job, global or not. False for a cron service.
    #[must_use]
    pub fn is_job(&self) -> bool {
        matches!(self.kind(), Some(ServiceKind::Job | ServiceKind::GlobalJob))
    }

    /// True if it has one replica on each node, as a service or as a job.
    #[must_use]
    pub fn is_global(&self) -> bool {
        matches!(self.kind(), Some(ServiceKind::Global | ServiceKind::GlobalJob))
    }

    /// True for a cron service.
    #[must_use]
    pub fn is_cron(&self) -> bool {
        self.kind() == Some(ServiceKind::Cron)
    }
}

impl ProblemRow {
    /// True if the problem is of this kind.
    #[must_use]
    pub fn has_reason(&self, reason: ProblemReason) -> bool {
        self.reason == reason.code()
    }
}

impl AddressRow {
    /// True if its owner has not ended the first run of its hook.
    #[must_use]
    pub fn is_hook_running(&self) -> bool {
        self.state == Self::HOOK_RUNNING
    }

    /// True if the address has this problem.
    #[must_use]
    pub fn has_problem(&self, reason: ProblemReason) -> bool {
        self.state == reason.code()
    }
}

word_enum! {
    /// The state of a service. [`ServiceRow`] says which kind of service has which.
    pub enum ServiceState {
        "ready" => Ready,
        "starting" => Starting,
        "waiting" => Waiting,
        "updating" => Updating,
        "running" => Running,
        "complete" => Complete,
        "failed" => Failed,
        "scheduled" => Scheduled,
        "suspended" => Suspended,
        "stopped" => Stopped,
    }
}

word_enum! {
    /// The state of a cron service's run.
    pub enum RunState {
        "succeeded" => Succeeded,
        "failed" => Failed,
        "running" => Running,
        "waiting" => Waiting,
    }
}

word_enum! {
    /// The state of a service's rollout.
    pub enum RolloutState {
        "done" => Done,
        "updating" => Updating,
        "canary" => Canary,
        "paused" => Paused,
        "failed" => Failed,
        "rolling-back" => RollingBack,
        "rolled-back" => RolledBack,
    }
}

word_enum! {
    /// The state of a known revision of a service.
    pub enum RevisionState {
        "in-force" => InForce,
        "failed" => Failed,
        "kept" => Kept,
    }
}

word_enum! {
    /// The state of a volume's second copy, without the reasons that its record has.
    pub enum CopyStatus {
        "none" => Missing,
        "copying" => Copying,
        "current" => Current,
        "behind" => Behind,
        "diverged" => Diverged,
    }
}

word_enum! {
    /// The kind of a move of data, without the details that its order has.
    pub enum MoveRowKind {
        "move" => Move,
        "promote" => Promote,
        "restore" => Restore,
    }
}

word_enum! {
    /// How far a move of data has come.
    pub enum MoveStatus {
        "waiting" => Waiting,
        "copying" => Copying,
        "stopping" => Stopping,
        "finishing" => Finishing,
        "installing" => Installing,
        "failed" => Failed,
        "cancelled" => Cancelled,
    }
}

word_enum! {
    /// The state of a target of backups.
    pub enum BackupTargetState {
        "damaged" => Damaged,
        "failed" => Failed,
        "late" => Late,
        "running" => Running,
        "new" => New,
        "ok" => Ok,
    }
}

word_enum! {
    /// The state of an HTTP route.
    pub enum RouteState {
        "serving" => Serving,
        "failing" => Failing,
        "no-replica" => NoReplica,
        "no-certificate" => NoCertificate,
        "refused" => Refused,
        "off" => Off,
    }
}

word_enum! {
    /// The state of a route's certificate.
    pub enum CertificateState {
        "valid" => Valid,
        "renewing" => Renewing,
        "ordering" => Ordering,
        "failed" => Failed,
        "expired" => Expired,
        "incomplete" => Incomplete,
        "invalid" => Invalid,
        "unused" => Unused,
    }
}

word_enum! {
    /// The type of a record at the operator's DNS provider.
    pub enum ZoneRecordKind {
        "NS" => Ns,
        "A" => A,
        "AAAA" => Aaaa,
        "CNAME" => Cname,
        "ALIAS" => Alias,
    }
}

word_enum! {
    /// The kind of a problem's subject.
    pub enum SubjectKind {
        "node" => Node,
        "service" => Service,
        "stack" => Stack,
        "address" => Address,
        "volume" => Volume,
        "certificate" => Certificate,
        "target" => Target,
        "backup" => Backup,
        "registry" => Registry,
        "image" => Image,
        "conflict" => Conflict,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::RejectionKind;
    use crate::forecast::{DataAction, ReplicaAction};

    #[test]
    fn enums_keep_their_released_words() {
        assert_eq!(
            ServiceState::ALL.map(ServiceState::as_str).join(" "),
            "ready starting waiting updating running complete failed scheduled suspended stopped"
        );
        assert_eq!(RunState::ALL.map(RunState::as_str).join(" "), "succeeded failed running waiting");
        assert_eq!(
            RolloutState::ALL.map(RolloutState::as_str).join(" "),
            "done updating canary paused failed rolling-back rolled-back"
        );
        assert_eq!(RevisionState::ALL.map(RevisionState::as_str).join(" "), "in-force failed kept");
        assert_eq!(CopyStatus::ALL.map(CopyStatus::as_str).join(" "), "none copying current behind diverged");
        assert_eq!(MoveRowKind::ALL.map(MoveRowKind::as_str).join(" "), "move promote restore");
        assert_eq!(
            MoveStatus::ALL.map(MoveStatus::as_str).join(" "),
            "waiting copying stopping finishing installing failed cancelled"
        );
        assert_eq!(
            BackupTargetState::ALL.map(BackupTargetState::as_str).join(" "),
            "damaged failed late running new ok"
        );
        assert_eq!(
            RouteState::ALL.map(RouteState::as_str).join(" "),
            "serving failing no-replica no-certificate refused off"
        );
        assert_eq!(
            CertificateState::ALL.map(CertificateState::as_str).join(" "),
            "valid renewing ordering failed expired incomplete invalid unused"
        );
        assert_eq!(ZoneRecordKind::ALL.map(ZoneRecordKind::as_str).join(" "), "NS A AAAA CNAME ALIAS");
        assert_eq!(
            SubjectKind::ALL.map(SubjectKind::as_str).join(" "),
            "node service stack address volume certificate target backup registry image conflict"
        );
        assert_eq!(Severity::ALL.map(Severity::as_str).join(" "), "error warning");
        assert_eq!(ReplicaAction::ALL.map(ReplicaAction::as_str).join(" "), "start replace move stay stop wait");
        assert_eq!(
            DataAction::ALL.map(DataAction::as_str).join(" "),
            "take-over stop promote lose unprotect cut-off move"
        );
        assert_eq!(
            RejectionKind::ALL.map(RejectionKind::as_str).join(" "),
            "bad-request not-found method-not-allowed unauthenticated denied too-many unavailable timed-out"
        );
    }

    fn in_phase(phase: &str) -> AllocationRow {
        AllocationRow { phase: phase.into(), ..AllocationRow::default() }
    }

    #[test]
    fn waiting_and_lost_rows_have_no_phase() {
        assert!(in_phase("waiting").is_waiting());
        assert_eq!(in_phase("waiting").phase(), None);
        assert!(in_phase("lost").is_lost());
        assert_eq!(in_phase("lost").phase(), None);
    }

    #[test]
    fn unknown_phase_of_a_newer_agent_is_none_of_the_known_ones() {
        let row = in_phase("hibernating");
        assert_eq!(row.phase(), None);
        assert_eq!([row.is_waiting(), row.is_lost(), row.is_starting(), row.is_running(), row.has_ended()], [false; 5]);
    }

    #[test]
    fn optional_field_is_none_if_it_is_absent_or_unknown() {
        let read = |state: Option<&str>| NodeRow { state: state.map(String::from), ..NodeRow::default() }.state();
        assert_eq!(read(Some("down")), Some(MemberState::Down));
        assert_eq!(read(Some("asleep")), None);
        assert_eq!(read(None), None);
    }
}
