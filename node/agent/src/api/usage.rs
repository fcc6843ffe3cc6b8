//! `GET /v1/usage`: the CPU and memory that allocations use.
//!
//! Usage changes all the time, so it is not replicated. Each agent keeps the last sample of its own allocations, and the
//! route asks the agents that the client names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::UsageRow;
use dunlin_core::Node;
use dunlin_core::contract::{Problem, RequestProblem};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Resources};
use dunlin_gossip::time::Wall;
use dunlin_peer::Query;
use futures_util::future::join_all;
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, json};

/// The most nodes that one request asks: about the rows of one screen.
const MAX_NODES: usize = 64;
/// Timeout for one node's reply. A slower node is left out of the result.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The largest answer of one node, enough for 10,000 allocations.
const MAX_ANSWER: u64 = 2 << 20;
/// A sample is dropped after this long, which is three sampling periods.
const MAX_AGE: Duration = Duration::from_secs(45);

/// The usage of a node's allocations.
pub(crate) const USAGE: Query<(), Vec<UsageRow>> = Query::new("usage", MAX_ANSWER, TIMEOUT);

/// The last sample of each allocation of this node.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    last: BTreeMap<AllocId, (Resources, Wall)>,
    pruned_at: Wall,
}

impl Samples {
    pub(crate) fn record(&mut self, alloc: AllocId, used: Resources, wall: Wall) {
        if wall.distance(self.pruned_at) > MAX_AGE {
            self.last.retain(|_, (_, at)| wall.distance(*at) <= MAX_AGE);
            self.pruned_at = wall;
        }
        self.last.insert(alloc, (used, wall));
    }

    /// The recent samples.
    pub(crate) fn rows(&self, wall: Wall) -> Vec<UsageRow> {
        let recent = self.last.iter().filter(|(_, (_, at))| wall.distance(*at) <= MAX_AGE);
        let row = |(alloc, (used, at)): (&AllocId, &(Resources, Wall))| UsageRow {
            allocation: alloc.to_string(),
            cpu_milli: used.cpu_milli,
            memory_bytes: used.memory_bytes,
            at_ms: at.0,
        };
        recent.map(row).collect()
    }
}

/// This node's own rows, and the other nodes to ask.
pub(crate) type UsageSources = (Vec<UsageRow>, Vec<NodeId>);

/// Selects the live nodes that have allocations: from the requested nodes, or from all if none were named.
pub(crate) fn select(node: &Node, samples: &Samples, wanted: Option<&BTreeSet<NodeId>>, wall: Wall) -> UsageSources {
    let view = node.view();
    let busy = view.nodes().iter().filter(|(_, known)| known.state == Some(MemberState::Alive));
    let busy = busy.filter(|(_, known)| !known.allocations.is_empty()).map(|(id, _)| *id);
    let selected = busy.filter(|id| wanted.is_none_or(|wanted| wanted.contains(id))).take(MAX_NODES);
    let (own, others): (Vec<NodeId>, Vec<NodeId>) = selected.partition(|id| *id == view.me());
    (if own.is_empty() { Vec::new() } else { samples.rows(wall) }, others)
}

/// Collects the usage on the nodes with these comma-separated ids.
pub(super) async fn collect(context: &Context, nodes: Option<&str>) -> Result<Answer, Problem> {
    let parse = |text: &str| {
        let ids: Option<BTreeSet<NodeId>> = text.split(',').filter(|id| !id.is_empty()).map(NodeId::parse).collect();
        ids.filter(|ids| ids.len() <= MAX_NODES).ok_or(RequestProblem::NotNodeIds { limit: MAX_NODES })
    };
    let (mut rows, others) = context.handle.usage(nodes.map(parse).transpose()?).await?;
    let answers =
        join_all(others.into_iter().map(|node| tokio::time::timeout(TIMEOUT, USAGE.ask(&context.net, node, &()))))
            .await;
    rows.extend(answers.into_iter().flatten().flatten().flatten());
    json(StatusCode::OK, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_sample_is_hidden_and_then_dropped() {
        let mut samples = Samples::default();
        let later = Wall(1).plus(MAX_AGE);
        samples.record(AllocId(1), Resources::default(), Wall(0));
        assert_eq!((samples.rows(Wall(0)).len(), samples.rows(later).len()), (1, 0));
        samples.record(AllocId(2), Resources::default(), later);
        assert_eq!(samples.last.keys().collect::<Vec<_>>(), [&AllocId(2)]);
    }
}
