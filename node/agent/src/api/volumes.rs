//! Where a volume's data is, if people know better. And its end: first its data, then what is known of it, so that what
//! fails can be tried again.

use std::sync::Arc;

use dunlin_core::contract::{Ack, Problem, Request, RequestProblem, VolumeProblem};
use dunlin_core::storage::{Inquiry, Occasion, check_home, normalize};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Asker, VolumeName};
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, by_name, decode, json, keep, within, written};
use crate::api::relay;
use crate::storage::survey;

/// For the write that says so.
const WRITTEN_MS: u64 = 10_000;

/// Removes a volume that nobody mounts; with `forget` one with which nothing runs, and its data stays where it is, whoever
/// may still have it. A folder of a host always stays: only its home is forgotten.
pub(super) async fn remove(context: &Arc<Context>, by: &Asker, name: &str, forget: bool) -> Result<Answer, Problem> {
    let volume = volume_name(name)?;
    if !forget {
        let home = context.door.unused_volume(volume.clone()).await?;
        if !volume.is_folder()
            && let Err(problem) = relay::remove_volume(context.me, &context.net, &context.drivers, home, &volume).await
        {
            let error = by_name(context, home, problem).await.to_string();
            return Err(VolumeProblem::NotRemoved { volume, error }.into());
        }
    }
    written(context, by, house(volume, None)).await
}

/// Says which node has a volume's data by now. Warns if that node lacks it, or if something writes to it.
/// Unless `now` is set, its services wait until the writing has ended.
pub(super) async fn moved(
    context: &Arc<Context>,
    by: &Asker,
    name: &str,
    to: Option<&str>,
    now: bool,
) -> Result<Answer, Problem> {
    let Some(to) = to else {
        return Err(RequestProblem::MissingNode.into());
    };
    let (volume, node) = (volume_name(name)?, context.door.node(to.to_owned()).await?.known);
    // Asked before the write: the service starts at once, and writes too.
    let inquiry = Inquiry { occasion: Occasion::NewHome { is_complete: now }, names: [volume.clone()].into() };
    let asked = if context.door.storage(None).await?.down.contains(&node.node) { Vec::new() } else { vec![node.node] };
    let survey = survey::ask(context.me, &context.net, &context.drivers, asked, &inquiry).await;
    let note = check_home(&volume, node.name, survey.get(&node.node));
    let mut written = keep(context, by, house(volume, Some(node.node))).await?;
    written.warnings.extend(note.map(|note| note.to_string()));
    json(StatusCode::OK, &written)
}

/// The volume that a route names. The slashes of a folder's path are percent-encoded there.
fn volume_name(text: &str) -> Result<VolumeName, Problem> {
    let unreadable = || RequestProblem::NotPercentEncoded { what: text.into() };
    let name = VolumeName(decode(text).ok_or_else(unreadable)?);
    Ok(if name.is_folder() { VolumeName(normalize(&name.0)) } else { name })
}

fn house(volume: VolumeName, node: Option<NodeId>) -> Request {
    Request::HouseVolume { volume, node, stack: None, ack: Ack::Default, timeout: within(WRITTEN_MS) }
}
