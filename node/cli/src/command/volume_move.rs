//! `dunlin volume move`, and the moves of `dunlin node drain` and `dunlin uninstall`.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{
    CancelMove, ListMoves, ListVolumes, MoveBody, MoveProgress, MoveRow, StartMove, VolumeRow, WrittenBody,
};
use dunlin_core::query::{MoveRowKind, MoveStatus};
use dunlin_core::text::bytes;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{ProtectionLevel, VolumeName};
use parking_lot::Mutex;

use super::volume::parse_name;
use super::{CommandResult, volume_move_back, write};
use crate::args::VolumeMove;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell};
use crate::render::{self, progress};

const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn run(client: &Client, args: &VolumeMove) -> CommandResult {
    if let Some(node) = &args.back {
        return volume_move_back::run(client, node, args.replace);
    }
    let name = parse_name(args.name.as_deref().unwrap_or_default());
    let before = find_home(client, &name.0)?.unwrap_or_default();
    if args.cancel {
        return cancel(client, &name, &before, args.json);
    }
    let written = start(client, &name.0, args.node.clone(), args.replace)?;
    let client = client.at_least(Some(written.hlc));
    if let Some(row) = find_move(&client, &name.0)? {
        warn_of_not_copied(&row);
    }
    if args.detach {
        return write::report(&written, &format!("{} is moving; see `dunlin volume ls`", name.describe()), args.json);
    }
    let moved = follow(&client, &name.0)?;
    // A home that an operator has set meanwhile has another age.
    let after =
        find_home(&client, &name.0)?.filter(|it| it.node_id != before.node_id && it.since_ms == before.since_ms);
    let after = after.ok_or_else(|| Failure::failed(format!("the move of {} was cancelled", name.describe())))?;
    let volumes = moved.map_or_else(|| vec![name.0], |row| row.volumes);
    if args.json {
        render::json(&written)?;
    } else {
        render::print_line(&cell(&format!("moved {} to {}", volumes.join(", "), after.node)))?;
    }
    let rows = client.get(ListVolumes)?;
    let off = Some(ProtectionLevel::Off);
    let is_left = |volume: &String| rows.iter().any(|row| row.volume == *volume && row.protect() == off);
    let left: Vec<String> = volumes.into_iter().filter(|volume| before.group.is_none() || is_left(volume)).collect();
    if !left.is_empty() {
        eprintln!("{}", describe_old_copy(&left, &before.node));
    }
    Ok(write::code(&written))
}

/// Waits until a promotion or a restore has given a volume a new home, and returns the volumes that it has covered.
/// Another command can end the order with a home of its own, which `is_ordered` must refuse.
pub(super) fn wait_for_renewal(
    client: &Client,
    before: &VolumeRow,
    is_ordered: impl Fn(&VolumeRow) -> bool,
) -> Result<Vec<String>, Failure> {
    let volume = &before.volume;
    let followed = follow(client, volume)?;
    let Some(after) = find_home(client, volume)?.filter(|after| after.since_ms != before.since_ms) else {
        return Err(Failure::failed(format!("the order for {volume} was cancelled")));
    };
    if !is_ordered(&after) {
        let problem = cell(&format!("{volume} has got a new home, {}, so this may have had no effect", after.node));
        return Err(Failure::new(Kind::Failed, problem, "check its data, and repeat the command"));
    }
    Ok(followed.map_or_else(|| vec![volume.clone()], |row| row.volumes))
}

/// Waits until a restore has replaced a volume's data, and returns the volumes that it has covered.
pub(super) fn wait_for_restore(
    client: &Client,
    before: &VolumeRow,
    order: &WrittenBody,
) -> Result<Vec<String>, Failure> {
    // The order contains the stamp of its homes, so a later stamp is another command's.
    let ordered_ms = Hlc(order.hlc).wall().0;
    wait_for_renewal(&client.at_least(Some(order.hlc)), before, |after| {
        after.node_id == before.node_id && after.since_ms <= ordered_ms
    })
}

/// Cancels a move, and waits a moment for its source to confirm that.
fn cancel(client: &Client, name: &VolumeName, home: &VolumeRow, json: bool) -> CommandResult {
    let written = client.call(CancelMove { id: name.0.clone() }, WRITE_TIMEOUT)?;
    let client = client.at_least(Some(written.hlc));
    let began = Instant::now();
    while find_move(&client, &name.0)?.is_some_and(|row| !row.handed_over) {
        if began.elapsed() > WRITE_TIMEOUT {
            let problem = format!("{} has not confirmed the cancellation yet", home.node);
            return Err(Failure::new(Kind::TimedOut, problem, "see `dunlin volume ls`"));
        }
        sleep(POLL_INTERVAL);
    }
    match find_home(&client, &name.0)?.filter(|now| now.node_id != home.node_id) {
        Some(now) => Err(Failure::failed(format!("too late: {} is on {} already", name.describe(), now.node))),
        None => write::report(&written, &format!("the move of {} is cancelled", name.describe()), json),
    }
}

/// True if another node keeps a copy of this data.
pub(super) fn has_standby(row: &VolumeRow) -> bool {
    row.standby.as_ref().is_some_and(|node| *node != row.node)
}

/// Names the moves of some data, and orders those that no drain has ordered. Data that cannot move gets a warning,
/// unless that is among the `warnings` which the user has seen.
pub(super) fn move_away(
    client: &Client,
    is_wanted: impl Fn(&VolumeRow) -> bool,
    warnings: &[String],
) -> Result<(), Failure> {
    // The moves come first, so that data which has just arrived elsewhere does not move on.
    let mut under_way = client.get(ListMoves)?;
    under_way.retain(|row| row.progress.state() != Some(MoveStatus::Failed));

    let mut named = BTreeSet::new();
    for row in client.get(ListVolumes)?.into_iter().filter(is_wanted) {
        if named.contains(&row.volume) {
            continue;
        }
        let mut found = under_way.iter().find(|it| it.volumes.contains(&row.volume)).cloned();
        if found.is_none() {
            match start(client, &row.volume, None, false) {
                Ok(written) => found = find_move(&client.at_least(Some(written.hlc)), &row.volume)?,
                Err(failure) if warnings.iter().any(|seen| seen.starts_with(failure.message())) => {}
                Err(failure) => eprintln!("warning: {}", failure.message()),
            }
        }
        if let Some(found) = found {
            eprintln!("{}", cell(&format!("moving {} to {}", found.volumes.join(", "), found.to)));
            warn_of_not_copied(&found);
            named.extend(found.volumes);
        }
    }
    Ok(())
}

/// Waits until no data moves away from a node.
pub(super) fn wait_for_all(client: &Client, node_name: &str) -> Result<(), Failure> {
    let rows = client.get(ListMoves)?.into_iter().filter(|row| row.from == node_name);
    rows.filter_map(|row| row.volumes.into_iter().next()).try_for_each(|volume| follow(client, &volume).map(drop))
}

/// Prints the moves below `dunlin volume ls`, if there are any.
pub(super) fn print_moves(client: &Client) -> Result<(), Failure> {
    let rows = client.get(ListMoves)?;
    if rows.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&["MOVING", "FROM", "TO", "STATE"]);
    for row in &rows {
        table
            .row([&row.volumes.join(", "), &row.from, &row.to, &describe(&row.progress)].map(|text| cell(text)).into());
    }
    render::print_line("")?;
    table.print("")
}

fn warn_of_not_copied(row: &MoveRow) {
    for path in &row.not_copied {
        eprintln!("{}", cell(&format!("warning: {path} is not copied; its service will see the one on {}", row.to)));
    }
}

pub(super) fn start(
    client: &Client,
    volume: &str,
    node: Option<String>,
    replace: bool,
) -> Result<WrittenBody, Failure> {
    client.send(StartMove, &MoveBody { volume: volume.to_owned(), node, replace }, WRITE_TIMEOUT)
}

pub(super) fn find_home(client: &Client, volume: &str) -> Result<Option<VolumeRow>, Failure> {
    Ok(client.get(ListVolumes)?.into_iter().find(|row| row.volume == volume))
}

fn find_move(client: &Client, volume: &str) -> Result<Option<MoveRow>, Failure> {
    let rows = client.get(ListMoves)?.into_iter().filter(|row| row.volumes.iter().any(|name| name == volume));
    // A promotion comes before the move that it will void.
    Ok(rows.min_by_key(|row| row.kind() == Some(MoveRowKind::Move)))
}

/// Shows the progress of a volume's move until it has ended, and returns its last row.
pub(super) fn follow(client: &Client, volume: &str) -> Result<Option<MoveRow>, Failure> {
    let line = Mutex::new(String::new());
    let text = || line.lock().clone();
    progress::with_progress(text, || {
        let mut last: Option<MoveRow> = None;
        while let Some(row) = find_move(client, volume)? {
            if row.progress.state() == Some(MoveStatus::Failed) {
                let noun = if row.kind() == Some(MoveRowKind::Promote) { "promotion" } else { &row.kind };
                let problem = cell(&format!("the {noun} of {volume} has failed: {}", row.progress.detail));
                let remedy = if row.handed_over && row.kind() != Some(MoveRowKind::Move) {
                    format!("{} keeps trying", row.to)
                } else if row.kind() == Some(MoveRowKind::Restore) {
                    format!("the data is unchanged; run `dunlin volume move {volume} --cancel` before another try")
                } else if row.handed_over {
                    format!(
                        "{} keeps trying; `dunlin volume home {volume} {}` returns to the old copy",
                        row.to, row.from
                    )
                } else {
                    format!("correct that and repeat the command, or run `dunlin volume move {volume} --cancel`")
                };
                return Err(Failure::new(Kind::Failed, problem, remedy));
            }
            let text = cell(&format!("{volume} to {}: {}", row.to, describe(&row.progress)));
            let is_news = last.as_ref().is_none_or(|last| last.progress.detail != row.progress.detail);
            if is_news && !row.progress.detail.is_empty() {
                eprintln!("{text}");
            }
            *line.lock() = text;
            last = Some(row);
            sleep(POLL_INTERVAL);
        }
        Ok(last)
    })
}

fn describe(progress: &MoveProgress) -> String {
    let MoveProgress { state, detail, copied_bytes, total_bytes } = progress;
    match (detail.is_empty(), progress.state()) {
        (false, _) => format!("{state}: {detail}"),
        (true, Some(MoveStatus::Copying)) if copied_bytes < total_bytes => {
            format!("copying, {} of {}", bytes(*copied_bytes), bytes(*total_bytes))
        }
        (true, Some(MoveStatus::Copying)) if *total_bytes > 0 => "copying what has changed".to_owned(),
        (true, _) => state.clone(),
    }
}

/// Says how to remove the data that a move has left at its source.
fn describe_old_copy(volumes: &[String], node: &str) -> String {
    let (folders, named): (Vec<_>, Vec<_>) = volumes.iter().cloned().partition(|it| VolumeName(it.clone()).is_folder());
    let mut steps = Vec::new();
    steps.extend((!named.is_empty()).then(|| format!("run `docker volume rm {}`", named.join(" "))));
    steps.extend(
        (!folders.is_empty()).then(|| format!("delete that of {}, as its DUNLIN-MOVED.txt says,", folders.join(", "))),
    );
    cell(&format!("note: {node} keeps its old copy; once all works, you may {} there", steps.join(" and ")))
}
