//! `dunlin volume protect`, `promote` and `check`: the second copy of data.

use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{CheckCopy, Promoted, PromotionBody, ProtectionBody, SetProtection, StartPromotion};
use dunlin_gossip::model::ProtectionLevel;

use super::volume::parse_name;
use super::{CommandResult, volume_move, write};
use crate::args::{Level, VolumePromote, VolumeProtect};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::cell;
use crate::render::{self, progress, span};

/// The time for asking all nodes about their copies, and for a write.
pub(super) const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for a request that reads all data of a group.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

const COSTS_OF_FAILOVER: [&str; 3] = [
    "- a takeover can lack the last writes; the old host keeps them for you once it is back",
    "- the services pause whenever their host cannot reach a majority of the nodes for 9 s",
    "- the standby also takes over if their host's agent crashes, and is not back within 7 s",
];

pub(super) fn protect(client: &Client, args: &VolumeProtect) -> CommandResult {
    let name = args.name.as_deref().map(parse_name);
    let subject = name.as_ref().map_or_else(|| "the cluster's data".to_owned(), |name| name.describe());
    let (level, done) = match (args.level, &args.on) {
        (Level::Off, Some(_)) => {
            return Err(Failure::new(Kind::Usage, "--on names a standby, and the level off has none", "remove --on"));
        }
        (Level::Off, None) => {
            (ProtectionLevel::Off, format!("{subject} has one copy; its history expires within 7 days"))
        }
        (Level::Standby, _) => (ProtectionLevel::Standby, format!("{subject} gets a standby; see `dunlin volume ls`")),
        (Level::Failover, _) => {
            (ProtectionLevel::Failover, format!("{subject} gets a standby that takes over; see `dunlin volume ls`"))
        }
    };
    let body = ProtectionBody { level, volume: name.map(|name| name.0), standby: args.on.clone() };
    let code = write::report(&client.send(SetProtection, &body, SURVEY_TIMEOUT)?, &done, args.json)?;
    if level == ProtectionLevel::Failover && !args.json {
        COSTS_OF_FAILOVER.into_iter().try_for_each(render::print_line)?;
    }
    Ok(code)
}

pub(super) fn promote(client: &Client, args: &VolumePromote) -> CommandResult {
    let name = parse_name(&args.name);
    let before = volume_move::find_home(client, &name.0)?.unwrap_or_default();
    let body = PromotionBody {
        force: args.force,
        volume: name.0.clone(),
        without: args.without.iter().map(|it| parse_name(it).0).collect(),
    };
    let promoted = client.send(StartPromotion, &body, SURVEY_TIMEOUT)?;
    let client = client.at_least(Some(promoted.written.hlc));
    let volumes = volume_move::wait_for_renewal(&client, &before, |after| after.node == promoted.to)?;
    for warning in &promoted.written.warnings {
        eprintln!("warning: {}", cell(warning));
    }
    for note in &promoted.written.notes {
        eprintln!("note: {}", cell(note));
    }
    if args.json {
        render::json(&promoted)?;
    } else {
        render::print_line(&cell(&format!("{} is now the home of {}", promoted.to, volumes.join(", "))))?;
        render::print_line(&cell(&describe_loss(&promoted)))?;
        render::print_line(&cell(&format!(
            "if {} returns with them, it keeps them as a point of history",
            promoted.from
        )))?;
    }
    Ok(write::code(&promoted.written))
}

fn describe_loss(Promoted { from, behind_ms, down_for_ms, .. }: &Promoted) -> String {
    let age = span(behind_ms.div_ceil(1_000));
    let lost = match down_for_ms {
        Some(down_for) => {
            format!(
                "up to {} of writes before {from} was found down",
                span(behind_ms.saturating_sub(*down_for).div_ceil(1_000))
            )
        }
        None => "all later writes".to_owned(),
    };
    format!("its copy was {age} old, so it lacks {lost}")
}

pub(super) fn check(client: &Client, name: &str, json: bool) -> CommandResult {
    let name = parse_name(name);
    let call = || client.call(CheckCopy { id: name.0.clone() }, READ_TIMEOUT);
    let checked = progress::with_progress(|| format!("comparing both copies of {name}"), call)?;
    if json {
        render::json(&checked)?;
    }
    if let Some(difference) = checked.difference {
        let problem = cell(&format!("the copy on {} was wrong: {difference}", checked.standby));
        return Err(Failure::new(Kind::Failed, problem, "dunlin is repairing it; repeat the check to confirm that"));
    }
    if !json {
        render::print_line(&cell(&format!(
            "{} has a correct copy of {}",
            checked.standby,
            checked.volumes.join(", ")
        )))?;
    }
    Ok(ExitCode::SUCCESS)
}
