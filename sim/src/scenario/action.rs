//! The actions of a timeline: deploy, scale, remove, crash, restart, cut, heal, host faults, calm and others. An
//! action only describes what happens. `timeline` has its notation, and `fault` and `operators` carry it out.

use dunlin_gossip::model::TaintEffect;
use dunlin_gossip::rng::Ratio;
use dunlin_gossip::wire::WireVersion;

use super::RolloutCommand;
use super::notation::Count;
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::Nanos;

/// The hosts that an action applies to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// This many hosts, chosen at random when the action runs.
    Count(Count),
    /// These hosts. Numbers beyond the world's size are ignored.
    Hosts(Vec<HostNo>),
    /// All hosts of the zone with this number.
    Zone(u32),
}

impl Target {
    /// One host, chosen at random when the action runs.
    pub const ONE: Self = Self::Count(Count::Fixed(1));
}

/// One line of the timeline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The virtual time at which the action runs.
    pub at: Nanos,
    /// The action to run.
    pub action: Action,
}

impl Step {
    /// Sorts steps by time. Steps at the same time keep their order.
    pub(crate) fn sort(steps: &mut [Self]) {
        steps.sort_by_key(|step| step.at);
    }
}

/// A fault or an operator's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Deploys all services, at each target node at the same time.
    Deploy {
        /// The nodes that receive the deploy. More than one simulates concurrent operators.
        at: Target,
        /// Whether several nodes receive the same version or different ones.
        files: Files,
    },
    /// Changes the number of replicas of a service.
    Scale {
        /// The service's name.
        service: String,
        /// The new number of replicas.
        replicas: Count,
        /// The node that receives the request.
        at: Target,
    },
    /// Pauses, resumes, promotes or undoes a service's rollout.
    Rollout {
        /// The service's name.
        service: String,
        /// The command to apply.
        order: RolloutCommand,
        /// The node that receives the request.
        at: Target,
    },
    /// Removes the stack.
    Remove {
        /// The node that receives the request.
        at: Target,
    },
    /// Applies a node operation, such as a drain. Each request goes to a node other than its target.
    Order {
        /// The operation.
        how: Order,
        /// The nodes that it applies to.
        hosts: Target,
    },
    /// Writes new versions of one service in a separate stack in a loop, and ignores the replies.
    WriteLoop {
        /// The nodes that receive the writes.
        at: Target,
        /// How long the loop runs.
        time: Nanos,
        /// The interval between two writes.
        every: Nanos,
        /// The size of each write, in KiB.
        kib: u32,
    },
    /// Deploys a stack that makes handlers panic. It has no effect in a release build.
    Poison {
        /// The nodes that receive the deploy.
        at: Target,
        /// The stage at which handlers panic.
        place: PoisonStage,
        /// The size of the first wave. `None` means all nodes at once.
        first: Option<u32>,
    },
    /// Crashes agents, hosts or processes.
    Crash {
        /// The kind of crash.
        what: Crash,
        /// The hosts to crash. For processes, a count is the number of processes.
        hosts: Target,
    },
    /// Restarts crashed hosts and agents.
    Restart {
        /// The hosts to restart. `None` means all that are down.
        hosts: Option<Target>,
        /// The state of the disk after the restart.
        disk: DiskState,
        /// The wire version of the restarted agent. `None` keeps the version.
        version: Option<WireVersion>,
    },
    /// Applies a network fault to some hosts.
    Cut {
        /// The kind of fault.
        how: Cut,
        /// The affected hosts.
        hosts: Target,
    },
    /// Ends the network faults of these hosts, or of all hosts if `None`.
    Heal(Option<Target>),
    /// Changes the network conditions for all hosts.
    Network(Conditions),
    /// Applies a disk, clock, CPU or driver fault to some hosts.
    HostFault {
        /// The kind of fault.
        how: HostFault,
        /// The affected hosts.
        hosts: Target,
    },
    /// Ends all faults among the `core` hosts, which must then keep every promise on their own. All other hosts are
    /// frozen and unreachable for the rest of the run.
    Calm {
        /// The hosts that keep running.
        core: Target,
    },
}

/// An operation that an operator applies to a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Order {
    /// Moves the node's replicas elsewhere. After the optional deadline, the remaining ones stop anyway.
    Drain(Option<Nanos>),
    /// Cancels a drain: the node keeps its replicas and accepts new ones.
    Undrain,
    /// The node accepts no new replicas.
    Cordon,
    /// The node accepts new replicas again.
    Uncordon,
    /// Removes the node from the cluster permanently. It stops its replicas and exits.
    Remove,
    /// The node accepts only replicas that tolerate the taint. `NoExecute` also stops the others.
    Taint(TaintEffect),
    /// Removes the node's taint.
    Untaint,
    /// Sets a label (`disk=ssd`), overriding the labels that the agent was started with.
    Label(String),
    /// Has the cluster's entries answer for a public zone.
    AddPublicZone,
    /// An order about the data of the services.
    Data(DataOrder),
}

/// An operator's order about data. The node that it applies to also receives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataOrder {
    /// Gives all data a standby, which its home chooses.
    Protect,
    /// Gives all data a standby that takes over by itself.
    FailOver,
    /// Stops the node's agent with a signal, and starts it again.
    RestartAgent,
    /// Shuts the node's host down, and boots it again.
    Reboot,
    /// Makes the node the standby of all data.
    NameStandby,
    /// Moves a volume to the node.
    Move,
    /// Cancels the move of a volume.
    Cancel,
    /// Promotes the newest copy of a volume that the node can reach.
    Promote,
    /// Asks for a promotion without `--force`.
    PromoteSafely,
    /// Deploys the stack at the node, with one more volume for the services that have some.
    AddVolume,
    /// Gives all data the standby that it has in a new cluster, without anybody's request.
    ProtectByDefault,
    /// Makes the host's processes stop writing.
    StopWrites,
    /// Fills the host's disk up to its reserve, so that it takes no copy and no point.
    FillToReserve,
    /// Makes operations on the host's copies fail at random, or end in a power cut.
    ShakeCopies,
    /// Ends [`Self::ShakeCopies`].
    CalmCopies,
    /// Makes all histories age by an hour each second.
    HastenHistory,
    /// Backs the cluster up to a bucket each minute.
    AddBucket,
    /// Lets another cluster back up to that bucket.
    ShareBucket,
    /// Asks `whatif` about the loss of the host, and then cuts its power.
    PullPlug,
    /// Cuts the power of the host within 10 s, for up to 30 s.
    Flicker,
    /// Keeps the restores on the host from getting their points, as if those were very large.
    StallRestores,
    /// Undoes the last update or rollback of the stack, with its data.
    RollBack,
    /// Restores a random point of a volume.
    Restore,
    /// Makes the node the home of all volumes, with whatever data it has.
    SetHome,
    /// Applies the remedy for each problem with data that the node knows.
    Repair,
}

/// The versions that concurrent operators deploy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Files {
    /// Each operator deploys a different version.
    Different,
    /// All operators deploy the same version.
    Same,
}

/// The stage at which a poison record causes a panic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoisonStage {
    /// A node panics when it reads the record.
    Read,
    /// A node panics when it acts on the record.
    Act,
}

impl PoisonStage {
    /// Returns the keyword used in scenario files.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Act => "act",
        }
    }
}

/// The kinds of crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// Crashes agents. Their hosts and workloads keep running.
    Agents,
    /// Restarts agents one after the other.
    Rolling {
        /// The time over which the restarts are spread.
        within: Nanos,
        /// How long each agent is down.
        down: Nanos,
        /// The wire version of the restarted agents. `None` keeps the version.
        version: Option<WireVersion>,
    },
    /// Mixes random crashes, other faults and orders about data.
    ShakeData {
        /// The time from the first fault to the end of the last.
        within: Nanos,
    },
    /// Crashes hosts, with their agents and workloads.
    Hosts,
    /// Kills workload processes.
    Processes,
    /// Hangs workload processes: they keep running but answer no health check.
    HungProcesses,
}

/// The state of a host's disk after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskState {
    /// The disk holds everything that was synced.
    Kept,
    /// The disk is restored from the image that `HostFault::SaveDisk` took.
    Old,
    /// The disk is restored like `Old`, and the wall clock is two minutes behind, as without a time server.
    OldWithSlowClock,
    /// The disk holds everything but the data of volumes, whose places are empty.
    EmptyMount,
    /// The disk is empty. The host joins as a new node with a new name.
    Lost,
}

/// The kinds of network fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cut {
    /// The hosts are partitioned from the others but still reach each other.
    Partition,
    /// The hosts cannot send.
    Mute,
    /// The hosts cannot receive.
    Deaf,
    /// The hosts can neither send nor receive.
    Clog,
    /// Pairs of hosts (first and second, third and fourth, ...) cannot reach each other in either direction. All other
    /// hosts still reach both. A count as the target is a number of pairs.
    Pairs,
    /// Like `Pairs`, but in one direction: the second host of each pair receives nothing from the first.
    HalfPairs,
    /// A firewall rejects all traffic to the hosts, although their agents are running.
    Refuse,
    /// The sites of the hosts lose their uplinks. The hosts of one site still reach each other.
    Uplink,
    /// This fraction of the hosts' traffic is lost, in both directions.
    Lossy(Ratio),
    /// The hosts are clogged and unclogged repeatedly.
    FlipFlop {
        /// How long each clog lasts.
        on: Nanos,
        /// The pause between two clogs.
        off: Nanos,
        /// The number of clogs.
        times: u32,
    },
    /// The hosts are clogged one by one at random times and unclogged in another order (FoundationDB's "swizzle").
    Swizzle {
        /// The time from the first clog to the last unclog.
        within: Nanos,
    },
}

/// The kinds of disk, clock, CPU and driver fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostFault {
    /// Takes a disk image for `restart: old-disk`. Later crashes choose this host first.
    SaveDisk,
    /// The next fsync fails, and the data that it covered is lost.
    FailSync,
    /// No commit succeeds until the disk is freed.
    FillDisk,
    /// Frees a full disk.
    FreeDisk,
    /// The container engine stops. Its containers keep running.
    StopEngine,
    /// The container engine answers again.
    StartEngine,
    /// Each fsync takes this much longer.
    SlowDisk(Nanos),
    /// The wall clock jumps by this many milliseconds.
    JumpClock(i64),
    /// The clocks run fast by this many parts per million, or slow if negative.
    DriftClock(i64),
    /// Pauses the agent for this long.
    Pause(Nanos),
    /// Suspends the whole host for this long, like a virtual machine. Its clocks stop too.
    Suspend(Nanos),
    /// The agent computes this many times slower.
    Slow(u64),
    /// The drivers hang for this long, then run the commands that arrived meanwhile.
    HangDrivers(Nanos),
    /// The drivers drop all commands for this long.
    LoseCommands(Nanos),
    /// The host's next agents state a version that others refuse.
    InstallOldRelease,
    /// The host's next agents state this version again.
    InstallNewRelease,
}

impl Action {
    /// Returns how long the action lasts after it starts.
    #[must_use]
    pub const fn lasts(&self) -> Nanos {
        match self {
            Self::HostFault {
                how:
                    HostFault::Pause(time)
                    | HostFault::Suspend(time)
                    | HostFault::HangDrivers(time)
                    | HostFault::LoseCommands(time),
                ..
            } => *time,
            Self::WriteLoop { time, .. } | Self::Order { how: Order::Drain(Some(time)), .. } => *time,
            Self::Crash { what: Crash::Rolling { within, down, .. }, .. } => *within + *down,
            Self::Cut { how: Cut::Swizzle { within }, .. } | Self::Crash { what: Crash::ShakeData { within }, .. } => {
                *within
            }
            Self::Cut { how: Cut::FlipFlop { on, off, times }, .. } => (*on + *off) * *times as u64,
            _ => 0,
        }
    }

    /// Returns the action's target, if it has one.
    pub fn target(&mut self) -> Option<&mut Target> {
        match self {
            Self::Deploy { at: target, .. }
            | Self::Scale { at: target, .. }
            | Self::Rollout { at: target, .. }
            | Self::Remove { at: target }
            | Self::Order { hosts: target, .. }
            | Self::WriteLoop { at: target, .. }
            | Self::Poison { at: target, .. }
            | Self::Crash { hosts: target, .. }
            | Self::Restart { hosts: Some(target), .. }
            | Self::Cut { hosts: target, .. }
            | Self::Heal(Some(target))
            | Self::HostFault { hosts: target, .. }
            | Self::Calm { core: target } => Some(target),
            Self::Restart { hosts: None, .. } | Self::Heal(None) | Self::Network(_) => None,
        }
    }
}
