//! `dunlin backup`: the targets of backups, and the backups at them.

mod progress;
mod restore;

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{
    AddBackupTarget, AddLimitedBackupTarget, BackupCheck, BackupLocation, BackupRow, BackupTargetBody, BackupTargetRow,
    CheckBackups, DeleteBackup, GetStatus, LimitedBackupTargetBody, ListBackupTargets, ListBackups, MakeBackup,
    Password, RemoveBackupTarget,
};
use dunlin_core::data::backup::summary::shorten_id;
use dunlin_core::query::BackupTargetState;
use dunlin_core::text::{bytes, listed, span};

use self::progress::with_traffic;
use super::volume_history::format_time;
use super::{CommandResult, write};
use crate::args::{Backup, BackupAccess, BackupAdd};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell, size};
use crate::{render, saved_text};

/// The time for a few requests to a target, and for work on all its data.
const SHORT_TIMEOUT: Duration = Duration::from_mins(10);
const LONG_TIMEOUT: Duration = Duration::from_hours(30 * 24);
/// The most bytes of a key.
const MAX_KEY: usize = 4_096;

pub(super) fn run(client: &Client, args: &Backup) -> CommandResult {
    match args {
        Backup::Add(args) => return add(client, args),
        Backup::Now { name, json } => return back_up(client, choose_target(client, name.as_deref())?, *json),
        Backup::Check { target, access } => return check(client, target.as_deref(), access),
        Backup::Restore(args) => return restore::run(client, args),
        Backup::Ls { target: None, access: BackupAccess { key_file: None, on: None, region: None, json } } => {
            let rows = client.get(ListBackupTargets)?;
            if *json { render::json(&rows) } else { print_targets(&rows) }?;
        }
        Backup::Ls { target, access } => {
            let rows = client.send(ListBackups, &locate(client, target.as_deref(), access)?, SHORT_TIMEOUT)?;
            if access.json { render::json(&rows) } else { print_backups(&rows, &client.get(GetStatus)?.node.cluster) }?;
            remark_on_damage(client, target.as_deref())?;
        }
        Backup::Rm { name, backup: None, json } => {
            let written = client.call(RemoveBackupTarget { id: name.clone() }, SHORT_TIMEOUT)?;
            return write::report(&written, &format!("{name} removed; its backups stay, and need your key"), *json);
        }
        Backup::Rm { name, backup, json } => {
            let id = client.call(DeleteBackup { id: name.clone(), backup: backup.clone() }, LONG_TIMEOUT)?;
            if *json { render::json(&id) } else { render::print_line(&format!("deleted {}", shorten_id(&id))) }?;
            remark_on_damage(client, Some(name))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the damage that the last check of a target has found.
fn remark_on_damage(client: &Client, target: Option<&str>) -> Result<(), Failure> {
    for row in client.get(ListBackupTargets)?.iter().filter(|row| row.state() == Some(BackupTargetState::Damaged)) {
        if target.is_none_or(|target| target == row.name || target == row.location) {
            remark(&format!("until `dunlin backup check` passes, {} ", row.name), row.problems.first());
        }
    }
    Ok(())
}

fn choose_target(client: &Client, named: Option<&str>) -> Result<String, Failure> {
    if let Some(named) = named {
        return Ok(named.to_owned());
    }
    match &client.get(ListBackupTargets)?.into_iter().map(|row| row.name).collect::<Vec<_>>()[..] {
        [] => Err(Failure::usage("the cluster has no backup target", "add one, or give its path or URL")),
        [only] => Ok(only.clone()),
        all => Err(Failure::usage("the cluster has several backup targets", format!("name one of {}", all.join(", ")))),
    }
}

/// Describes a target by the options. The environment counts only for a path or URL, since a name has stored values.
fn locate(client: &Client, target: Option<&str>, args: &BackupAccess) -> Result<BackupLocation, Failure> {
    let target = choose_target(client, target)?;
    let variable = |name: &str| {
        let value = std::env::var(name).ok().filter(|_| target.contains(['/', ':']))?;
        Some(value.trim().to_owned()).filter(|value| !value.is_empty())
    };
    let is_bucket = !target.starts_with('/');
    if is_bucket && variable("AWS_SESSION_TOKEN").is_some() {
        return Err(Failure::usage(
            "temporary credentials would expire",
            "unset AWS_SESSION_TOKEN, and use an access key",
        ));
    }
    let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
    let key = args.key_file.as_deref().map(read_key).transpose()?;
    Ok(BackupLocation {
        node: args.on.clone(),
        key: key.or_else(|| variable("DUNLIN_BACKUP_KEY")).map(Password),
        region: args.region.clone().or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION")),
        credentials: variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY").map(Password)),
        target: match endpoint.zip(target.strip_prefix("s3://")) {
            Some((endpoint, path)) => format!("s3:{endpoint}/{path}"),
            None => target,
        },
    })
}

fn read_key(path: &Path) -> Result<String, Failure> {
    let text = if path == "-" {
        saved_text::read_value(io::stdin())
    } else {
        File::open(path).and_then(saved_text::read_value)
    };
    let text = text.map_err(|error| Failure::failed(format!("cannot read {}: {error}", path.display())))?;
    parse_key(&text).ok_or_else(|| {
        Failure::usage(
            format!("{} does not hold a key", path.display()),
            "it must have one line of ASCII: only the key",
        )
    })
}

fn parse_key(text: &str) -> Option<String> {
    let key = text.trim();
    let is_valid = (1..=MAX_KEY).contains(&key.len()) && key.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    is_valid.then(|| key.to_owned())
}

/// Prints sentences on standard error, each after a prefix.
fn remark<'a>(prefix: &str, sentences: impl IntoIterator<Item = &'a String>) {
    for sentence in sentences {
        eprintln!("{prefix}{}", cell(sentence));
    }
}

fn add(client: &Client, args: &BackupAdd) -> CommandResult {
    let body = BackupTargetBody {
        location: locate(client, Some(&args.target), &args.access)?,
        name: args.name.clone(),
        schedule: args.schedule.clone(),
        timezone: args.timezone.clone(),
        keep_last: args.keep_last,
        keep_hourly: args.keep_hourly,
        keep_daily: args.keep_daily,
        keep_weekly: args.keep_weekly,
        keep_monthly: args.keep_monthly,
    };
    let added = match args.limit_upload {
        Some(upload_limit) => {
            let body = LimitedBackupTargetBody { settings: body, upload_limit };
            client.send(AddLimitedBackupTarget, &body, SHORT_TIMEOUT)?
        }
        None => client.send(AddBackupTarget, &body, SHORT_TIMEOUT)?,
    };
    if args.access.json {
        render::json(&added)?;
        return Ok(write::code(&added.written));
    }
    let BackupTargetRow { name, schedule, timezone, keep, left_out, .. } = &added.target;
    write::print_remarks(&added.written);
    remark("not in the backups: ", left_out);
    eprintln!("{name} gets a backup now and at `{schedule}` ({timezone}), and keeps {keep}");
    remark_on_limit(&added.target);
    if let Some(key) = &added.key {
        eprintln!("Store this key outside the cluster. It is shown only once, and nothing can be restored without it:");
        render::print_line(&key.0)?;
    }
    Ok(write::code(&added.written))
}

fn remark_on_limit(target: &BackupTargetRow) {
    if target.upload_limit > 0 {
        eprintln!("each host uploads to {} with at most {:.1} Mbit/s", target.name, target.upload_limit as f64 / 125e3);
    }
}

fn count_bytes(backup: &BackupRow) -> u64 {
    backup.data.iter().map(|data| data.bytes).sum()
}

fn back_up(client: &Client, name: String, json: bool) -> CommandResult {
    let make = || client.call(MakeBackup { id: name.clone() }, LONG_TIMEOUT);
    let run = with_traffic(client, &name, "backing up, even after Ctrl-C", make)?;
    let backup = &run.backup;
    let id = shorten_id(&backup.id);
    if json {
        render::json(&run)?;
    } else {
        remark("not in the backups: ", &backup.left_out);
        let added = bytes(run.added_bytes);
        render::print_line(&format!(
            "backup {id} has {} of volumes and folders, and has uploaded {added} for them",
            bytes(count_bytes(backup))
        ))?;
    }
    if !backup.faults.is_empty() {
        remark("incomplete: ", &backup.faults);
        return Err(Failure::new(
            Kind::Failed,
            format!("backup {id} is incomplete"),
            "mend that; dunlin then tries again",
        ));
    }
    run.check.as_ref().map_or(Ok(ExitCode::SUCCESS), judge_check)
}

fn check(client: &Client, target: Option<&str>, access: &BackupAccess) -> CommandResult {
    let body = locate(client, target, access)?;
    let check = with_traffic(client, &body.target, "checking", || client.send(CheckBackups, &body, LONG_TIMEOUT))?;
    if access.json {
        render::json(&check)?;
    } else if check.damage.is_empty() && check.backups > 0 {
        let plural = if check.backups == 1 { "" } else { "s" };
        render::print_line(&format!("no damage in {} backup{plural} ({})", check.backups, bytes(check.read_bytes)))?;
    }
    judge_check(&check)
}

fn judge_check(check: &BackupCheck) -> CommandResult {
    remark("damage: ", &check.damage);
    if check.backups == 0 {
        Err(Failure::new(Kind::Failed, "the target has no backups", "dunlin backup now"))
    } else if check.damage.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        let remedy = "`dunlin backup now`, and check again; `dunlin backup rm NAME --backup ID` deletes a backup";
        Err(Failure::new(Kind::Failed, "the target is damaged", remedy))
    }
}

fn print_targets(rows: &[BackupTargetRow]) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "STATE", "LAST", "NEXT", "SIZE", "KEEPS", "LOCATION"]);
    for row in rows {
        let last = row.last_ms.map_or_else(|| "never".to_owned(), |at| format!("{} ago", render::age(at)));
        let next = row
            .next_ms
            .filter(|_| row.state() != Some(BackupTargetState::Running))
            .and_then(|at| at.checked_sub(render::now_ms()));
        let next = next.map_or_else(|| "now".to_owned(), |ms| format!("in {}", span(ms / 1_000)));
        let location =
            row.node.as_ref().map_or_else(|| row.location.clone(), |node| format!("{} on {node}", row.location));
        let size = size(row.stored_bytes);
        table.row([&row.name, &row.state, &last, &next, &size, &row.keep, &location].map(|text| cell(text)).into());
    }
    table.print("nothing is backed up; add a bucket or a folder with: dunlin backup add TARGET")?;
    for row in rows {
        remark(&format!("{} ", row.name), &row.problems);
        remark_on_limit(row);
    }
    remark("not in the backups: ", rows.iter().take(1).flat_map(|row| &row.left_out));
    Ok(())
}

fn print_backups(rows: &[BackupRow], cluster: &str) -> Result<(), Failure> {
    let mut table = Table::new(&["BACKUP", "TIME", "AGE", "CLUSTER", "SAVED", "SIZE", "STACKS", "DATA"]);
    for row in rows {
        let state = match row.at_ms {
            None => "unreadable",
            Some(_) if row.faults.is_empty() => "complete",
            Some(_) => "incomplete",
        };
        table.row(vec![
            cell(shorten_id(&row.id)),
            row.at_ms.map(format_time).unwrap_or_default(),
            row.at_ms.map(render::age).unwrap_or_default(),
            cell(shorten_id(&row.cluster)),
            state.to_owned(),
            size(count_bytes(row)),
            cell(&listed(row.stacks.clone())),
            cell(&listed(row.data.iter().flat_map(|data| data.volumes.clone()).collect())),
        ]);
    }
    table.print("the target has no backups yet")?;
    if rows.iter().any(|row| row.at_ms.is_some() && row.cluster != cluster) {
        eprintln!("note: the target has backups of another cluster; this one is {}", shorten_id(cluster));
    }
    for row in rows {
        remark(&format!("{} is incomplete: ", shorten_id(&row.id)), &row.faults);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_one_line_of_ascii() {
        assert_eq!(parse_key(" a1 ").as_deref(), Some("a1"));
        for text in [" ", "my key:\na1", "ä1", &"a".repeat(MAX_KEY + 1)] {
            assert_eq!(parse_key(text), None);
        }
    }
}
