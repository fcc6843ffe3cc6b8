//! Who has it on disk: writes that were accepted and wait for their acknowledgement, and readers that wait for a write.
//!
//! Bounded; every entry has a deadline. Durable here comes first; `Stored` by others may come before it and is kept.
//! A write for all waits for those who were there when it began, for as long as they are. One for which nobody said how
//! many shall have it waits for another node for as long as there is any.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RevisionId, ServiceKey};
use dunlin_gossip::time::{Duration, Instant};

use crate::contract::{Ack, Admission, AgentProblem, Reply, RequestId, Written};

/// Requests that may wait at once.
const MAX_PENDING: usize = 1_024;
/// No request waits longer, whatever it asks for.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// What a request waits for.
#[derive(Clone, Debug)]
enum Wait {
    /// A write, durable here and on others.
    Write(Write),
    /// A fact that lets somebody in, durable here.
    Admit { seq: PersistSeq },
    /// A write, held here.
    Held { hlc: Hlc },
}

/// A write, and who has it.
#[derive(Clone, Debug)]
struct Write {
    asked: WriteWait,
    ack: Ack,
    durable: bool,
    stored: BTreeSet<NodeId>,
    /// Of one for all: those who were there when it began, and have not said that they have it.
    awaited: BTreeSet<NodeId>,
}

impl Write {
    /// True if no other node has to say any more that it has it. One that went down gets it when it is back.
    fn is_kept(&self, is_there: &impl Fn(NodeId) -> bool) -> bool {
        if self.ack == Ack::All {
            return !self.awaited.iter().any(|node| is_there(*node));
        }
        let kept = self.stored.len() + 1 + usize::from(planted(Bug::SelfCountedTwice));
        kept >= usize::try_from(self.asked.wanted).unwrap_or(usize::MAX)
    }

    /// What is known of it now.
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

/// What a write wants.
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

    /// True if no more may wait.
    pub(crate) fn is_full(&self) -> bool {
        self.list.len() >= MAX_PENDING
    }

    pub(crate) fn write(&mut self, request: RequestId, deadline: Instant, asked: WriteWait) {
        let durable = planted(Bug::AcknowledgedAtOnce);
        let wanted = if durable { 1 } else { asked.wanted };
        let asked = WriteWait { wanted, ..asked };
        let (stored, awaited) = (BTreeSet::new(), BTreeSet::new());
        let wait = Wait::Write(Write { asked, ack: Ack::Nodes(wanted), durable, stored, awaited });
        self.list.push(Pending { request, deadline, wait });
    }

    /// In which words the last write was asked for, and, if it is for all, who is there to have it.
    pub(crate) fn asked_for(&mut self, ack: Ack, there: BTreeSet<NodeId>) {
        if let Some(Pending { wait: Wait::Write(write), .. }) = self.list.last_mut() {
            (write.ack, write.awaited) = (ack, there);
        }
    }

    pub(crate) fn admit(&mut self, request: RequestId, deadline: Instant, seq: PersistSeq) {
        self.list.push(Pending { request, deadline, wait: Wait::Admit { seq } });
    }

    pub(crate) fn held(&mut self, request: RequestId, deadline: Instant, hlc: Hlc) {
        self.list.push(Pending { request, deadline, wait: Wait::Held { hlc } });
    }

    /// Bounds a wait.
    pub(crate) fn deadline(now: Instant, timeout: Duration) -> Instant {
        now + timeout.min(MAX_WAIT)
    }

    /// Everything up to this request is on our disk.
    pub(crate) fn durable(&mut self, upto: PersistSeq) {
        for pending in &mut self.list {
            if let Wait::Write(write) = &mut pending.wait {
                write.durable |= write.asked.seq <= upto;
            }
        }
    }

    /// A peer has a batch on its disk.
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

    /// No other node is there any more. Who asked for a number still waits for it.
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

    /// Takes out what is answered: fulfilled, or over its time. `lacking` is what to tell a write's author of those
    /// who do not have it.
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
                    (false, _) if late => Some(AgentProblem::WriteUnconfirmed.into()),
                    (true | false, _) => None,
                },
                Wait::Admit { seq } if durable.is_some_and(|d| *seq <= d) => {
                    Some(Reply::Admitted(Admission { records: roster() }))
                }
                Wait::Admit { .. } => late.then(|| AgentProblem::AdmissionUnconfirmed.into()),
                Wait::Held { hlc } if holds(*hlc) => Some(Reply::Held),
                Wait::Held { .. } => late.then(|| AgentProblem::NotReplicated.into()),
            };
            let stays = reply.is_none();
            out.extend(reply.map(|reply| (pending.request, reply)));
            stays
        });
        out
    }

    /// Takes out everything, as it cannot be answered any more.
    pub(crate) fn give_up(&mut self, cause: &str) -> Vec<(RequestId, Reply)> {
        let failed = || AgentProblem::Failed { cause: cause.into() }.into();
        self.list.drain(..).map(|pending| (pending.request, failed())).collect()
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        self.list.iter().map(|p| p.deadline).min()
    }

    /// How many others the most demanding write waits for, and the stamp of the oldest that waits for any.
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

/// When and where a write is acknowledged.
#[derive(Clone, Copy)]
pub(crate) struct Keep {
    pub(crate) ack: Ack,
    pub(crate) timeout: Duration,
}

/// True for a member that can be waited for.
pub(crate) const fn is_there(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_write_is_acknowledged_once_it_is_kept_where_it_should_be() {
        let mut acks = acks(2);
        acks.stored(OTHER, Hlc(7));
        assert!(answers(&mut acks, 0).is_empty(), "not on our own disk yet");
        acks.durable(PersistSeq(3));
        assert_eq!(answers(&mut acks, 0), durable_on(&[ME, OTHER], 2));
        assert!(acks.is_empty());
    }

    #[test]
    fn one_for_all_waits_for_those_who_are_still_there() {
        let mut acks = acks(3);
        acks.asked_for(Ack::All, BTreeSet::from([OTHER, GONE]));
        acks.durable(PersistSeq(3));
        assert!(answers(&mut acks, 0).is_empty(), "one of them is");
        acks.stored(OTHER, Hlc(7));
        assert_eq!(answers(&mut acks, 0), durable_on(&[ME, OTHER], 2));
    }

    #[test]
    fn only_who_asked_for_a_number_waits_when_nobody_else_is_there() {
        for (ack, expected) in [(Ack::Default, durable_on(&[ME], 1)), (Ack::Nodes(2), Vec::new())] {
            let mut acks = acks(2);
            acks.asked_for(ack, BTreeSet::new());
            acks.durable(PersistSeq(3));
            assert!(answers(&mut acks, 0).is_empty(), "somebody is");
            acks.alone();
            assert_eq!(answers(&mut acks, 0), expected);
        }
    }

    #[test]
    fn what_to_do_is_said_where_the_disk_did_not_confirm() {
        let late = answers(&mut acks(2), 100);
        let [(_, Reply::Problem(problem))] = late.as_slice() else { panic!("{late:?}") };
        assert_eq!(problem.message().remedy, "look what is in force before you ask for it again");
    }

    #[test]
    fn late_it_says_where_it_is_kept() {
        let mut acks = acks(2);
        acks.durable(PersistSeq(4));
        assert!(answers(&mut acks, 99).is_empty());
        assert_eq!(answers(&mut acks, 100), durable_on(&[ME], 2));
    }

    #[test]
    fn what_no_disk_confirmed_is_not_acknowledged() {
        let mut acks = acks(1);
        acks.durable(PersistSeq(2));
        let replies = answers(&mut acks, 100);
        assert!(
            matches!(replies.as_slice(), [(_, Reply::Problem(p))] if p.kind() == crate::contract::ProblemKind::TimedOut)
        );
    }
}
