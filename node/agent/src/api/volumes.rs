//! Moves the home of a volume on an operator's request, and removes volumes.
//!
//! A removal deletes the data before the record, so that a failed removal can be retried.

use std::collections::BTreeSet;

use dunlin_api::{ListVolumes, MoveVolume, RemoveVolume, Role, WrittenBody};
use dunlin_core::contract::{AccessRejection, Ack, Rejection, Request, VolumeRejection};
use dunlin_core::data::deploy::{Inquiry, Occasion, check_home};
use dunlin_core::query;
use dunlin_core::requests::access::check_data;
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::VolumeName;

use super::context::write_timeout;
use super::router::{ApiCall, Router};
use crate::data::survey;
use crate::relay;

/// Timeout for writing a volume's home.
const WRITE_TIMEOUT_MS: u64 = 10_000;

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListVolumes>(query::volumes);
    router.add(remove);
    router.add(move_home);
}

/// Removes a volume that no replica mounts.
///
/// With `forget`, only removes the record of a volume that no running replica uses, and leaves the data wherever it is.
/// The data of a host folder always stays: only its home is forgotten.
async fn remove(call: ApiCall<RemoveVolume>) -> Result<WrittenBody, Rejection> {
    let context = &call.context;
    let volume = volume_name(&call.params.id);
    if call.params.forget && !call.by.grant.is_admin() {
        return Err(AccessRejection::NeedsRole { needed: Role::Admin }.into());
    }
    check_ownership(&call, &volume).await?;
    if !call.params.forget {
        let unused = volume.clone();
        let home = context.handle.read(move |node| node.home_of_unused(&unused)).await??;
        if !volume.is_folder()
            && let Err(rejection) =
                relay::remove_volume(context.me, &context.net, &context.drivers, home, &volume).await
        {
            let error = context.with_node_name(home, rejection).await.to_string();
            return Err(VolumeRejection::NotRemoved { volume, error }.into());
        }
    }
    call.submit(set_home(volume, None)).await
}

/// Records that a node has a volume's data. Warns if that node lacks the data, or if the data is being written.
/// Unless `now` is set, the volume's services wait until the writing has ended.
async fn move_home(call: ApiCall<MoveVolume>) -> Result<WrittenBody, Rejection> {
    let context = &call.context;
    let now = call.params.now;
    let volume = volume_name(&call.params.id);
    let node = context.find_node(call.params.node.clone()).await?;
    // Survey before the write: afterwards the service starts at once and writes to the volume too.
    let cluster = context.read_storage(None).await?;
    let had_data = cluster.homes.get(&volume).is_some_and(|home| !home.vacant);
    let inquiry = Inquiry {
        occasion: Occasion::NewHome { is_complete: now, had_data },
        names: [volume.clone()].into(),
        images: BTreeSet::new(),
        written: BTreeSet::new(),
        folders: BTreeSet::new(),
    };
    let nodes = if cluster.down.contains(&node.node) { Vec::new() } else { vec![node.node] };
    let survey = survey::ask(context.me, &context.net, &context.drivers, nodes, &inquiry).await;
    let note = check_home(&volume, node.name, had_data && !now, survey.get(&node.node));
    let mut written = call.submit(set_home(volume, Some(node.node))).await?;
    written.warnings.extend(note.map(|note| note.to_string()));
    Ok(written)
}

/// Checks that the caller may change a volume.
pub(super) async fn check_ownership<E>(call: &ApiCall<E>, volume: &VolumeName) -> Result<(), Rejection> {
    let volume = volume.clone();
    call.context.check(&call.by, move |view, grant| check_data(view, grant, [&volume])).await
}

/// The volume or folder that a route names.
pub(super) fn volume_name(text: &str) -> VolumeName {
    let name = VolumeName(text.to_owned());
    if name.is_folder() { VolumeName(normalize(text)) } else { name }
}

fn set_home(volume: VolumeName, node: Option<NodeId>) -> Request {
    Request::SetVolumeHome { volume, node, stack: None, ack: Ack::Default, timeout: write_timeout(WRITE_TIMEOUT_MS) }
}
