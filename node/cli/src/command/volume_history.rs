//! `dunlin volume history` and `restore`: earlier states of data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, stderr, stdin};
use std::path::Path;
use std::process::ExitCode;

use dunlin_api::{
    DeletePoints, History, ListHistory, ListProblems, ListVolumes, PointCause, PointRow, ReadPointFiles, RestoreBody,
    SavePoint, StartRestore, VolumeRow,
};
use dunlin_core::contract::ProblemReason;
use dunlin_core::text::listed;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::VolumeName;
use jiff::tz::Offset;

use super::volume::parse_name;
use super::volume_copy::{READ_TIMEOUT, SURVEY_TIMEOUT};
use super::{CommandResult, input, volume_download, volume_move, write};
use crate::args::{VolumeHistory, VolumeRestore};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell, size};
use crate::render::{self, progress};
use crate::times::{RestoreTime, find_local_offset, to_timestamp};

fn short_id(point: &PointRow) -> &str {
    point.id.get(..8).unwrap_or(&point.id)
}

/// Formats a time as `--at` reads it.
pub(super) fn format_time(ms: u64) -> String {
    format!("{:.0}", to_timestamp(ms))
}

/// Formats a time in UTC, and also in the local zone if that differs.
pub(super) fn format_both_times(ms: u64) -> String {
    let at = to_timestamp(ms);
    let local = find_local_offset(at);
    if local == Offset::UTC {
        return format_time(ms);
    }
    format!("{} = {} local time", format_time(ms), local.to_datetime(at).strftime("%F %T"))
}

/// Makes the value of `--to` absolute.
pub(super) fn parse_folder(path: &str) -> String {
    parse_name(&if path.starts_with('/') { path.to_owned() } else { format!("./{path}") }).0
}

fn warn_of_silent(history: &History) {
    if !history.silent.is_empty() {
        eprintln!(
            "{}",
            cell(&format!(
                "warning: these nodes do not answer, and may have points: {}",
                listed(history.silent.clone())
            ))
        );
    }
}

fn save(client: &Client, volume: &str) -> Result<History, Failure> {
    let request = || client.call(SavePoint { id: volume.to_owned() }, READ_TIMEOUT);
    progress::with_progress(|| format!("saving {volume}"), request)
}

/// Has the standbys save volumes that are about to be deleted. A copy would follow a deletion that fails halfway.
pub(super) fn save_last_states(client: &Client, rows: &[VolumeRow]) {
    let mut groups = BTreeSet::new();
    for row in rows.iter().filter(|row| row.standby.is_some() && row.state() == Some(MemberState::Alive)) {
        if groups.insert(&row.group)
            && let Err(failure) = save(client, &row.volume)
        {
            let names = rows.iter().filter(|it| it.group == row.group).map(|it| it.volume.clone()).collect();
            let warning = format!("warning: the history of {} may lack the last writes", listed(names));
            eprintln!("{}", cell(&format!("{warning}: {}", failure.message())));
        }
    }
}

pub(super) fn history(client: &Client, args: &VolumeHistory) -> CommandResult {
    if args.delete_set_aside {
        return delete_set_aside(client, args);
    }
    let name = parse_name(args.name.as_deref().unwrap_or_default());
    let id = name.0.clone();
    let deletes = args.delete.is_some() || args.purge;
    let history = if args.save {
        save(client, &id)?
    } else if deletes {
        client.call(DeletePoints { id, point: args.delete.clone() }, READ_TIMEOUT)?
    } else {
        client.call(ListHistory { id }, SURVEY_TIMEOUT)?
    };
    warn_of_silent(&history);
    if args.json {
        render::json(&history)?;
    } else if deletes {
        let ids: Vec<String> = history.points.iter().map(|point| short_id(point).to_owned()).collect();
        render::print_line(&if ids.is_empty() {
            "no point was deleted; one that also has data in use goes only by --delete POINT".to_owned()
        } else {
            format!("deleted {}", listed(ids))
        })?;
    } else if history.points.is_empty() && volume_move::find_home(client, &name.0)?.is_none() {
        let remedy = "`dunlin volume ls` has the names";
        return Err(Failure::new(
            Kind::Failed,
            cell(&format!("there is no {}, and no history of it", name.describe())),
            remedy,
        ));
    } else {
        let hint = "its standby saves a point within a minute of the first copy";
        tabulate(history.points.iter()).print(&cell(&format!("{} has no history; {hint}", name.describe())))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Deletes by id, so a point that appears after the listing stays.
fn delete_set_aside(client: &Client, args: &VolumeHistory) -> CommandResult {
    let mut problems = client.get(ListProblems)?;
    problems.retain(|row| row.has_reason(ProblemReason::WritesSetAside));
    let volumes: BTreeSet<String> = match &args.name {
        Some(name) => [parse_name(name).0].into(),
        None => {
            // The point of a takeover without a sign of lost writes has only a note.
            let noted = client.get(ListVolumes)?.into_iter().filter(|row| !row.notes.is_empty()).map(|row| row.volume);
            problems.iter().map(|row| row.subject.clone()).chain(noted).collect()
        }
    };
    let mut points = BTreeMap::new();
    for volume in &volumes {
        let history = client.call(ListHistory { id: volume.clone() }, SURVEY_TIMEOUT)?;
        warn_of_silent(&history);
        for point in history.points.into_iter().filter(|point| point.kind() == Some(PointCause::SetAside)) {
            points.insert(point.id.clone(), (volume, point));
        }
    }

    tabulate(points.values().map(|(_, point)| point)).print("no point is set aside")?;
    if points.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    for row in problems.iter().filter(|row| points.values().any(|(_, point)| point.volumes.contains(&row.subject))) {
        eprintln!("{}", cell(&format!("note: {} {}", row.subject, row.text)));
    }
    if !args.yes {
        if !stdin().is_terminal() {
            return Err(Failure::usage(
                "these points may have the only copy of some writes",
                "add --yes to delete them",
            ));
        }
        input::confirm("These points may have the only copy of some writes. Delete them?")?;
    }

    for (id, (volume, point)) in points {
        client.call(DeletePoints { id: volume.clone(), point: Some(id) }, READ_TIMEOUT)?;
        render::print_line(&cell(&format!("deleted {}", short_id(&point))))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn tabulate<'a>(points: impl Iterator<Item = &'a PointRow>) -> Table {
    let mut table = Table::new(&["POINT", "TIME", "AGE", "KIND", "NODE", "SIZE", "VOLUMES", "BEFORE UPDATE"]);
    for point in points {
        table.row(vec![
            cell(short_id(point)),
            format_time(point.at_ms),
            render::age(point.at_ms),
            cell(&format!("{}{}", point.kind, if point.suspect { ",suspect" } else { "" })),
            cell(&point.node),
            size(point.bytes),
            cell(&point.volumes.join(", ")),
            cell(&point.update.as_ref().map(|it| format!("{}: {}", it.id, it.summary)).unwrap_or_default()),
        ]);
    }
    table
}

/// The newest point that is not later than a time. A point with writes that a promotion has set aside never was the
/// state of the data in use, so only its id selects it.
fn choose_point(client: &Client, name: &VolumeName, args: &VolumeRestore) -> Result<PointRow, Failure> {
    let history = client.call(ListHistory { id: name.0.clone() }, SURVEY_TIMEOUT)?;
    warn_of_silent(&history);
    let list = format!("`dunlin volume history {name}` lists them");
    let mut points = history.points.into_iter();
    let Some(at) = args.at.as_ref().map(RestoreTime::resolve).transpose()? else {
        let start = args.point.as_deref().unwrap_or_default();
        return match points.filter(|point| !start.is_empty() && point.id.starts_with(start)).collect::<Vec<_>>()[..] {
            [ref point] => Ok(point.clone()),
            _ => Err(Failure::new(Kind::Failed, cell(&format!("'{start}' does not name one point of {name}")), list)),
        };
    };
    let found = points.rfind(|point| point.at_ms <= at && point.kind() != Some(PointCause::SetAside));
    found.ok_or_else(|| {
        Failure::new(Kind::Failed, format!("{name} has no point from {} or before", format_both_times(at)), list)
    })
}

pub(super) fn restore(client: &Client, args: &VolumeRestore) -> CommandResult {
    let name = parse_name(&args.name);
    let point = choose_point(client, &name, args)?;
    if point.suspect {
        eprintln!("warning: a later check found the copy wrong, so this point may be wrong too");
    }
    let state = format!("the state of {} (point {})", format_both_times(point.at_ms), short_id(&point));
    let restored = point.list_restored().join(", ");
    if args.to.is_none() && !args.yes && !restored.is_empty() && stdin().is_terminal() && stderr().is_terminal() {
        eprintln!("{}", cell(&format!("this returns {restored} to {state}")));
        eprintln!("the services stop for a moment, and the present data becomes a point of history");
        input::confirm("Restore this?")?;
    }

    let to = args.to.as_deref().map(parse_folder);
    let before = volume_move::find_home(client, &name.0)?.unwrap_or_default();
    let body = RestoreBody { volume: name.0.clone(), point: point.id.clone(), to: to.clone() };
    let request = || match &to {
        Some(folder) if client.transport().remote_address().is_some() => {
            let files = ReadPointFiles { volume: name.0.clone(), point: point.id.clone() };
            volume_download::download(client, files, Path::new(folder)).map(|()| None)
        }
        Some(_) | None => client.send(StartRestore, &body, READ_TIMEOUT),
    };
    let written = progress::with_progress(|| format!("restoring {name}"), request)?;
    let done = match &written {
        Some(written) => {
            write::print_remarks(written);
            let volumes = volume_move::wait_for_restore(client, &before, written)?;
            format!("restored {} to {state}; the data from before is a point now", volumes.join(", "))
        }
        None => format!("{} has {name} in {state}", to.unwrap_or_default()),
    };
    if args.json { render::json(&point) } else { render::print_line(&cell(&done)) }?;
    Ok(written.as_ref().map_or(ExitCode::SUCCESS, write::code))
}
