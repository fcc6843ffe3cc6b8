//! `dunlin volume`: lists volumes, sets their home nodes, and removes them.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, ListAllocations, ListVolumes, MoveVolume, RemoveVolume, VolumeRow, WrittenBody};
use dunlin_core::storage::normalize;
use dunlin_gossip::model::VolumeName;

use super::listing::{fetch, show};
use super::{CommandResult, project, volume_move, write};
use crate::args::Volume;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell, or_empty};

/// The timeout for a removal. The engine on the home node gets 30 s of it.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(45);
/// The timeout for setting a home: the agent queries the new home for up to 10 s, then takes up to 10 s for the write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between removal attempts while containers stop.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn run(client: &Client, args: &Volume) -> CommandResult {
    match args {
        Volume::Ls(listing) => show(&fetch(client, ListVolumes, listing)?, listing, |rows| {
            print_volumes(rows)?;
            volume_move::print_moves(client)
        }),
        Volume::Move(args) => volume_move::run(client, args),
        Volume::Home { name, node, now, json } => {
            let name = parse_name(name);
            let home = MoveVolume { id: name.0.clone(), node: node.clone(), now: *now };
            let written = client.call(home, WRITE_TIMEOUT)?;
            write::report(&written, &format!("the data of {} is now on {node}", name.describe()), *json)
        }
        Volume::Rm { name, forget, json } => {
            let name = parse_name(name);
            let done = outcome(&name, &home(client, &name)?, *forget);
            let written = remove(client, &name, *forget)?;
            write::report(&written, &done, *json)
        }
    }
}

fn print_volumes(rows: Vec<VolumeRow>) -> Result<(), Failure> {
    let has_implicit = rows.iter().any(|row| row.created_for.is_some());
    let headers = ["VOLUME", "NODE", "STATE", "AGE", "MOUNTED BY", "CREATED FOR"];
    let mut table = Table::new(if has_implicit { &headers } else { &headers[..5] });
    for row in &rows {
        let mounted_by = cell(&row.mounted_by.join(", "));
        let mut cells =
            vec![cell(&row.volume), cell(&row.node), cell(or_empty(&row.state)), render::age(row.since_ms), mounted_by];
        if has_implicit {
            cells.push(cell(row.created_for.as_deref().unwrap_or_default()));
        }
        table.row(cells);
    }
    table.print("no volumes or folders have a home; a Compose file mounts them under 'volumes'")
}

/// Parses a volume name. A name that starts with `.` or `/` is a folder, relative to the current one.
pub(super) fn parse_name(word: &str) -> VolumeName {
    if !word.starts_with(['.', '/']) {
        return VolumeName(word.to_owned());
    }
    let here = project::working_folder(std::env::var("PWD").ok()).unwrap_or_default();
    VolumeName(normalize(&Path::new(&here).join(word).to_string_lossy()))
}

pub(super) fn remove(client: &Client, name: &VolumeName, forget: bool) -> Result<WrittenBody, Failure> {
    client.call(RemoveVolume { id: name.0.clone(), forget }, REMOVE_TIMEOUT)
}

/// Fetches the name of a volume's home node. Empty if it has none, in which case the removal fails too.
fn home(client: &Client, name: &VolumeName) -> Result<String, Failure> {
    let rows = client.get(ListVolumes)?;
    Ok(rows.into_iter().find(|row| row.volume == name.0).map(|row| row.node).unwrap_or_default())
}

/// The message to print after a volume is removed or forgotten.
fn outcome(name: &VolumeName, home: &str, forget: bool) -> String {
    match (name.is_folder(), forget) {
        (true, _) => format!("the home of {name} is forgotten; it stays on {home}, where you may delete it"),
        (false, true) => {
            format!(
                "the home of volume {name} is forgotten, its data stays on {home}; services start with an empty one"
            )
        }
        (false, false) => format!("volume {name} removed"),
    }
}

/// Fetches the volumes and folders that a removed stack created, each with the name of its home node. First waits for
/// its containers to exit, because some write to an unnamed volume only then.
pub(super) fn fetch_stack_volumes(
    client: &Client,
    stack: &str,
    within: Duration,
) -> Result<Vec<(VolumeName, String)>, Failure> {
    let until = Instant::now() + within;
    let prefix = format!("{stack}/");
    let is_left = |row: &AllocationRow| row.service.starts_with(&prefix) && row.phase != "lost";
    while Instant::now() < until && client.get(ListAllocations::default())?.iter().any(is_left) {
        sleep(RETRY_INTERVAL);
    }
    let rows = client.get(ListVolumes)?;
    let own = rows.into_iter().filter(|row| row.stack.as_deref() == Some(stack));
    Ok(own.map(|row| (VolumeName(row.volume), row.node)).collect())
}

/// Removes the volumes of services that were just stopped, retrying until their containers have exited.
///
/// # Errors
/// Returns the first failure. Later ones are printed here.
pub(super) fn remove_all(
    volumes: &[(VolumeName, String)],
    within: Duration,
    remove: impl Fn(&VolumeName) -> Result<WrittenBody, Failure>,
) -> Result<(), Failure> {
    let until = Instant::now() + within;
    let mut first = Ok(());
    for (volume, home) in volumes {
        let removed = loop {
            match remove(volume) {
                Err(failure) if failure.kind == Kind::Failed && Instant::now() < until => sleep(RETRY_INTERVAL),
                removed => break removed,
            }
        };
        match removed {
            Ok(_) => eprintln!("{}", outcome(volume, home, false)),
            Err(failure) if first.is_ok() => first = Err(failure),
            Err(failure) => failure.print(),
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn failed_removal_does_not_stop_the_others() {
        let volumes = ["a", "b", "c"].map(|name| (VolumeName(name.to_owned()), "n1".to_owned()));
        let tried = RefCell::new(Vec::new());
        let ended = remove_all(&volumes, Duration::ZERO, |volume| {
            tried.borrow_mut().push(volume.to_owned());
            Err(Failure::failed(volume.to_string()))
        });
        assert_eq!(ended.expect_err("every removal fails").message(), "a");
        assert_eq!(tried.into_inner(), volumes.map(|(volume, _)| volume));
    }
}
