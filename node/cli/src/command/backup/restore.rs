//! `dunlin backup restore`: shows the plan, asks, and has the agent carry it out.

use std::io::{IsTerminal as _, stdin};
use std::process::ExitCode;

use dunlin_api::{BackupRestore, ListBackupTargets, ListMoves, RestoreBackup, RestoreBackupBody};
use dunlin_core::data::backup::summary::shorten_id;
use dunlin_core::text::bytes;

use super::progress::{POLL, with_traffic};
use super::{LONG_TIMEOUT, SHORT_TIMEOUT, locate, remark};
use crate::client::Client;
use crate::command::volume::parse_name;
use crate::command::volume_history::{format_both_times, parse_folder};
use crate::command::{CommandResult, input, volume_move};
use crate::failure::{Failure, Kind};
use crate::render::table::cell;
use crate::times::RestoreTime;
use crate::{args, render};

pub(super) fn run(client: &Client, args: &args::BackupRestore) -> CommandResult {
    let body = RestoreBackupBody {
        backup: args.backup.clone(),
        until_ms: args.at.as_ref().map(RestoreTime::resolve).transpose()?,
        stack: args.stack.clone(),
        volume: args.volume.as_deref().map(|name| parse_name(name).0),
        with_group: args.with_group,
        to: args.to.as_deref().map(parse_folder),
        nodes: args.node.iter().map(|pair| parse_pair(pair)).collect::<Result<_, _>>()?,
        dry_run: true,
        location: locate(client, args.target.as_deref(), &args.access)?,
    };
    let json = args.access.json;
    let plan = client.send(RestoreBackup, &body, SHORT_TIMEOUT)?;
    let is_empty = plan.stacks.is_empty() && plan.data.is_empty() && plan.settings.is_empty();
    if !json {
        print_plan(&plan, is_empty)?;
        remark("not in the backup: ", plan.backup.left_out.iter().filter(|_| args.all));
    } else if args.dry_run || is_empty {
        render::json(&plan)?;
    }
    if args.dry_run || is_empty {
        return Ok(ExitCode::SUCCESS);
    }
    if !args.yes && args.to.is_none() {
        if json || !stdin().is_terminal() {
            return Err(Failure::usage("nothing is restored yet", "confirm the plan with --yes"));
        }
        input::confirm("Restore this?")?;
    }

    let body = RestoreBackupBody { backup: Some(plan.backup.id), nodes: plan.nodes, dry_run: false, ..body };
    let before = body.volume.as_ref().map(|name| volume_move::find_home(client, name)).transpose()?.flatten();
    let title = format!("restoring {} of data", bytes(plan.data.iter().map(|data| data.bytes).sum()));
    let result = with_traffic(client, &body.location.target, &title, || fetch(client, &body))?;
    if let Some((order, before)) = result.order.as_ref().zip(before) {
        volume_move::wait_for_restore(client, &before, order)?;
    }
    if json {
        render::json(&result)?;
    }
    remark("note: ", result.notes.iter().filter(|note| !plan.notes.contains(note)));
    if !result.errors.is_empty() {
        remark("failed: ", &result.errors);
        let remedy = "run it again for the rest; --backup takes an earlier backup";
        return Err(Failure::new(Kind::Failed, "the restore is incomplete", remedy));
    }
    if !json {
        render::print_line(&match &body.to {
            Some(folder) => {
                let host = result.data.first().and_then(|data| data.node.as_deref()).unwrap_or("the agent's host");
                cell(&format!("restored to {folder} on {host}"))
            }
            None if result.stacks.is_empty() => "restored".to_owned(),
            None => "restored; `dunlin services` shows which services start, and which stay stopped".to_owned(),
        })?;
    }
    if !result.stacks.is_empty() && body.nodes.iter().any(|(old, new)| old != new) {
        eprintln!("note: if your Compose files name the old nodes, change that before you deploy them again");
    }
    if args.all && client.get(ListBackupTargets)?.is_empty() {
        let target = &body.location.target;
        eprintln!("note: this cluster makes no backups yet; go on with: dunlin backup add {target} --key-file FILE");
    }
    Ok(ExitCode::SUCCESS)
}

/// Sends the request. For a volume in use, it then waits until the order has ended or has something to report.
fn fetch(client: &Client, body: &RestoreBackupBody) -> Result<BackupRestore, Failure> {
    let result = client.send(RestoreBackup, body, LONG_TIMEOUT)?;
    if let Some((order, volume)) = result.order.as_ref().zip(body.volume.as_ref()) {
        let client = client.at_least(Some(order.hlc));
        while client.get(ListMoves)?.iter().any(|row| row.volumes.contains(volume) && row.progress.detail.is_empty()) {
            std::thread::sleep(POLL);
        }
    }
    Ok(result)
}

fn parse_pair(pair: &str) -> Result<(String, String), Failure> {
    let invalid = || Failure::usage(cell(&format!("--node {pair}: expected OLD=NEW")), "--node oslo=bergen");
    pair.split_once('=').map(|(old, new)| (old.to_owned(), new.to_owned())).ok_or_else(invalid)
}

fn print_plan(plan: &BackupRestore, is_empty: bool) -> Result<(), Failure> {
    let backup = &plan.backup;
    let at = backup.at_ms.unwrap_or_default();
    let id = shorten_id(&backup.id);
    let cluster = shorten_id(&backup.cluster);
    let mut lines =
        vec![format!("backup {id} of {} ({} ago), by cluster {cluster}", format_both_times(at), render::age(at))];
    let renamed = plan.nodes.iter().filter(|(old, new)| old != new && !is_empty);
    lines.extend(renamed.map(|(old, new)| format!("  node     {old} becomes {new}")));
    lines.extend(plan.settings.iter().map(|setting| format!("  setting  {setting}")));
    lines.extend(plan.images.iter().map(|image| format!("  image    {image}")));
    for data in &plan.data {
        let node = data.node.as_deref().unwrap_or_default();
        let details = format!("{}, {} old", bytes(data.bytes), render::age(data.at_ms));
        lines.push(format!("  data     {} on {node} ({details})", data.volumes.join(", ")));
    }
    lines.extend(plan.stacks.iter().map(|stack| format!("  stack    {stack}")));
    lines.extend(is_empty.then(|| "nothing to restore: the cluster lacks none of it".to_owned()));
    lines.iter().try_for_each(|line| render::print_line(&cell(line)))?;
    remark("warning: the backup is incomplete: ", &backup.faults);
    remark("note: ", &plan.notes);
    Ok(())
}
