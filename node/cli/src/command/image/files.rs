//! Sends large read-only files and folders through the image store, since a specification has no room for them.

use std::path::Path;

use dunlin_api::{FinishPush, LocalImageBody, PreparePush, PushBody, UploadLayer};
use dunlin_core::images::stored::{MAX_STORED_FILES, StoredImage, files_name};
use dunlin_gossip::model::FileTree;
use dunlin_images::Digest;
use dunlin_images::files::Packed;

use super::{COPY_TIMEOUT, QUERY_TIMEOUT, scratch_folder};
use crate::client::Client;
use crate::failure::Failure;

/// Returns a tree that only refers to the content of a path. With a client, it pushes that content; a plan passes none.
///
/// Returns `None` if the path is too large or cannot be pushed. The agent then treats it like any other path whose
/// content is not sent.
pub(in crate::command) fn store_path(client: Option<&Client>, path: &str, mounted_as: &str) -> Option<FileTree> {
    let warn = |why: &str| eprintln!("warning: {path} is not copied to the nodes: {why}");
    let packed = match Packed::new(Path::new(path), MAX_STORED_FILES, &scratch_folder()) {
        Ok(packed) => packed?,
        // A folder that this user cannot read is assumed to exist on the nodes.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return None,
        Err(error) => {
            warn(&error.to_string());
            return None;
        }
    };
    let name = files_name(mounted_as);
    let reference = match client {
        Some(client) => push(client, name, &packed).inspect_err(|failure| warn(failure.message())).ok()?,
        None => StoredImage { name, digest: packed.digest.to_string() }.to_string(),
    };
    Some(FileTree::stored(reference))
}

/// The digest of the tree that [`store_path`] would return. None if the path is too large.
pub(in crate::command) fn digest_path(path: &str) -> std::io::Result<Option<u64>> {
    let Some(packed) = Packed::new(Path::new(path), MAX_STORED_FILES, &scratch_folder())? else { return Ok(None) };
    let image = StoredImage { name: files_name(path), digest: packed.digest.to_string() };
    Ok(Some(FileTree::stored(image.to_string()).digest()))
}

fn push(client: &Client, name: String, packed: &Packed) -> Result<String, Failure> {
    let id = Digest::of(packed.config.as_bytes()).to_string();
    let diff_ids = vec![packed.diff_id.to_string()];
    let image = LocalImageBody { name, id, architecture: String::new(), diff_ids, unverified_digests: Vec::new() };
    let missing = client.send(PreparePush, &image, QUERY_TIMEOUT)?;
    if !missing.layers.is_empty() {
        client.upload(UploadLayer { id: packed.diff_id.to_string() }, packed.layer(), QUERY_TIMEOUT)?;
    }
    let pushed = client.send(
        FinishPush,
        &PushBody { image, config: Some(packed.config.clone()), for_deploy: true },
        COPY_TIMEOUT,
    )?;
    if let Some(why) = &pushed.warning {
        eprintln!("warning: only this node has {}: {why}", pushed.reference);
    }
    Ok(pushed.reference)
}
