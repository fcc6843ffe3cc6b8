//! Takes the stack of a failed move away, so that Compose's containers may start again.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_api::{Ack, GetStatus, ListAllocations, ListVolumes, RemoveBody, RemoveStack, RemoveVolume, VolumeRow};
use dunlin_core::text::quoted;
use dunlin_core::view::journals::{JOURNAL_ENDINGS, is_journal_of};
use dunlin_core::view::mounts::is_within;
use dunlin_gossip::model::VolumeName;

use super::containers::{self, Container, retry};
use super::is_deployed;
use crate::client::Client;
use crate::command::image::engine;
use crate::failure::{Failure, Kind};
use crate::render::progress::{print_note, with_logged_progress};

/// How long the agent may take to return from a restart, as in `deploy --wait`.
const AGENT_PATIENCE: Duration = Duration::from_secs(60);
/// How long the stack's containers may take to go, beyond their `stop_grace_period`. A start in progress ends first.
const EXIT_PATIENCE: Duration = Duration::from_secs(330);
const WRITE_TIMEOUT_MS: u64 = 10_000;
const WRITE_TIMEOUT: Duration = Duration::from_millis(WRITE_TIMEOUT_MS);

/// Removes the stack, waits until its containers have exited, and releases the data that the move has given a home.
/// `earlier_homes` names the data that had one before.
///
/// # Errors
/// A container of the stack may still run, or its data is on another host. Compose's containers must then stay stopped.
pub(super) fn remove_stack(client: &Client, stack: &str, earlier_homes: &BTreeSet<String>) -> Result<(), Failure> {
    let stay_stopped = |failure: Failure| {
        let what = format!("Compose's containers stay stopped, because {stack} may still run: {}", failure.message());
        Failure::new(Kind::Failed, what, format!("once that is repaired, run `dunlin move-in {stack}` again"))
    };
    let parked = containers::list(stack).map_err(stay_stopped)?;
    retry(Instant::now() + AGENT_PATIENCE, || send_removal(client, stack)).map_err(stay_stopped)?;

    let grace = parked.iter().map(|container| container.grace).max().unwrap_or_default();
    let deadline = Instant::now() + grace + EXIT_PATIENCE;
    let text = || format!("waiting for the containers of stack {stack} to exit");
    with_logged_progress(text, || retry(deadline, || check_exits(client, stack))).map_err(stay_stopped)?;

    let me = client.get(GetStatus).map_err(stay_stopped)?.node;
    let rows = client.get(ListVolumes).map_err(stay_stopped)?;
    if let Some(VolumeRow { volume, node, .. }) =
        rows.iter().find(|it| it.node_id != me.node && is_mounted(it, &parked))
    {
        let what = format!("Compose's containers stay stopped, because their data {volume} has moved to {node}");
        let remedy = format!("`dunlin volume move {} {}`, and `dunlin move-in {stack}` again", quoted(volume), me.name);
        return Err(Failure::new(Kind::Failed, what, remedy));
    }

    for row in rows.iter().filter(|row| row.node_id == me.node) {
        return_journal(&row.volume, &parked).map_err(|error| {
            let what =
                format!("Compose's containers stay stopped, because they lack the rows in {}: {error}", row.volume);
            Failure::new(Kind::Failed, what, format!("run `dunlin move-in {stack}` again, as root"))
        })?;
    }

    // A deploy trusts a recorded home, and would no longer notice that Compose writes there.
    for row in rows.iter().filter(|row| !earlier_homes.contains(&row.volume) && row.mounted_by.is_empty()) {
        if is_mounted(row, &parked) {
            forget(client, row);
        } else if let Some(place) = row.created_for.as_ref().filter(|_| row.stack.as_deref() == Some(stack)) {
            print_note(&format!("note: the stack's writes to {place} stay in {} on {}", row.volume, row.node));
            forget(client, row);
        }
    }
    Ok(())
}

/// Replaces the journal in each container that mounts a database by the one in this volume, if that is the database's.
/// The container's own is outdated, and would corrupt the file. An empty file stands for a missing journal.
fn return_journal(volume: &str, parked: &[Container]) -> io::Result<()> {
    for container in parked {
        for (target, mount) in container.mounts.iter().filter(|(_, mount)| mount.is_writable) {
            if !is_journal_of(&VolumeName(volume.to_owned()), &VolumeName(mount.source.clone())) {
                continue;
            }

            let described = engine::call("GET", &format!("volumes/{volume}"), "", WRITE_TIMEOUT)?;
            let folder = Path::new(described["Mountpoint"].as_str().ok_or(ErrorKind::InvalidData)?);
            let name = mount.source.rsplit('/').next().unwrap_or_default();
            let database = fs::metadata(&mount.source)?;
            let mut archive = tar::Builder::new(Vec::new());
            for ending in JOURNAL_ENDINGS {
                let path = folder.join(format!("{name}{ending}"));
                let journal = match path.symlink_metadata() {
                    Ok(journal) if journal.is_file() => fs::read(path)?,
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    Ok(_) | Err(_) => Vec::new(),
                };
                let mut header = tar::Header::new_gnu();
                header.set_metadata(&database);
                header.set_size(journal.len() as u64);
                archive.append_data(&mut header, format!("{}{ending}", target.trim_start_matches('/')), &*journal)?;
            }
            engine::write_files(&container.id, &archive.into_inner()?)?;
        }
    }
    Ok(())
}

fn send_removal(client: &Client, stack: &str) -> Result<(), Failure> {
    if is_deployed(client, stack)? {
        let body = RemoveBody { stack: stack.to_owned(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        client.send(RemoveStack, &body, WRITE_TIMEOUT)?;
    }
    Ok(())
}

/// Checks that no node is about to start a container of the stack, and that none runs in this engine.
fn check_exits(client: &Client, stack: &str) -> Result<(), Failure> {
    let prefix = format!("{stack}/");
    let rows = client.get(ListAllocations::matching([stack]))?;
    if let Some(row) = rows.iter().find(|row| row.service.starts_with(&prefix) && !row.is_lost()) {
        return Err(Failure::failed(format!("{} is {} on {}", row.replica, row.phase, row.node)));
    }
    match containers::list_of_stack(stack)?.iter().find(|container| !container.has_exited) {
        Some(container) => Err(Failure::failed(format!("its container {} has not exited", container.name))),
        None => Ok(()),
    }
}

/// True if a container mounts the data of a row, or a part of it.
fn is_mounted(row: &VolumeRow, containers: &[Container]) -> bool {
    containers.iter().flat_map(|container| container.mounts.values()).any(|mount| is_within(&mount.source, &row.volume))
}

fn forget(client: &Client, row: &VolumeRow) {
    if let Err(failure) = client.call(RemoveVolume { id: row.volume.clone(), forget: true }, WRITE_TIMEOUT) {
        let remedy = format!("dunlin volume rm {} --forget", quoted(&row.volume));
        print_note(&format!("warning: dunlin still manages {}; run `{remedy}`: {}", row.volume, failure.message()));
    }
}
