//! Finds the local files that differ from those that were deployed with a service. A restart would not apply them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dunlin_api::{ListShippedFiles, ShippedFileRow};
use dunlin_core::access::folders::find_written_path;
use dunlin_core::text::listed;
use dunlin_core::view::mounts::normalize;
use dunlin_drivers::paths;
use dunlin_gossip::hash::hash64;

use crate::client::Client;
use crate::command::{image, project};
use crate::failure::{Failure, Kind};

/// Checks that a restart of these services or stacks would not miss an edit. A file that differs but is older than the
/// deploy is a stale copy, and causes only a note.
///
/// # Errors
/// A file or folder has other content on this machine, and has changed since the deploy.
pub(in crate::command) fn refuse_edited(client: &Client, names: &[String]) -> Result<(), Failure> {
    let mut rows = client.get(ListShippedFiles { of: Some(names.join(",")) })?;
    if client.transport().remote_address().is_none() {
        rows.retain(|row| !row.is_followed);
    }
    for row in &mut rows {
        if let Some(local) = find_written_path(&row.path).and_then(|path| std::path::absolute(path).ok()) {
            row.path = normalize(&local.to_string_lossy());
        }
    }
    let mut edited = Vec::new();
    let mut stale = Vec::new();
    for (path, deployed_ms) in find_differing(&rows) {
        let deployed = SystemTime::UNIX_EPOCH + Duration::from_millis(deployed_ms);
        if Path::new(&path).canonicalize().is_ok_and(|path| paths::has_changed(&path, deployed)) {
            edited.push(path);
        } else {
            stale.push(path);
        }
    }
    if !edited.is_empty() {
        let what = format!("{} changed since the deploy, and a restart sends no files", listed(edited));
        let remedy = "`dunlin deploy` applies the change; --keep-files restarts without it";
        return Err(Failure::new(Kind::Failed, what, remedy));
    }
    if !stale.is_empty() {
        eprintln!("note: the cluster keeps its other version of {}", listed(stale));
    }
    Ok(())
}

/// The local paths whose content is not the deployed one, each with the time of that deploy.
fn find_differing(rows: &[ShippedFileRow]) -> BTreeSet<(String, u64)> {
    let declared = if rows.iter().any(|row| row.is_declared) { project::read_declared_files() } else { Vec::new() };
    let mut compared = BTreeSet::new();
    let mut differing = BTreeSet::new();
    for row in rows {
        if row.is_declared {
            let file = declared.iter().find(|file| file.service == row.service && file.target == row.path);
            let file = file.filter(|file| hash64(&file.content.0) != row.digest);
            differing.extend(file.map(|file| (file.source.clone(), row.deployed_ms)));
        } else if compared.insert((&row.path, row.digest)) && is_mount_different(row) {
            differing.insert((row.path.clone(), row.deployed_ms));
        }
    }
    differing
}

/// True if a deploy would now send other content for an entry of `volumes`. False if this machine cannot tell.
fn is_mount_different(row: &ShippedFileRow) -> bool {
    let Ok(Some((found, _))) = paths::inspect(Path::new(&row.path)) else { return false };
    match found.digest {
        Some(digest) if !row.is_stored => digest != row.digest,
        // Content that has outgrown a specification, or the image store, has no digest of its former kind.
        _ => image::digest_path(&row.path).is_ok_and(|digest| digest != Some(row.digest)),
    }
}
