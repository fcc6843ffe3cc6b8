//! `dunlin doctor`: prints the agent's checks of this node, with suggested fixes.

use std::process::ExitCode;

use dunlin_api::{CheckRow, RunChecks, Verdict, read_lenient};

use super::CommandResult;
use super::listing::fetch;
use crate::args::Listing;
use crate::client::Client;
use crate::render;

pub(super) fn run(client: &Client, args: &Listing) -> CommandResult {
    let document = fetch(client, RunChecks, args)?;
    let checks = read_lenient::<Vec<CheckRow>>(&document);
    if let Some(address) = client.transport().remote_address().filter(|_| !args.json) {
        eprintln!("these checks are of {address}; run the fixes there");
    }
    if args.json {
        render::json(&document)?;
    } else {
        checks.iter().flat_map(lines).try_for_each(|line| render::print_line(&line))?;
    }
    let fails = checks.iter().any(|check| check.verdict == Verdict::Fail);
    Ok(if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn lines(check: &CheckRow) -> Vec<String> {
    let mut lines = vec![format!("{:<5} {:<14} {}", check.verdict.as_str(), check.check, check.seen)];
    // The remedy of a check that passes is an optional step.
    if !check.remedy.is_empty() && check.verdict != Verdict::Ok {
        lines.push(format!("{:<20} -> {}", "", check.remedy));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_is_printed_below_its_check() {
        let check = |verdict: &str, remedy: &str| {
            lines(&CheckRow {
                check: "disk".into(),
                verdict: verdict.to_owned().into(),
                seen: "full".into(),
                remedy: remedy.into(),
            })
        };
        assert_eq!(check("ok", "add a disk"), ["ok    disk           full"]);
        let failed = check("fail", "make room");
        assert_eq!(failed, ["fail  disk           full", "                     -> make room"]);
    }
}
