//! All events of the simulated world, as one enum.

use dunlin_core::contract::{DriverEvent, Input};
use dunlin_gossip::contract::Frame;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::ProcessStep;

/// Identifies the keys that sealed a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seal {
    /// The sender.
    pub(crate) by: NodeId,
    /// The number of the newest key in the world at sealing time. A host with a newer key cannot open the packet.
    pub(crate) keys: u32,
}

/// An event in the world's queue.
#[derive(Debug)]
pub(crate) enum Event {
    /// A node's next deadline may have come.
    Deadline { host: HostNo },
    /// A packet arrives, sealed with the keys that both ends had when it was sent.
    Packet { from: HostNo, to: HostNo, seal: Seal, bytes: Vec<u8> },
    /// A "port unreachable" reply arrives.
    Refused { to: HostNo, about: HostNo },
    /// A frame arrives.
    Frame { link: u64, to: HostNo, frame: Frame },
    /// Flow control credit arrives: the other end has read bytes.
    Credit { link: u64, to: HostNo, bytes: u64 },
    /// A handshake ends. It succeeds if the other end is up.
    DialEnds { from: HostNo, boot: u32, to: HostNo, in_time: bool },
    /// One end of a link learns that the link is gone.
    LinkLost { link: u64, to: HostNo, reason: &'static str },
    /// A link has been cut for as long as the idle timeout.
    LinkIdle { link: u64, cut: u32 },
    /// The frames that a healed cut held back arrive.
    Released { link: u64, to: HostNo, cut: u32 },
    /// An fsync is done.
    Synced { host: HostNo, sync: u64 },
    /// Something happens to a process.
    Process { host: HostNo, power: u32, alloc: AllocId, attempt: u32, step: ProcessStep },
    /// A driver reports to its agent.
    Report { host: HostNo, boot: u32, event: DriverEvent },
    /// The driver reports the processes that it found after the agent's start.
    Adopt { host: HostNo, boot: u32 },
    /// An agent starts.
    AgentStarts { host: HostNo, power: u32 },
    /// A program that writes in a loop writes again.
    WriteAgain { host: HostNo, again: Loop },
    /// An operator checks whether the removal of `host`, requested at `asked`, was confirmed.
    RemoveAgain { host: HostNo, asked: HostNo },
    /// A joining host frees its place at the seed.
    JoinEnds { seed: HostNo, newcomer: HostNo },
    /// The step of the timeline with this index.
    Step(usize),
    /// A temporary service is due to be scaled up or down. `line` is its index in the scenario.
    ScaleTemporary { line: usize, tries: u32 },
    /// An input that was deferred until the end of a call.
    Deferred { host: HostNo, boot: u32, input: Box<Input> },
    /// An agent may be free for the first event of its backlog.
    Turn { host: HostNo },
    /// An agent takes the next step of its work on data.
    DataTask { host: HostNo, id: u64 },
    /// Processes write to their data.
    DataRound,
    /// The agents measure the load of services.
    LoadRound,
    /// An agent learns how other sites see its host.
    Exposed { host: HostNo, boot: u32 },
    /// The hosts behind NATs have met at their new relay.
    RelayGapEnds,
    /// The periodic checks run.
    Check,
}

impl Event {
    /// The host whose agent handles the event. A pause of that agent delays it.
    pub(crate) const fn agent(&self) -> Option<HostNo> {
        match self {
            Self::Deadline { host }
            | Self::Synced { host, .. }
            | Self::Report { host, .. }
            | Self::DataTask { host, .. }
            | Self::Exposed { host, .. }
            | Self::Deferred { host, .. }
            | Self::Adopt { host, .. } => Some(*host),
            Self::Packet { to, .. }
            | Self::Refused { to, .. }
            | Self::Frame { to, .. }
            | Self::Credit { to, .. }
            | Self::LinkLost { to, .. } => Some(*to),
            Self::DialEnds { from, .. } => Some(*from),
            Self::LinkIdle { .. }
            | Self::Released { .. }
            | Self::Process { .. }
            | Self::AgentStarts { .. }
            | Self::WriteAgain { .. }
            | Self::RemoveAgain { .. }
            | Self::JoinEnds { .. }
            | Self::Step(_)
            | Self::ScaleTemporary { .. }
            | Self::DataRound
            | Self::LoadRound
            | Self::RelayGapEnds
            | Self::Turn { .. }
            | Self::Check => None,
        }
    }

    /// The host whose agent handles the event, unless the event may read or call other hosts' cores too.
    pub(crate) const fn sole_host(&self) -> Option<HostNo> {
        match self {
            Self::Turn { host } => Some(*host),
            Self::DialEnds { .. } | Self::DataTask { .. } => None,
            _ => self.agent(),
        }
    }

    /// The host on which the event happens without an agent. Only a suspension of that host delays it.
    pub(crate) const fn machine(&self) -> Option<HostNo> {
        if let Self::Process { host, .. } | Self::AgentStarts { host, .. } = self { Some(*host) } else { None }
    }

    /// The event's contribution to the trace hash.
    pub(crate) fn hash(&self, at: Nanos) -> u64 {
        let (kind, a, b) = match self {
            Self::Deadline { host } => (1, u64::from(*host), 0),
            Self::Packet { from, to, bytes, .. } => (2, pair(*from, *to), hash64(bytes)),
            Self::Refused { to, about } => (3, pair(*to, *about), 0),
            Self::Frame { link, to, frame } => (4, mix(*link, u64::from(*to)), hash64(frame.bytes())),
            Self::Credit { link, to, bytes } => (5, mix(*link, u64::from(*to)), *bytes),
            Self::DialEnds { from, to, in_time, .. } => (6, pair(*from, *to), u64::from(*in_time)),
            Self::LinkLost { link, to, .. } => (7, *link, u64::from(*to)),
            Self::LinkIdle { link, cut } => (8, *link, u64::from(*cut)),
            Self::Synced { host, sync } => (9, u64::from(*host), *sync),
            Self::Process { host, alloc, attempt, .. } => (10, pair(*host, *attempt), alloc.0),
            Self::Report { host, event, .. } => (11, u64::from(*host), hash_driver_event(event)),
            Self::Adopt { host, boot } => (12, pair(*host, *boot), 0),
            Self::AgentStarts { host, power } => (13, pair(*host, *power), 0),
            Self::Step(index) => (14, *index as u64, 0),
            Self::Check => (15, 0, 0),
            Self::Deferred { host, boot, .. } => (16, pair(*host, *boot), 0),
            Self::WriteAgain { host, .. } => (17, u64::from(*host), 0),
            Self::Turn { host } => (18, u64::from(*host), 0),
            Self::Released { link, to, cut } => (19, *link, pair(*to, *cut)),
            Self::RemoveAgain { host, asked } => (20, pair(*host, *asked), 0),
            Self::JoinEnds { seed, newcomer } => (21, pair(*seed, *newcomer), 0),
            Self::ScaleTemporary { line, tries } => (22, *line as u64, u64::from(*tries)),
            Self::DataTask { host, id } => (23, u64::from(*host), *id),
            Self::DataRound => (24, 0, 0),
            Self::LoadRound => (25, 0, 0),
            Self::Exposed { host, boot } => (26, pair(*host, *boot), 0),
            Self::RelayGapEnds => (27, 0, 0),
        };
        mix(mix(at, kind), mix(a, b))
    }
}

fn pair(a: u32, b: u32) -> u64 {
    u64::from(a) << 32 | u64::from(b)
}

fn hash_driver_event(event: &DriverEvent) -> u64 {
    match event {
        DriverEvent::Started { alloc, attempt, .. } => mix(alloc.0, u64::from(*attempt)),
        DriverEvent::StartFailed { alloc, attempt, .. } => mix(alloc.0, u64::from(*attempt) + 1_000),
        DriverEvent::Exited { alloc, attempt, .. } => mix(alloc.0, u64::from(*attempt) + 2_000),
        DriverEvent::Probed { alloc, token, .. } => mix(alloc.0, *token),
        DriverEvent::Pulling { alloc, pull } => mix(alloc.0, pull.done_bytes),
        DriverEvent::Inspected { alloc, attempt, .. } | DriverEvent::Created { alloc, attempt } => {
            mix(alloc.0, u64::from(*attempt) + 5_000)
        }
        DriverEvent::Listening { alloc } => mix(alloc.0, 6_000),
        DriverEvent::Fetched { alloc, .. } => mix(alloc.0, 3_000),
        DriverEvent::Attached { alloc, address, .. } => mix(alloc.0, u64::from(address.to_bits())),
        DriverEvent::Guarded { alloc, attempt, .. } => mix(alloc.0, u64::from(*attempt) + 4_000),
        DriverEvent::Paused { alloc, is_paused, .. } => mix(alloc.0, u64::from(*is_paused) + 4_500),
        DriverEvent::Used { alloc, used } => mix(alloc.0, mix(used.cpu_milli, used.memory_bytes)),
        DriverEvent::Written(written) => written.alloc.map_or(0, |alloc| alloc.0),
        DriverEvent::FoundStopped(list) => list.len() as u64,
        DriverEvent::FoundUnknown(alloc) => alloc.0,
        DriverEvent::Adopted(list) => list.len() as u64,
        DriverEvent::Drivers(list) => list.len() as u64,
        DriverEvent::Host(report) => u64::from(report.is_disk_full),
        DriverEvent::Addresses(report) => report.bindings.len() as u64,
    }
}

/// A program that writes in a loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loop {
    pub(crate) until: Nanos,
    pub(crate) every: Nanos,
    pub(crate) kib: u32,
}
