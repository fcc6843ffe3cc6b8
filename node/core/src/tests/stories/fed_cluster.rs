//! A cluster whose first node is the home of all data, with a model of the streams that feed its standbys.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{CopyState, DataGroup, GroupId, Lineages, ProtectionLevel, Service};

use super::backups::{node, send, with_engines};
use super::copy_reports::volume;
use super::*;
use crate::contract::{CopyCommand, CopyReport, FeedOutcome, Readiness, Transfer};
use crate::data::failover::conditions::is_armed;
use crate::view::View;

/// Tells what a stream to a node reports instead of a cut, if anything.
type Fault = Box<dyn Fn(NodeId, &Transfer) -> Option<FeedOutcome>>;

struct Stream {
    attempt: u64,
    to: NodeId,
    transfer: Transfer,
    is_accepted: bool,
}

pub(super) struct FedCluster {
    pub(super) cluster: Cluster,
    streams: BTreeMap<GroupId, Stream>,
    fault: Fault,
}

impl FedCluster {
    /// Starts some nodes, and `db` on the first.
    pub(super) fn start(nodes: usize, db: Service) -> Self {
        Self::around(with_engines(nodes), |cluster| {
            cluster.deploy(0, &[("db", db)]);
        })
    }

    /// Has the first node of a cluster run the services that `deploy` deploys.
    pub(super) fn around(mut cluster: Cluster, deploy: impl FnOnce(&mut Cluster)) -> Self {
        let others = 1..cluster.hosts.len();
        others.clone().for_each(|n| order(&mut cluster, n, OrderEdit::Cordon));
        deploy(&mut cluster);
        cluster.run(Duration::from_secs(10));
        others.for_each(|n| order(&mut cluster, n, OrderEdit::Uncordon));
        Self { cluster, streams: BTreeMap::new(), fault: Box::new(|_, _| None) }
    }

    pub(super) fn set_fault(&mut self, fault: impl Fn(NodeId, &Transfer) -> Option<FeedOutcome> + 'static) {
        self.fault = Box::new(fault);
    }

    pub(super) fn clear_fault(&mut self) {
        self.set_fault(|_, _| None);
    }

    /// Sets the level of the cluster, and waits until `data` has a current copy.
    pub(super) fn protect(&mut self, level: ProtectionLevel) {
        written(&send(&mut self.cluster, 0, Request::Protect { volume: None, level, standby: None }));
        self.run(5);
        self.until("the copy is current", 60, Self::is_current);
    }

    pub(super) fn view(&self) -> &View {
        node(&self.cluster, 0).view()
    }

    /// The group of `data`.
    pub(super) fn group(&self) -> &DataGroup {
        self.view().group_of(&volume("data")).expect("a group").1
    }

    pub(super) fn is_current(&self) -> bool {
        self.group().state == CopyState::Current
    }

    /// True if all groups are armed.
    pub(super) fn is_armed(&self) -> bool {
        self.view().data_groups().iter().all(|(id, group)| is_armed(self.view(), *id, group))
    }

    pub(super) fn standby(&self) -> NodeId {
        self.group().standby.expect("a standby")
    }

    pub(super) fn until(&mut self, what: &str, seconds: u64, holds: impl Fn(&Self) -> bool) {
        for _ in 0..seconds {
            if holds(self) {
                return;
            }
            self.run(1);
        }
        panic!("not within {seconds} s: {what}\n{:?}\n{}", self.view().data_groups(), self.cluster.describe());
    }

    /// Answers the home's commands for a while. Each stream reports once a second.
    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.run_for(Duration::from_secs(1));
        }
    }

    /// Answers the home's commands, has each stream report once, and lets some time pass.
    pub(super) fn run_for(&mut self, time: Duration) {
        let mut reports = self.take_commands();
        reports.extend(self.advance_streams());
        for report in reports {
            self.cluster.enqueue(0, Duration::ZERO, Input::Copy(Box::new(report)));
        }
        self.cluster.run(time);
    }

    fn take_commands(&mut self) -> Vec<CopyReport> {
        let mut reports = Vec::new();
        for command in std::mem::take(&mut self.cluster.hosts[0].copy_commands) {
            if let CopyCommand::Feed { attempt, to, transfer } = command {
                self.streams.insert(transfer.group, Stream { attempt, to, transfer, is_accepted: false });
            } else if let CopyCommand::Stop(group) = command {
                self.streams.remove(&group);
            } else if let CopyCommand::Prepare(request) = command {
                reports.push(CopyReport::Prepared(request, Readiness::Ready(BTreeMap::new())));
            }
        }
        reports
    }

    fn advance_streams(&mut self) -> Vec<CopyReport> {
        let mut reports = Vec::new();
        self.streams.retain(|group, stream| {
            let outcome = match (self.fault)(stream.to, &stream.transfer) {
                Some(outcome) => outcome,
                None if stream.is_accepted => FeedOutcome::Cut(Duration::ZERO),
                None => FeedOutcome::Accepted { copy_age: None, lineages: Lineages::new() },
            };
            stream.is_accepted |= matches!(outcome, FeedOutcome::Accepted { .. });
            let continues = matches!(
                outcome,
                FeedOutcome::Accepted { .. } | FeedOutcome::Cut(_) | FeedOutcome::Stalled(_) | FeedOutcome::Concern(..)
            );
            reports.push(CopyReport::Feed { group: *group, attempt: stream.attempt, outcome });
            continues
        });
        reports
    }
}
