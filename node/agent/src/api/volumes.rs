//! Moves the home of a volume on an operator's request, and removes volumes.
//!
//! A removal deletes the data before the record, so that a failed removal can be retried.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::contract::{Ack, Problem, Request, RequestProblem, VolumeProblem};
use dunlin_core::storage::{Inquiry, Occasion, check_home, normalize};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Requester, VolumeName};
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, answer_write, decode, json, submit, with_node_name, write_timeout};
use crate::api::relay;
use crate::storage::survey;

/// Timeout for writing a volume's home.
const WRITE_TIMEOUT_MS: u64 = 10_000;

/// Removes a volume that no replica mounts.
///
/// With `forget`, only removes the record of a volume that no running replica uses, and leaves the data wherever it is.
/// The data of a host folder always stays: only its home is forgotten.
pub(super) async fn remove(
    context: &Arc<Context>,
    by: &Requester,
    name: &str,
    forget: bool,
) -> Result<Answer, Problem> {
    let volume = volume_name(name)?;
    if !forget {
        let home = context.handle.unused_volume(volume.clone()).await?;
        if !volume.is_folder()
            && let Err(problem) = relay::remove_volume(context.me, &context.net, &context.drivers, home, &volume).await
        {
            let error = with_node_name(context, home, problem).await.to_string();
            return Err(VolumeProblem::NotRemoved { volume, error }.into());
        }
    }
    answer_write(context, by, set_home(volume, None)).await
}

/// Records that node `to` has a volume's data. Warns if that node lacks the data, or if the data is being written.
/// Unless `now` is set, the volume's services wait until the writing has ended.
pub(super) async fn moved(
    context: &Arc<Context>,
    by: &Requester,
    name: &str,
    to: Option<&str>,
    now: bool,
) -> Result<Answer, Problem> {
    let Some(to) = to else {
        return Err(RequestProblem::MissingNode.into());
    };
    let volume = volume_name(name)?;
    let node = context.handle.node(to.to_owned()).await?.known;
    // Survey before the write: afterwards the service starts at once and writes to the volume too.
    let cluster = context.handle.storage(None).await?;
    let had_data = cluster.homes.get(&volume).is_some_and(|home| !home.vacant);
    let inquiry = Inquiry {
        occasion: Occasion::NewHome { is_complete: now, had_data },
        names: [volume.clone()].into(),
        images: BTreeSet::new(),
    };
    let nodes = if cluster.down.contains(&node.node) { Vec::new() } else { vec![node.node] };
    let survey = survey::ask(context.me, &context.net, &context.drivers, nodes, &inquiry).await;
    let note = check_home(&volume, node.name, had_data && !now, survey.get(&node.node));
    let mut written = submit(context, by, set_home(volume, Some(node.node))).await?;
    written.warnings.extend(note.map(|note| note.to_string()));
    json(StatusCode::OK, &written)
}

/// The volume that a route names. The slashes of a folder's path are percent-encoded there.
fn volume_name(text: &str) -> Result<VolumeName, Problem> {
    let unreadable = || RequestProblem::NotPercentEncoded { what: text.into() };
    let name = VolumeName(decode(text).ok_or_else(unreadable)?);
    Ok(if name.is_folder() { VolumeName(normalize(&name.0)) } else { name })
}

fn set_home(volume: VolumeName, node: Option<NodeId>) -> Request {
    Request::SetVolumeHome { volume, node, stack: None, ack: Ack::Default, timeout: write_timeout(WRITE_TIMEOUT_MS) }
}
