//! `dunlin volume`: lists volumes, sets their home nodes, and removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{
    AllocationRow, ListAllocations, ListCopies, ListVolumes, MoveVolume, RemoveVolume, VolumeRow, WrittenBody,
};
use dunlin_core::query::CopyStatus;
use dunlin_core::text::listed;
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::model::{ProtectionLevel, VolumeName};

use super::listing::{fetch, show};
use super::{CommandResult, project, volume_copy, volume_history, volume_move, write};
use crate::args::Volume;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell, or_empty, size};

/// The timeout for a removal. The engine on the home node gets 30 s of it.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(45);
/// The timeout for setting a home: the agent queries the new home for up to 10 s, then takes up to 10 s for the write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between removal attempts while containers stop.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn run(client: &Client, args: &Volume) -> CommandResult {
    match args {
        Volume::Ls(listing) => {
            let rows = fetch(client, ListCopies, listing)?;
            show(&rows, listing, |rows| {
                print_volumes(rows)?;
                volume_move::print_moves(client)
            })
        }
        Volume::Protect(args) => volume_copy::protect(client, args),
        Volume::Promote(args) => volume_copy::promote(client, args),
        Volume::Check { name, json } => volume_copy::check(client, name, *json),
        Volume::History(args) => volume_history::history(client, args),
        Volume::Restore(args) => volume_history::restore(client, args),
        Volume::Move(args) => volume_move::run(client, args),
        Volume::Home { name, node, now, json } => {
            let name = parse_name(name);
            let home = MoveVolume { id: name.0.clone(), node: node.clone(), now: *now };
            let written = client.call(home, WRITE_TIMEOUT)?;
            write::report(&written, &format!("the data of {} is now on {node}", name.describe()), *json)
        }
        Volume::Rm { name, forget, json } => {
            let name = parse_name(name);
            let row = volume_move::find_home(client, &name.0)?.unwrap_or_default();
            // The agent refuses to remove a named volume that a service mounts.
            if !forget && (row.mounted_by.is_empty() || row.created_for.is_some()) {
                volume_history::save_last_states(client, std::slice::from_ref(&row));
            }
            let written = remove(client, &name, *forget)?;
            let code = write::report(&written, &outcome(&name, &row.node, *forget), *json);
            note_history(&row);
            code
        }
    }
}

fn print_volumes(rows: Vec<VolumeRow>) -> Result<(), Failure> {
    let has_implicit = rows.iter().any(|row| row.created_for.is_some());
    let has_copies = rows.iter().any(|row| row.group.is_some());
    let mut headers = vec!["VOLUME", "NODE", "STATE", "AGE"];
    if has_copies {
        headers.extend(["STANDBY", "BEHIND", "CHECKED", "HISTORY", "PROTECT", "SIZE"]);
    }
    headers.push("MOUNTED BY");
    headers.extend(has_implicit.then_some("CREATED FOR"));
    let mut table = Table::new(&headers).optional_columns(&["AGE", "CREATED FOR", "CHECKED", "HISTORY", "SIZE"]);
    for row in &rows {
        let mut cells = vec![cell(&row.volume), cell(&row.node), cell(or_empty(&row.state)), render::age(row.since_ms)];
        if has_copies {
            cells.extend(describe_copy(row).iter().map(|text| cell(text)));
        }
        cells.push(cell(&row.mounted_by.join(", ")));
        cells.extend(has_implicit.then(|| cell(row.created_for.as_deref().unwrap_or_default())));
        table.row(cells);
    }
    table.print("no volumes or folders have a home; a Compose file mounts them under 'volumes'")?;
    print_notes(&rows);
    Ok(())
}

/// The cells from STANDBY to SIZE.
pub(super) fn describe_copy(row: &VolumeRow) -> [String; 6] {
    let span = |ms: u64| render::span(ms.div_ceil(1_000));
    let copy = row.copy.as_ref();
    let behind = match (copy, row.copy_state()) {
        (_, Some(CopyStatus::Diverged)) | (None, Some(CopyStatus::Copying)) => row.copy_state.clone(),
        (Some(_), _) if row.idle => "current".to_owned(),
        (Some(copy), _) => span(copy.behind_ms),
        (None, _) if row.standby.is_some() => "unknown".to_owned(),
        (None, _) => String::new(),
    };
    [
        row.standby.clone().unwrap_or_default(),
        behind,
        copy.map(|copy| format!("{} ago", span(copy.checked_ago_ms))).unwrap_or_default(),
        copy.and_then(|copy| copy.history_ms).map(span).unwrap_or_default(),
        row.protect.clone(),
        copy.map(|copy| size(copy.bytes)).unwrap_or_default(),
    ]
}

/// Prints each note once, with the volumes that it is about.
fn print_notes(rows: &[VolumeRow]) {
    let mut notes: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    for row in rows {
        let distinct: BTreeSet<&String> = row.notes.iter().collect();
        for note in distinct {
            notes.entry(note).or_default().push(row.volume.clone());
        }
    }
    for (note, volumes) in notes {
        eprintln!("{}", cell(&format!("note: {}: {note}", listed(volumes))));
    }
    if !rows.is_empty() && rows.iter().all(|row| row.protect() == Some(ProtectionLevel::Off)) {
        eprintln!("note: this data has one copy; `dunlin volume protect standby` gives it a second");
    }
}

/// Parses a volume name. A name that starts with `.` or `/` is a folder, relative to the current one.
pub(super) fn parse_name(word: &str) -> VolumeName {
    if !word.starts_with(['.', '/']) {
        return VolumeName(word.to_owned());
    }
    let here = project::working_folder(std::env::var("PWD").ok()).unwrap_or_default();
    VolumeName(normalize(&Path::new(&here).join(word).to_string_lossy()))
}

fn remove(client: &Client, name: &VolumeName, forget: bool) -> Result<WrittenBody, Failure> {
    client.call(RemoveVolume { id: name.0.clone(), forget }, REMOVE_TIMEOUT)
}

/// Says that the standby of a volume that was removed still has its data.
fn note_history(row: &VolumeRow) {
    if let Some(standby) = &row.standby {
        let purge = format!("dunlin volume history {} --purge", row.volume);
        eprintln!("{}", cell(&format!("note: {standby} keeps its history for 7 days; `{purge}` deletes that")));
    }
}

/// The message to print after a volume is removed or forgotten.
fn outcome(name: &VolumeName, home: &str, forget: bool) -> String {
    match (name.is_folder(), forget) {
        (true, _) => format!("the home of {name} is forgotten; it stays on {home}"),
        (false, true) => {
            format!(
                "the home of volume {name} is forgotten, its data stays on {home}; deployed services start without it"
            )
        }
        (false, false) => format!("volume {name} removed"),
    }
}

/// Waits for the containers of a removed stack to exit. They may write to their volumes as they stop.
pub(super) fn await_exits(client: &Client, stack: &str, within: Duration) -> Result<(), Failure> {
    let until = Instant::now() + within;
    let prefix = format!("{stack}/");
    let is_left = |row: &AllocationRow| row.service.starts_with(&prefix) && !row.is_lost();
    while Instant::now() < until && client.get(ListAllocations::matching([stack]))?.iter().any(is_left) {
        sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// Fetches the volumes and folders that a removed stack created. An unnamed volume may get its first write only as its
/// container stops.
pub(super) fn fetch_stack_volumes(client: &Client, stack: &str, within: Duration) -> Result<Vec<VolumeRow>, Failure> {
    await_exits(client, stack, within)?;
    let rows = client.get(ListVolumes)?;
    Ok(rows.into_iter().filter(|row| row.stack.as_deref() == Some(stack)).collect())
}

/// Removes the volumes of services that were just stopped, once their standbys have saved them.
pub(super) fn remove_all(client: &Client, rows: &[VolumeRow], within: Duration) -> Result<(), Failure> {
    volume_history::save_last_states(client, rows);
    let volumes: Vec<_> = rows.iter().map(|row| (VolumeName(row.volume.clone()), row.node.clone())).collect();
    remove_each(&volumes, within, |volume| remove(client, volume, false))?;
    rows.iter().for_each(note_history);
    Ok(())
}

/// Retries each removal until the volume's containers have exited. Returns the first failure, and prints later ones.
fn remove_each(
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
        let ended = remove_each(&volumes, Duration::ZERO, |volume| {
            tried.borrow_mut().push(volume.to_owned());
            Err(Failure::failed(volume.to_string()))
        });
        assert_eq!(ended.expect_err("every removal fails").message(), "a");
        assert_eq!(tried.into_inner(), volumes.map(|(volume, _)| volume));
    }
}
