//! `GET /v1/logs` and `/v1/timed-logs`: the output of an allocation, relayed from its node.

use dunlin_api::{ReadLogs, ReadTimedLogs};
use dunlin_core::contract::{Rejection, RequestRejection, ServiceRejection};
use dunlin_core::requests::access::check_visible;
use dunlin_core::{Node, query};
use dunlin_drivers::LogQuery;
use dunlin_gossip::model::{AllocId, Grant};

use super::answer::{Answer, stream_answer};
use super::caller::Caller;
use super::context::Context;
use super::lookup;
use super::router::{ApiCall, Router};
use crate::relay::{self, OutputLocation};

/// Selects the allocation whose output a client wants.
enum OutputOf {
    /// The current allocation of a replica.
    Replica { name: String, follow: bool },
    /// A current or past allocation.
    Allocation(AllocId),
}

pub(super) fn add_routes(router: &mut Router) {
    router.add_raw(read_bare);
    router.add_raw(read_timed);
}

async fn read_bare(call: ApiCall<ReadLogs>) -> Result<Answer, Rejection> {
    let ReadLogs { replica, allocation, follow, tail } = call.params;
    let request = ReadTimedLogs { replica, allocation, follow, tail, since_ns: None, until_ns: None };
    read(&call.context, call.by, request, false).await
}

async fn read_timed(call: ApiCall<ReadTimedLogs>) -> Result<Answer, Rejection> {
    read(&call.context, call.by, call.params, true).await
}

async fn read(context: &Context, by: Caller, request: ReadTimedLogs, is_framed: bool) -> Result<Answer, Rejection> {
    let ReadTimedLogs { replica, allocation, follow, tail, since_ns, until_ns } = request;
    let of = match (allocation, replica) {
        (Some(id), _) => OutputOf::Allocation(AllocId::parse(&id).ok_or(RequestRejection::NotAnAllocation)?),
        (None, Some(name)) => OutputOf::Replica { name, follow },
        (None, None) => return Err(RequestRejection::MissingReplica { route: "logs" }.into()),
    };
    let tail = tail.map(|lines| usize::try_from(lines).unwrap_or(usize::MAX));
    let query = LogQuery { follow, tail, since_ns, until_ns, is_framed };
    let permit = context.stream_permit()?;
    let at = context.handle.read(move |node| locate(node, &by.grant, of)).await??;
    match relay::logs(context.me, &context.net, &context.drivers, at, query).await {
        Ok(output) => Ok(stream_answer("application/octet-stream", permit, output)),
        Err(rejection) => Err(context.with_node_name(at.node, rejection).await),
    }
}

/// The allocation whose output a client wants, and its node.
fn locate(node: &Node, grant: &Grant, of: OutputOf) -> Result<OutputLocation, Rejection> {
    let found = match of {
        OutputOf::Replica { name, follow } => {
            let name = lookup::qualify_replica(node, grant, name)?;
            query::logs_of(node, &name, follow).ok_or(ServiceRejection::NothingRuns { text: name })
        }
        OutputOf::Allocation(id) => {
            query::node_of_allocation(node, id).map(|at| (at, id)).ok_or(ServiceRejection::UnknownAllocation { id })
        }
    };
    let (at, alloc) = found?;
    check_visible(
        grant,
        query::stack_of_allocation(node, alloc).ok_or(ServiceRejection::UnknownAllocation { id: alloc })?,
    )?;
    Ok(OutputLocation { node: at, alloc })
}
