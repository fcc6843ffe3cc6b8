//! Tracks pending requests: writes that wait for their acknowledgement, and readers that wait for a write.
//!
//! The table is bounded, and every entry has a deadline. A write must be durable on this node before it is
//! acknowledged; a peer's `Stored` may arrive earlier and is remembered. `Ack::All` waits for the nodes that were up
//! when the write began, for as long as they stay up. `Ack::Default` waits for one other node, while any is up.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{DiskStall, PersistSeq};
use dunlin_gossip::engine::WriteError;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RevisionId, ServiceKey};
use dunlin_gossip::time::{Duration, Instant};

use crate::contract::{Ack, Admission, AgentRejection, Reply, RequestId, Written};

/// The maximum number of pending requests.
const MAX_PENDING: usize = 1_024;
/// The upper limit of a request's timeout.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// The condition that a request waits for.
#[derive(Clone, Debug)]
enum Wait {
    /// A write to become durable here and on other nodes.
    Write(Write),
    /// An admission to become durable here.
    Admit { seq: PersistSeq },
    /// A write to arrive here.
    Held { hlc: Hlc },
}

/// A pending write, and the nodes that have stored it.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    asked: WriteWait,
    ack: Ack,
    durable: bool,
    stored: BTreeSet<NodeId>,
    /// For `Ack::All`: the nodes that were up at the start and have not confirmed yet.
    awaited: BTreeSet<NodeId>,
}

impl Write {
    /// True if no further confirmation is needed. A node that went down gets the write when it returns.
    fn is_kept(&self, is_there: &impl Fn(NodeId) -> bool) -> bool {
        if self.ack == Ack::All {
            return !self.awaited.iter().any(|node| is_there(*node));
        }
        let kept = self.stored.len() + 1 + usize::from(planted(Bug::SelfCountedTwice));
        kept >= usize::try_from(self.asked.wanted).unwrap_or(usize::MAX)
    }

    /// The current result of the write.
    fn written(&self, me: NodeId, is_there: &impl Fn(NodeId) -> bool) -> Written {
        let WriteWait { hlc, wanted, warnings, revisions, .. } = &self.asked;
        let all = || 1 + self.stored.len() + self.awaited.iter().filter(|node| is_there(**node)).count();
        Written {
            hlc: hlc.0,
            durable_on: core::iter::once(me).chain(self.stored.iter().copied()).collect(),
            wanted: if self.ack == Ack::All { u32::try_from(all()).unwrap_or(u32::MAX) } else { *wanted },
            warnings: warnings.clone(),
            revisions: revisions.clone(),
        }
    }
}

#[derive(Clone, Debug)]
struct Pending {
    request: RequestId,
    deadline: Instant,
    wait: Wait,
}

/// The table of pending requests.
#[derive(Clone, Debug)]
pub(crate) struct Acks {
    me: NodeId,
    list: Vec<Pending>,
}

/// The parameters of a pending write.
#[derive(Clone, Debug)]
pub(crate) struct WriteWait {
    pub(crate) hlc: Hlc,
    pub(crate) seq: PersistSeq,
    pub(crate) wanted: u32,
    pub(crate) warnings: Vec<String>,
    pub(crate) revisions: BTreeMap<ServiceKey, RevisionId>,
}

impl Acks {
    pub(crate) const fn new(me: NodeId) -> Self {
        Self { me, list: Vec::new() }
    }

    /// True if no further request can be queued.
    pub(crate) fn is_full(&self) -> bool {
        self.list.len() >= MAX_PENDING
    }

    pub(crate) fn write(&mut self, request: RequestId, deadline: Instant, asked: WriteWait) {
        let durable = planted(Bug::AcknowledgedAtOnce);
        let wanted = if durable { 1 } else { asked.wanted };
        let asked = WriteWait { wanted, ..asked };
        let stored = BTreeSet::new();
        let awaited = BTreeSet::new();
        let wait = Wait::Write(Write { asked, ack: Ack::Nodes(wanted), durable, stored, awaited });
        self.list.push(Pending { request, deadline, wait });
    }

    /// Sets the acknowledgement mode of the last write and, for `Ack::All`, the nodes to wait for.
    pub(crate) fn set_mode(&mut self, ack: Ack, there: BTreeSet<NodeId>) {
        if let Some(Pending { wait: Wait::Write(write), .. }) = self.list.last_mut() {
            write.ack = ack;
            write.awaited = there;
        }
    }

    pub(crate) fn admit(&mut self, request: RequestId, deadline: Instant, seq: PersistSeq) {
        self.list.push(Pending { request, deadline, wait: Wait::Admit { seq } });
    }

    pub(crate) fn held(&mut self, request: RequestId, deadline: Instant, hlc: Hlc) {
        self.list.push(Pending { request, deadline, wait: Wait::Held { hlc } });
    }

    /// The deadline for a timeout, capped at `MAX_WAIT`.
    pub(crate) fn deadline(now: Instant, timeout: Duration) -> Instant {
        now + timeout.min(MAX_WAIT)
    }

    /// Records that all writes up to this sequence number are on this node's disk.
    pub(crate) fn durable(&mut self, upto: PersistSeq) {
        for pending in &mut self.list {
            if let Wait::Write(write) = &mut pending.wait {
                write.durable |= write.asked.seq <= upto;
            }
        }
    }

    /// Records that a peer has a batch on its disk.
    pub(crate) fn stored(&mut self, by: NodeId, batch: Hlc) {
        for pending in &mut self.list {
            if let Wait::Write(write) = &mut pending.wait
                && write.asked.hlc == batch
            {
                write.stored.insert(by);
                write.awaited.remove(&by);
            }
        }
    }

    /// Stops `Ack::Default` writes from waiting, because no other node is up. Writes with an explicit count still wait.
    pub(crate) fn alone(&mut self) {
        for pending in &mut self.list {
            if let Wait::Write(write) = &mut pending.wait
                && write.ack == Ack::Default
                && write.stored.is_empty()
            {
                write.asked.wanted = 1;
            }
        }
    }

    /// Removes the completed and timed-out requests, and returns their replies. `lacking` gives the warnings about
    /// nodes that do not have a write.
    pub(crate) fn answers(
        &mut self,
        now: Instant,
        durable: Option<PersistSeq>,
        holds: impl Fn(Hlc) -> bool,
        roster: impl Fn() -> Vec<Vec<u8>>,
        is_there: impl Fn(NodeId) -> bool,
        lacking: impl Fn(Ack, &Written) -> Vec<String>,
    ) -> Vec<(RequestId, Reply)> {
        let me = self.me;
        let mut out = Vec::new();
        self.list.retain(|pending| {
            let late = pending.deadline <= now;
            let reply = match &pending.wait {
                Wait::Write(write) => match (write.durable, late || write.is_kept(&is_there)) {
                    (true, true) => {
                        let mut written = write.written(me, &is_there);
                        let lacking = lacking(write.ack, &written);
                        written.warnings.extend(lacking);
                        Some(Reply::Written(written))
                    }
                    (false, _) if late => Some(AgentRejection::WriteUnconfirmed.into()),
                    (true | false, _) => None,
                },
                Wait::Admit { seq } if durable.is_some_and(|d| *seq <= d) => {
                    Some(Reply::Admitted(Admission { records: roster() }))
                }
                Wait::Admit { .. } => late.then(|| AgentRejection::AdmissionUnconfirmed.into()),
                Wait::Held { hlc } if holds(*hlc) => Some(Reply::Held),
                Wait::Held { .. } => late.then(|| AgentRejection::NotReplicated.into()),
            };
            let stays = reply.is_none();
            out.extend(reply.map(|reply| (pending.request, reply)));
            stays
        });
        out
    }

    /// Fails all pending requests with this cause.
    pub(crate) fn give_up(&mut self, cause: &str) -> Vec<(RequestId, Reply)> {
        let failed = || AgentRejection::Failed { cause: cause.into() }.into();
        self.list.drain(..).map(|pending| (pending.request, failed())).collect()
    }

    /// Fails the writes that wait for this node's stalled disk.
    pub(crate) fn give_up_stalled(&mut self, stall: DiskStall) -> Vec<(RequestId, Reply)> {
        let waits = |pending: &mut Pending| matches!(&pending.wait, Wait::Write(write) if !write.durable);
        let stalled = || AgentRejection::WriteStalled { error: WriteError::DiskStalled(stall) }.into();
        self.list.extract_if(.., waits).map(|pending| (pending.request, stalled())).collect()
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        self.list.iter().map(|p| p.deadline).min()
    }

    /// The largest number of other nodes that a write waits for, and the stamp of the oldest write that waits for any.
    pub(crate) fn others_wanted(&self) -> (usize, Option<Hlc>) {
        let others = |pending: &Pending| match &pending.wait {
            Wait::Write(Write { asked, .. }) if asked.wanted > 1 => Some((asked.wanted, asked.hlc)),
            Wait::Write(_) | Wait::Admit { .. } | Wait::Held { .. } => None,
        };
        let most = self.list.iter().filter_map(others).map(|(wanted, _)| wanted - 1).max().unwrap_or(0);
        let oldest = self.list.iter().filter_map(others).map(|(_, hlc)| hlc).min();
        (usize::try_from(most).unwrap_or(usize::MAX), oldest)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }
}

/// The acknowledgement mode and the timeout of a write.
#[derive(Clone, Copy)]
pub(crate) struct AckPolicy {
    pub(crate) ack: Ack,
    pub(crate) timeout: Duration,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::contract::RejectionKind;

    const ME: NodeId = NodeId([1; 16]);
    const OTHER: NodeId = NodeId([2; 16]);
    const GONE: NodeId = NodeId([3; 16]);

    fn acks(wanted: u32) -> Acks {
        let mut acks = Acks::new(ME);
        let write =
            WriteWait { hlc: Hlc(7), seq: PersistSeq(3), wanted, warnings: Vec::new(), revisions: BTreeMap::new() };
        acks.write(RequestId(1), Instant::from_millis(100), write);
        acks
    }

    fn answers(acks: &mut Acks, at: u64) -> Vec<(RequestId, Reply)> {
        acks.answers(Instant::from_millis(at), None, |_| false, Vec::new, |node| node != GONE, |_, _| Vec::new())
    }

    fn durable_on(nodes: &[NodeId], wanted: u32) -> Vec<(RequestId, Reply)> {
        let written =
            Written { hlc: 7, durable_on: nodes.to_vec(), wanted, warnings: Vec::new(), revisions: BTreeMap::new() };
        Vec::from([(RequestId(1), Reply::Written(written))])
    }

    #[test]
    fn write_is_acknowledged_once_durable_here_and_on_peer() {
        let mut acks = acks(2);
        acks.stored(OTHER, Hlc(7));
        assert!(answers(&mut acks, 0).is_empty(), "not on our own disk yet");
        acks.durable(PersistSeq(3));
        assert_eq!(answers(&mut acks, 0), durable_on(&[ME, OTHER], 2));
        assert!(acks.is_empty());
    }

    #[test]
    fn ack_all_waits_only_for_nodes_that_are_up() {
        let mut acks = acks(3);
        acks.set_mode(Ack::All, BTreeSet::from([OTHER, GONE]));
        acks.durable(PersistSeq(3));
        assert!(answers(&mut acks, 0).is_empty(), "one node is still up");
        acks.stored(OTHER, Hlc(7));
        assert_eq!(answers(&mut acks, 0), durable_on(&[ME, OTHER], 2));
    }

    #[test]
    fn only_explicit_count_keeps_waiting_when_node_is_alone() {
        for (ack, expected) in [(Ack::Default, durable_on(&[ME], 1)), (Ack::Nodes(2), Vec::new())] {
            let mut acks = acks(2);
            acks.set_mode(ack, BTreeSet::new());
            acks.durable(PersistSeq(3));
            assert!(answers(&mut acks, 0).is_empty(), "another node is still up");
            acks.alone();
            assert_eq!(answers(&mut acks, 0), expected);
        }
    }

    #[test]
    fn unconfirmed_write_has_remedy() {
        let late = answers(&mut acks(2), 100);
        let [(_, Reply::Rejected(rejection))] = late.as_slice() else { panic!("{late:?}") };
        assert_eq!(rejection.message().remedy, "check whether it took effect before you retry");
    }

    #[test]
    fn timed_out_write_lists_nodes_that_have_it() {
        let mut acks = acks(2);
        acks.durable(PersistSeq(4));
        assert!(answers(&mut acks, 99).is_empty());
        assert_eq!(answers(&mut acks, 100), durable_on(&[ME], 2));
    }

    #[test]
    fn write_not_on_local_disk_times_out() {
        let mut acks = acks(1);
        acks.durable(PersistSeq(2));
        let replies = answers(&mut acks, 100);
        assert_matches!(replies.as_slice(), [(_, Reply::Rejected(p))] if p.kind() == RejectionKind::TimedOut);
    }
}
