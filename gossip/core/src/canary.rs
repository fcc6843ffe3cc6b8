//! Planted bugs: realistic mistakes that can be enabled one at a time, to prove that the simulator finds them.
//!
//! Code that a bug changes reads `if planted(Bug::X) { wrong } else { right }`. In a release build,
//! [`planted`] is a constant and the wrong branch is compiled out. In a build with debug assertions, the bug is
//! selected at run time for the whole process, so one build can try all bugs.
//!
//! A planted bug must do more than slow things down, and it affects all nodes alike. Only tests enable one.

macro_rules! bugs {
    ($($(#[$doc:meta])+ $bug:ident = $name:literal,)+) => {
        /// A bug that can be planted. Each variant names what it breaks and which promise (P1...) should catch it.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Bug {
            $($(#[$doc])+ $bug,)+
        }

        impl Bug {
            /// Every bug.
            pub const ALL: &[Self] = &[$(Self::$bug,)+];

            /// The bug's name in reports.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)+
                }
            }
        }
    };
}

bugs! {
    // Jobs.
    /// Only the claim records that a job's slot has finished, so the slot runs again once the claim is gone.
    EndUntold = "end-untold",
    /// All slots of a job run at once, ignoring the job's parallelism limit.
    JobAllAtOnce = "job-all-at-once",
    /// A scheduled run starts while the previous run is unfinished, although the job forbids overlap.
    OverlapAllowed = "overlap-allowed",
    /// A started run counts as not started, so it is abandoned if its node dies after the start deadline (P3).
    BegunForgotten = "begun-forgotten",
    /// A run whose result has dropped out of the history counts as never started.
    CronFloorForgotten = "cron-floor-forgotten",
    // Data.
    /// A standby takes the cuts of a home that has returned with an older state, and so loses writes (P12).
    StaleHomeOverwrites = "stale-home-overwrites",
    /// A home that has booted starts its services before it has heard from the standby, so they run on old data (P12).
    StartsBeforeStandbyAnswers = "starts-before-standby-answers",
    /// A node takes the cuts of a former home (P12).
    OldHomeFeeds = "old-home-feeds",
    /// A standby lets other data replace its copy without saving that as a point, and so destroys writes (P12).
    LastCutUnsaved = "last-cut-unsaved",
    /// A former standby gives its copy up before the next one has a whole copy (P12).
    CopyDroppedEarly = "copy-dropped-early",
    /// A former home takes its old data out of its place without saving it, and so destroys writes (P12).
    OldDataDroppedUnsaved = "old-data-dropped-unsaved",
    /// A copy that gets no cuts still counts as current (P12).
    LagUnnoticed = "lag-unnoticed",
    /// A home's agent that starts counts the lag of a copy from zero (P12).
    LagRestarts = "lag-restarts",
    /// A former standby lets its copy expire, although the home has returned without its last writes (P12).
    ForkUnnoticed = "fork-unnoticed",
    /// A point stays unlisted and expires, although the live data has since gone back to before it (P12).
    ForkedPointExpires = "forked-point-expires",
    /// A standby takes the cuts of a home that has returned to another branch with a higher number (P12).
    BranchIgnored = "branch-ignored",
    /// A point expires while the home and the standby of its data are gone (P12).
    LastResortExpires = "last-resort-expires",
    /// A node deletes a copy although the save of its point has failed (P12).
    FailedSaveIgnored = "failed-save-ignored",
    /// A node forgets its cut before it installs that, so a power cut in between leaves files that nothing saves (P12).
    CutForgottenEarly = "cut-forgotten-early",
    /// `whatif` says that a standby takes over, although it is not armed (P13).
    UnarmedCalledSafe = "unarmed-called-safe",
    /// `whatif` forgets that sites behind NAT reach each other only through a relay.
    RelayIgnored = "relay-ignored",
    /// A takeover waits for an operator after one error of the disk (P3).
    TakeoverGivesUp = "takeover-gives-up",
    /// Most voters stay in one zone, whose loss then stops the armed data of all zones.
    VotersShareZone = "voters-share-zone",
    /// A public application on the only entry is armed, so an outage at another site stops it.
    OnlyEntryArmed = "only-entry-armed",
    /// A point expires by its own age, although it has the state until its successor (P14).
    PointExpiresByOwnAge = "point-expires-by-own-age",
    /// The points of an expired backup are deleted while the target still lists it (P14).
    PointsGoBeforeBackup = "points-go-before-backup",
    /// A coordinator works on a target that another has locked (P14).
    TargetLockIgnored = "target-lock-ignored",
    /// A standby gives its copy up when that group joins another, which has no whole copy yet (P12).
    CopyDroppedAtMerge = "copy-dropped-at-merge",
    /// A standby lets writes expire that the home's next cuts replace (P12).
    ReplacedWritesExpire = "replaced-writes-expire",
    /// A promotion takes the oldest copy (P12).
    OldestCopyPromoted = "oldest-copy-promoted",
    /// An operator returns to a former home, and nothing lists the later writes on the other one (P12).
    ReturnHidesWrites = "return-hides-writes",
    /// An operator chooses other data, and nothing lists the data of the home before (P12).
    OverruledDataUnlisted = "overruled-data-unlisted",
    /// An old home takes the number of its last cut as proof that it has no later writes (P12).
    ForkCountsAsAncestor = "fork-counts-as-ancestor",
    /// An old home warns of lost writes, although it has written nothing since its last cut (P12).
    AncestorCountsAsFork = "ancestor-counts-as-fork",
    /// An old home without room for a point keeps data that has moved (P12).
    FullDiskKeepsOldData = "full-disk-keeps-old-data",
    /// An old home waits for a service that has finished to become ready (P12).
    OldHomeAwaitsOneShot = "old-home-awaits-one-shot",
    /// An old home takes no copy for a minute, so two moves leave three hosts without a standby (P3).
    OldHomeRests = "old-home-rests",
    /// A home waits five minutes for a standby that nobody has asked for (P3).
    LoneHostWaits = "lone-host-waits",
    /// A home chooses only a standby with a private address, so rented servers get none (P3).
    StandbyOnlyInLan = "standby-only-in-lan",
    /// The time in which all hosts were off counts as lost writes, so no standby takes over (P3).
    BlackoutCountsAsLoss = "blackout-counts-as-loss",
    /// After a blackout, the copy of idle data seems as old as its last change, so no standby takes over (P3).
    IdleCopyAges = "idle-copy-ages",
    /// A home without a fault stops its containers while the network is down (P12).
    StopsInsteadOfPause = "stops-instead-of-pause",
    /// A paused container continues without the voters' word that nobody has taken over (P13).
    ResumesUnconfirmed = "resumes-unconfirmed",
    /// A voter claims after a boot that it has granted nothing since its first grant (P13).
    GrantsUnrecorded = "grants-unrecorded",
    /// A standby that has returned is armed before it gets a new cut (P13).
    ArmedBeforeCut = "armed-before-cut",
    /// A node without a majority promotes its copy of armed data, although nobody has forced that (P13).
    OutvotedPromotes = "outvoted-promotes",
    /// A volume that both the old and the new home have created keeps its two homes after a takeover (P12).
    SecondHomeStays = "second-home-stays",
    /// A move sends its last cut while the services still run, and so loses writes (P12).
    MoveSkipsStop = "move-skips-stop",
    /// A new version starts before the standby has the cut for its point (P15).
    UpdateSkipsCut = "update-skips-cut",
    /// A rollback starts the old version before its data is restored (P15).
    RollbackStartsEarly = "rollback-starts-early",
    /// A home arms a group before its containers have guards, so they outlive the lease (P13).
    ArmedUnguarded = "armed-unguarded",
    /// A standby that was cut off takes over as soon as it hears the voters, before the home can return too (P13).
    StandbyImpatient = "standby-impatient",
    /// A standby takes over with a copy that is far behind (P13).
    StandbyIgnoresLag = "standby-ignores-lag",
    // Membership.
    /// A suspected node does not refute the suspicion, so packet loss gets healthy nodes declared down.
    RefutationDropped = "refutation-dropped",
    /// The suspicion timer never fires, so the replicas of a dead host are never taken over (P3).
    SuspicionTimerLost = "suspicion-timer-lost",
    /// A suspect is declared down at once, so packet loss gets healthy nodes declared down.
    SuspicionWithoutWait = "suspicion-without-wait",
    /// No event reports that a member is down, so its replicas are never taken over (P3).
    DownNotTold = "down-not-told",
    /// A refused packet marks a member down without the restart window, so a restarting agent loses its replicas.
    RestartWindowSkipped = "restart-window-skipped",
    /// `Undead` is sent to members that have already refuted, so packet loss makes healthy nodes renew their identity.
    UndeadUnguarded = "undead-unguarded",
    /// Reports that a member is down are not verified, so after a partition each side marks live members down.
    HearsayBelieved = "hearsay-believed",
    /// The timer that retries lost members is not rearmed, so a partition never heals (P1).
    HealingTimerLost = "healing-timer-lost",
    /// Confirmations from other members do not shorten a suspicion, so a dead host is detected late.
    ConfirmationsIgnored = "confirmations-ignored",
    /// A node suspects others even if no relay replies, so a node with a bad network declares healthy nodes down.
    SelfNeverSuspected = "self-never-suspected",
    /// A relay sends no nack, so no failed probe has witnesses and no dead host is detected (P3).
    NackForgotten = "nack-forgotten",
    /// A node does not detect its own stall, so it declares members down whose replies it has not read yet.
    StallUnnoticed = "stall-unnoticed",
    /// A boot reuses the previous generation, so peers treat its records as stale and its identity as dead.
    GenerationReused = "generation-reused",
    /// Members that were never heard stay suspect forever, so their stale claims remain (P3).
    NeverHeardForgotten = "never-heard-forgotten",
    /// An overloaded node takes its unread replies for silence, and declares healthy members down.
    SuspicionsIgnoreLag = "suspicions-ignore-lag",
    // State.
    /// The last desired record to arrive wins, regardless of causality, so states diverge (P1).
    ArrivalDecides = "arrival-decides",
    /// The oldest of several concurrent values wins, so an acknowledged write has no effect (P2).
    OldestWins = "oldest-wins",
    /// A write carries no causal context, so the value that it replaces or deletes remains as a sibling (P2).
    ContextForgotten = "context-forgotten",
    /// An ended allocation leaves no tombstone, so a delayed record restores the claim (P1, P3).
    TombstoneForgotten = "tombstone-forgotten",
    /// A removed service leaves no tombstone, so a node that missed the removal restores it (P2).
    RemovalForgotten = "removal-forgotten",
    /// Among records of one boot, the last to arrive wins instead of the last written (P1).
    SequenceIgnored = "sequence-ignored",
    /// An older boot's record with a higher sequence wins over a newer boot's (P1, P5).
    OlderBootWins = "older-boot-wins",
    /// Records of older boots survive a newer boot, so claims remain that their owner does not know about (P3).
    VoidedKept = "voided-kept",
    /// Differing root hashes start no sync, so a record that a push missed is never repaired (P1).
    SyncSkipped = "sync-skipped",
    /// An hour counts as settled once this node has published it, so deleted records return from other nodes (P2).
    HourSettledEarly = "hour-settled-early",
    /// A node that learns of a newer generation of itself keeps using its stale disk (P2).
    OldDiskUnnoticed = "old-disk-unnoticed",
    // Versions.
    /// A boot drops records of kinds that this version does not know, so they are lost once all nodes that understand
    /// them have restarted (P2).
    UnknownForgotten = "unknown-forgotten",
    /// A value with appended fields counts as unreadable, so nodes of another version are never candidates (P3, P8).
    FieldsUnread = "fields-unread",
    /// A wire version declared in an earlier boot stays valid, so a downgraded node gets messages that it cannot read.
    OldBootSpokenTo = "old-boot-spoken-to",
    /// A peer of a release that is too old counts as a member like any other.
    OldPeerAccepted = "old-peer-accepted",
    /// A peer that is too old gets no sync, so a home that was off never learns that its data has another (P12).
    OldPeerCutOff = "old-peer-cut-off",
    /// An edit keeps only the fields that this version knows and drops the rest (P2).
    EditDropsFields = "edit-drops-fields",
    /// A record that made a handler panic is processed again after the node is rebuilt.
    LeftOutForgotten = "left-out-forgotten",
    /// All nodes act on a deploy during its first wave, so a deploy that breaks the first nodes breaks all.
    WavesIgnored = "waves-ignored",
    /// All nodes follow a deploy even if its first wave reports trouble.
    WaveTroubleIgnored = "wave-trouble-ignored",
    /// Writes are not rate limited, so one node that writes in a loop delays the changes of all others.
    PaceIgnored = "pace-ignored",
    // Durability.
    /// A peer acknowledges a batch before the batch is on its disk (P2).
    StoredBeforeDisk = "stored-before-disk",
    /// A write is acknowledged before it is on any disk (P2).
    AcknowledgedAtOnce = "acknowledged-at-once",
    /// A node counts itself twice among the nodes that have stored a write (P2).
    SelfCountedTwice = "self-counted-twice",
    /// A node merges and sends its own records before they are on disk (P2).
    ToldBeforeDisk = "told-before-disk",
    /// A claim's process starts before the claim is on disk.
    StartedBeforeDisk = "started-before-disk",
    /// Claims are not written to disk, so running workloads have no owner after a restart (P9).
    ClaimsUnjournaled = "claims-unjournaled",
    /// A boot ignores the desired records on its disk, so they are lost when all nodes lose power (P2).
    BootForgetsDesired = "boot-forgets-desired",
    /// A boot ignores its own claims, so running workloads are stopped and started elsewhere (P9).
    BootForgetsClaims = "boot-forgets-claims",
    // Placement and claims.
    /// A node claims one more replica than it has capacity for (P4).
    RoomOffByOne = "room-off-by-one",
    /// A stopping replica is signalled at once, while DNS still returns it or clients have its address (P8).
    SignalAtOnce = "signal-at-once",
    /// Stopping allocations do not count against a node's capacity (P4).
    StoppingNotCounted = "stopping-not-counted",
    /// A replica's wait on the ladder restarts at every check (P3).
    LadderRestarted = "ladder-restarted",
    /// An overloaded node takes late claims for missing ones, and claims the same replicas (P7).
    ClaimsIgnoreLag = "claims-ignore-lag",
    /// Current readiness decides between two claims, so owners with stale views both yield, or neither does (P5).
    LiveHealthDecides = "live-health-decides",
    /// A new claim does not raise the epoch, so only the node id orders claims made at different times.
    EpochNotRaised = "epoch-not-raised",
    /// A flapping node gets new replicas each time it returns and loses them again, so replicas move needlessly.
    FlapsForgotten = "flaps-forgotten",
    /// Both claims on a replica yield, so the replica does not run.
    BothYield = "both-yield",
    /// Neither of two claims on a replica yields (P5).
    NeitherYields = "neither-yields",
    /// A refusal never expires, so a replica that failed once on every node never runs again (P3).
    RefusalNeverEnds = "refusal-never-ends",
    /// The claims of a down node stay valid (P3).
    DownOwnerKept = "down-owner-kept",
    /// Scaling down leaves one replica too many (P5).
    ScaleDownLeavesOne = "scale-down-leaves-one",
    /// All slots switch to a new revision at once, so the service is unavailable during the rollout.
    RolloutAllAtOnce = "rollout-all-at-once",
    /// An update or a drain stops a ready replica, however many other slots are not ready (P17).
    UnreadyIgnored = "unready-ignored",
    /// A failed rollout is not rolled back, although the service requests rollback.
    RollbackForgotten = "rollback-forgotten",
    /// A rollout does not wait for its canary slots and updates the other slots at once.
    CanaryIgnored = "canary-ignored",
    // Drains.
    /// A drained node stops its replicas at once, without waiting until they are ready elsewhere.
    DrainedAtOnce = "drained-at-once",
    /// A drained node's claim beats a competing claim as if there were no drain, so no replica leaves the node.
    DrainedStays = "drained-stays",
    /// A host whose engine is down or whose disk is full keeps its replicas.
    FaultedHostKeeps = "faulted-host-keeps",
    /// A replica that fits nowhere waits and preempts nothing, whatever its priority (P3).
    PreemptionForgotten = "preemption-forgotten",
    /// Replicas preempt others of equal priority, so they keep preempting each other (P3, P5).
    PreemptsItsLike = "preempts-its-like",
    /// Rebalancing gives a new node more than its fair share, so replicas move needlessly (P7).
    ShareWithoutEnd = "share-without-end",
    /// Rebalancing moves a new node's whole share at once.
    ShareInOneGo = "share-in-one-go",
    /// A rebalanced replica counts as ready too early, so the previous owner stops it and no instance serves.
    RelievedAtOnce = "relieved-at-once",
    /// A flapping node rebalances each time it returns, so replicas move needlessly.
    FlapperShares = "flapper-shares",
    /// A restarted agent does not resume rebalancing, so its node stays emptier than the others.
    ShareForgotten = "share-forgotten",
    /// A drain's deadline never expires, so replicas that fit nowhere else stay on the node forever.
    DeadlineForgotten = "deadline-forgotten",
    // Allocations.
    /// The restart timer never fires, so a replica that exited is not restarted (P3).
    RestartTimerLost = "restart-timer-lost",
    /// A stop request that the driver lost is not retried, so the workload keeps running (P5).
    StopSentOnce = "stop-sent-once",
    /// The exit of a process is ignored (P3, P8).
    ExitIgnored = "exit-ignored",
    /// A workload found running without a claim is not stopped (P5).
    StrayLeftRunning = "stray-left-running",
    /// An ended allocation keeps its record, so other nodes see a claim and wait for it (P3).
    ClaimLeftBehind = "claim-left-behind",
    /// A restarted agent forgets what its claims wait for, so a new revision runs beside the old one, on its port (P4).
    ReplacedForgotten = "replaced-forgotten",
    /// An allocation is not notified when its predecessor exits, so the new revision never starts (P3).
    SuccessorForgotten = "successor-forgotten",
    /// A process that fails its health check is never restarted (P3).
    HungLeftAlone = "hung-left-alone",
    // Names.
    /// DNS keeps returning an instance that is gone (P8).
    StaleEndpointKept = "stale-endpoint-kept",
    /// DNS returns instances on down nodes (P8).
    DownAnswered = "down-answered",
    // Majority leases.
    /// A voter grants a lease right after booting, although it may have granted it to another node before (P6).
    BootedVoterGrants = "booted-voter-grants",
    /// An owner times its lease from the reply, not the request, so after a slow reply it outlasts the grant (P6).
    LeaseFromReply = "lease-from-reply",
    /// A node that considers voters gone writes a new voter list without their votes (P6).
    VotersUnasked = "voters-unasked",
    /// A voter grants the lease to the latest requester, overwriting its earlier grant (P6).
    GrantOverwritten = "grant-overwritten",
    /// The agent does not pass the lease to the keeper, so the workload outlives the lease (P6).
    KeeperUntold = "keeper-untold",
    /// An owner keeps running after a voter reports that another node holds its lease (P6).
    LossUnheeded = "loss-unheeded",
    /// A booted voter ignores the epochs that it granted before, so the next owner may get a lower one (P6).
    GrantedEpochsForgotten = "granted-epochs-forgotten",
    /// A claim restarts with its old epoch, although another node has had the lease meanwhile (P6).
    OldEpochRestarted = "old-epoch-restarted",
    /// DNS returns instances that are not ready (P8).
    UnreadyAnswered = "unready-answered",
    /// DNS returns instances on suspect nodes although other instances exist.
    SuspectAnswered = "suspect-answered",
    /// The name table is not updated when a node goes down (P8).
    MemberChangeUntold = "member-change-untold",
    // Cluster ports and floating addresses.
    /// A host without a replica opens a port at every address that `--publish-on` allows, public ones too.
    PortOpenUnasked = "port-open-unasked",
    /// The constraints of a floating address are ignored, so a node that they exclude may own it.
    OwnerUnconstrained = "owner-unconstrained",
    /// A public name still leads to an entry that is down.
    DeadEntryAnswered = "dead-entry-answered",
}

impl Bug {
    /// Looks up a bug by name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// True if this bug is planted. Always false in a release build.
#[cfg(not(debug_assertions))]
#[must_use]
pub const fn planted(_bug: Bug) -> bool {
    false
}

#[cfg(debug_assertions)]
pub use switch::{plant, planted};

#[cfg(debug_assertions)]
mod switch {
    //! The selected bug, stored as one number for the whole process.

    use core::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    const NONE: u8 = u8::MAX;
    static PLANTED: AtomicU8 = AtomicU8::new(NONE);
    const _: () = assert!(Bug::ALL.len() < NONE as usize);

    /// Replaces the planted bug for all threads. `None` restores correct behaviour.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(NONE, |bug| bug as u8), Ordering::SeqCst);
    }

    /// True if this bug is planted.
    #[must_use]
    pub fn planted(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bug_names_are_kebab_case_and_unique() {
        for (index, bug) in Bug::ALL.iter().enumerate() {
            let name = bug.name();
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'), "{name}");
            assert_eq!(Bug::named(name), Some(*bug), "two bugs are called {name}");
            assert_eq!(*bug as usize, index);
        }
        assert_eq!(Bug::named("none"), None);
    }
}
