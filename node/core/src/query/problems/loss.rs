//! Sums up the effects of a lost node, and finds the lost node that causes another problem.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::{fmt, iter};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RollbackState, ServiceKey, StackName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contract::{ProblemReason, WaitReason};
use crate::data::failover::conditions::{MIN_VOTERS, has_majority_without};
use crate::engine::Node;
use crate::query::allocations::Waiting;
use crate::query::count_replicas;
use crate::text::{listed, node_name};

/// The state of the stacks that had services on a lost node. The problem's text omits them, because a user may be
/// limited to some stacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoss {
    /// The stacks in which one of those services has no ready replica.
    pub down: Vec<String>,
    /// The stacks in which those services answer, but lack replicas.
    pub degraded: Vec<String>,
    /// The stacks in which all replicas of those services are ready on other nodes.
    pub moved: Vec<String>,
    /// True if data asks for failover, and the loss of any of its homes would now leave no majority.
    pub blocks_failover: bool,
}

/// Continues the text of the problem.
impl fmt::Display for NodeLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.down.is_empty() {
            write!(f, "; not answering: {} (see `dunlin problems --all`)", listed(self.down.clone()))?;
        }
        if !self.degraded.is_empty() {
            write!(f, "; answering with fewer replicas: {}", listed(self.degraded.clone()))?;
        }
        if !self.moved.is_empty() {
            write!(f, "; moved and answering: {}", listed(self.moved.clone()))?;
        }
        if self.blocks_failover {
            f.write_str("; nothing more can fail over until it is back")?;
        }
        Ok(())
    }
}

/// How far a service has recovered, worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    Down,
    Degraded,
    Moved,
}

pub(super) fn summarize(node: &Node, lost: NodeId) -> NodeLoss {
    let view = node.view();
    let allocations = view.nodes().get(&lost).into_iter().flat_map(|known| known.allocations.values());
    let placed = allocations.filter(|alloc| alloc.phase.is_live()).map(|alloc| &alloc.replica.service);
    let tied = view.volumes_on(lost).flat_map(|(volume, _)| view.services_mounting(volume));
    let services: BTreeSet<&ServiceKey> = placed.chain(tied).collect_set();

    let mut stacks: BTreeMap<&StackName, Recovery> = BTreeMap::new();
    for key in services {
        let Some(current) = view.services().get(key) else { continue };
        // A global service does not move, and a job does not answer.
        if current.service.mode.is_global() || current.service.mode.job().is_some() {
            continue;
        }
        let recovery = match count_replicas(node, iter::once((key, current))) {
            (0, _) => continue,
            (_, 0) => Recovery::Down,
            (wanted, ready) if ready < wanted => Recovery::Degraded,
            _ => Recovery::Moved,
        };
        let worst = stacks.entry(&key.stack).or_insert(recovery);
        *worst = recovery.min(*worst);
    }
    // A rollback keeps its stack stopped until the data is back.
    for (stack, _, update) in view.updates() {
        let rollback = update.rollback.as_ref().filter(|it| it.state == RollbackState::Running);
        if rollback.is_some_and(|it| view.volumes_on(lost).any(|(volume, _)| it.sources.contains_key(volume))) {
            stacks.insert(stack, Recovery::Down);
        }
    }

    let mut loss = NodeLoss { blocks_failover: blocks_failover(node, lost), ..NodeLoss::default() };
    for (stack, recovery) in stacks {
        match recovery {
            Recovery::Down => loss.down.push(stack.to_string()),
            Recovery::Degraded => loss.degraded.push(stack.to_string()),
            Recovery::Moved => loss.moved.push(stack.to_string()),
        }
    }
    loss
}

fn blocks_failover(node: &Node, lost: NodeId) -> bool {
    let view = node.view();
    let voters = &node.voters().voters;
    if voters.len() < MIN_VOTERS || !voters.contains(&lost) {
        return false;
    }
    let groups = view.data_groups().values();
    let mut groups = groups.filter(|group| view.is_up(group.home) && view.wants_failover(group)).peekable();
    groups.peek().is_some() && groups.all(|group| !has_majority_without(view, voters, |id| id == group.home))
}

/// The key of the problem `node-down` of the first of these nodes that has it.
pub(in crate::query) fn find_cause(node: &Node, candidates: impl IntoIterator<Item = NodeId>) -> Option<String> {
    let view = node.view();
    let lost = candidates.into_iter().find(|id| {
        let state = view.nodes().get(id).and_then(|known| known.state);
        state == Some(MemberState::Down) && !node.gossip().roster().is_removed(*id)
    })?;
    Some(format!("{}:{}:{lost}", ProblemReason::NodeDown.code(), node_name(view, lost)))
}

/// The cause for a replica that fits no node, if a lost node has its data or was the last to run this revision.
pub(super) fn find_cause_of_wait(node: &Node, waiting: &Waiting) -> Option<String> {
    let view = node.view();
    let Waiting { replica, current, reason } = waiting;
    // The summary of a loss names no jobs.
    if !matches!(reason, WaitReason::NoNodeFits { .. }) || current.service.mode.job().is_some() {
        return None;
    }
    let data = view.ties(&replica.service, &current.service.spec);
    let homes = data.iter().filter_map(|volume| view.volumes().get(volume)).map(|home| home.node);
    if !data.is_empty() {
        return find_cause(node, homes);
    }

    // A lost node keeps its claim after the replica has moved. An outage after that move is news.
    let (at, _, last) = view.of_replica(replica).max_by_key(|(.., alloc)| alloc.epoch)?;
    let has_moved = node.past.iter().any(|past| past.replica == *replica && past.epoch > last.epoch);
    if has_moved || !last.phase.is_live() || last.revision != current.revision {
        return None;
    }
    find_cause(node, [at])
}
