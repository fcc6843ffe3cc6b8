//! `GET /v1/logs`: the output of an allocation, relayed from its node.

use dunlin_api::ReadLogs;
use dunlin_core::Node;
use dunlin_core::contract::{Rejection, RequestRejection, ServiceRejection};
use dunlin_core::query;
use dunlin_gossip::model::AllocId;

use super::answer::{Answer, stream_answer};
use super::router::{ApiCall, Router};
use crate::relay::{self, OutputLocation, OutputRange};

/// Selects the allocation whose output a client wants.
enum OutputOf {
    /// The current allocation of a replica.
    Replica { name: String, follow: bool },
    /// A current or past allocation.
    Allocation(AllocId),
}

pub(super) fn add_routes(router: &mut Router) {
    router.add_raw(read);
}

async fn read(call: ApiCall<ReadLogs>) -> Result<Answer, Rejection> {
    let context = call.context;
    let ReadLogs { replica, allocation, follow, tail } = call.params;
    let of = match (allocation, replica) {
        (Some(id), _) => OutputOf::Allocation(AllocId::parse(&id).ok_or(RequestRejection::NotAnAllocation)?),
        (None, Some(name)) => OutputOf::Replica { name, follow },
        (None, None) => return Err(RequestRejection::MissingReplica { route: "logs" }.into()),
    };
    let part = OutputRange { follow, tail: tail.map(|n| usize::try_from(n).unwrap_or(usize::MAX)) };
    let permit = context.stream_permit()?;
    let at = context.handle.read(|node| locate(node, of)).await??;
    match relay::logs(context.me, &context.net, &context.drivers, at, part).await {
        Ok(output) => Ok(stream_answer("application/octet-stream", permit, output)),
        Err(rejection) => Err(context.with_node_name(at.node, rejection).await),
    }
}

/// The allocation whose output a client wants, and its node.
fn locate(node: &Node, of: OutputOf) -> Result<OutputLocation, Rejection> {
    let found = match of {
        OutputOf::Replica { name, follow } => {
            query::logs_of(node, &name, follow).ok_or(ServiceRejection::NothingRuns { text: name })
        }
        OutputOf::Allocation(id) => {
            query::node_of_allocation(node, id).map(|at| (at, id)).ok_or(ServiceRejection::UnknownAllocation { id })
        }
    };
    found.map(|(node, alloc)| OutputLocation { node, alloc }).map_err(Rejection::from)
}
