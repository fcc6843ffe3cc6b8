//! `--wait` of `deploy` and `restart`: polls the agent until every replica is ready and every job is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use dunlin_agent::api::types::WrittenBody;
use dunlin_compose::Project;
use dunlin_gossip::model::{FailureAction, ServiceName};

use super::listing::after;
use super::output::patiently;
use super::{image, rollout};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::cell;
use crate::rows::{RolloutRow, ServiceRow, StackRow};

/// Pause between two looks while waiting.
const LOOK: Duration = Duration::from_millis(50);
/// Pause between two looks at the images on their way. Each asks other nodes.
const LOOK_AT_IMAGES: Duration = Duration::from_secs(1);
/// The longest pause between two looks, however long a look takes.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A deploy, or a new start, that is waited for.
#[derive(Debug)]
pub(super) struct Awaited {
    stack: String,
    /// Its services, each with the time for which failures count once it is ready: none where they never do.
    services: BTreeMap<String, Duration>,
}

/// Something that is waited for.
#[derive(Debug)]
struct Open {
    /// What, and how far it is.
    text: String,
    /// The command that says why.
    see: &'static str,
}

impl Awaited {
    pub(super) fn new(stack: &str, project: &Project) -> Self {
        let monitor = |name: &ServiceName| {
            let update = project.policies.get(name).map(|policy| policy.update);
            let update = update.filter(|update| update.on_failure != FailureAction::Retry);
            update.map_or(Duration::ZERO, |update| update.monitor)
        };
        let services = project.services.keys().map(|name| (format!("{stack}/{name}"), monitor(name))).collect();
        Self { stack: stack.to_owned(), services }
    }

    /// The same of services that are there, each stack by itself.
    ///
    /// # Errors
    /// The agent does not say for how long their failures count.
    pub(super) fn restarted(client: &Client, hlc: u64, services: &[String]) -> Result<Vec<Self>, Failure> {
        let rollouts = fetch_rollouts(client, hlc)?;
        let mut stacks: BTreeMap<&str, BTreeMap<String, Duration>> = BTreeMap::new();
        for service in services {
            let stack = service.split_once('/').map_or("", |(stack, _)| stack);
            let monitor = rollouts.get(service).map_or(0, |row| row.monitor_ms);
            stacks.entry(stack).or_default().insert(service.clone(), Duration::from_millis(monitor));
        }
        Ok(stacks.into_iter().map(|(stack, services)| Self { stack: stack.to_owned(), services }).collect())
    }

    /// Waits until every replica is ready at the new revision, no failure counts any more, and every job is complete.
    ///
    /// # Errors
    /// Something has failed or went back, another write has overtaken this one, or time is up.
    pub(super) fn wait(
        &self,
        client: &Client,
        written: &WrittenBody,
        started: Instant,
        within: Duration,
    ) -> Result<(), Failure> {
        let show = std::io::stderr().is_terminal();
        let (mut shown, mut ready_at) = (String::new(), None);
        let (mut images, mut images_at) = (Vec::new(), Instant::now());
        loop {
            let looked = Instant::now();
            let (open, monitor) = self.look(client, written)?;
            // An agent of many services has more to do than to answer this.
            let pause = (looked.elapsed() * 4).clamp(LOOK, LONGEST_PAUSE);
            ready_at = if open.is_empty() { ready_at.or_else(|| Some(Instant::now())) } else { None };
            if ready_at.is_some_and(|at| at.elapsed() >= monitor) {
                eprintln!("all ready or complete after {:.2} s", started.elapsed().as_secs_f64());
                return Ok(());
            }
            if (show && images_at.elapsed() >= LOOK_AT_IMAGES) || started.elapsed() > within {
                (images, images_at) = (self.describe_transfers(client), Instant::now());
            }
            let texts: Vec<&str> = open.iter().map(|open| &open.text).chain(&images).map(String::as_str).collect();
            let line = if open.is_empty() { format!("{monitor:?} without a failure") } else { texts.join(", ") };
            // How long failures count is known before, and comes on top.
            if !open.is_empty() && started.elapsed() > within {
                let what = format!("not ready in time: {line}");
                return Err(Failure::new(Kind::TimedOut, what, self.whom_to_ask(&open)));
            }
            if show && line != shown {
                eprintln!("waiting for {line}");
                shown = line;
            }
            std::thread::sleep(pause);
        }
    }

    /// What is waited for, and for how long failures count once that is nothing.
    ///
    /// # Errors
    /// Something has failed, went back, or will not go on by itself.
    fn look(&self, client: &Client, written: &WrittenBody) -> Result<(Vec<Open>, Duration), Failure> {
        // Before all else: until its end the revisions before may be in force.
        if let Some(text) = wave(client, &self.stack)? {
            return Ok((vec![Open { text, see: "ps" }], Duration::ZERO));
        }
        let hlc = written.hlc;
        let services: Vec<ServiceRow> = patiently(client, &after("services", Some(hlc)))?;
        let services: BTreeMap<&String, &ServiceRow> = services.iter().map(|row| (&row.service, row)).collect();
        let rollouts = fetch_rollouts(client, hlc)?;
        let (mut open, mut longest) = (Vec::new(), Duration::ZERO);
        for (service, monitor) in &self.services {
            // An agent of an older build does not say which revisions it wrote.
            let is_in_force = match written.revisions.get(service) {
                Some(revision) => check_revision(service, revision, hlc, rollouts.get(service))?,
                None => true,
            };
            let Some((row, rollout)) = services.get(service).zip(rollouts.get(service)).filter(|_| is_in_force) else {
                open.push(Open { text: format!("{service} not seen yet"), see: "ps" });
                continue;
            };
            open.extend(still_open(row, rollout)?);
            // Also where the deploy changes nothing: no row says since when it has been ready.
            longest = longest.max(*monitor);
        }
        Ok((open, longest))
    }

    /// How far the images are for which this stack's replicas wait.
    fn describe_transfers(&self, client: &Client) -> Vec<String> {
        let transfers = image::fetch_transfers(client);
        let own =
            transfers.iter().filter(|row| row.replica.split_once('/').is_some_and(|(stack, _)| stack == self.stack));
        own.map(image::describe).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The commands that say why something is still open.
    fn whom_to_ask(&self, open: &[Open]) -> String {
        let commands: BTreeSet<&str> = open.iter().map(|open| open.see).collect();
        let commands = commands.into_iter().map(|command| format!("dunlin {command} {} says why", self.stack));
        commands.collect::<Vec<_>>().join("; ")
    }
}

/// Fetches the rollouts by service, once the agent holds the write with stamp `hlc`.
fn fetch_rollouts(client: &Client, hlc: u64) -> Result<BTreeMap<String, RolloutRow>, Failure> {
    let rows: Vec<RolloutRow> = patiently(client, &after("rollouts", Some(hlc)))?;
    Ok(rows.into_iter().map(|row| (row.service.clone(), row)).collect())
}

/// True if a service is wanted at the revision that the write with stamp `hlc` gave it. False if that is yet to come.
///
/// # Errors
/// A later write has replaced or removed the service.
fn check_revision(service: &str, revision: &str, hlc: u64, rollout: Option<&RolloutRow>) -> Result<bool, Failure> {
    let remedy = "dunlin conflicts shows concurrent writes; deploy again if this version should run";
    let Some(rollout) = rollout else {
        let what = format!("{service} was overtaken: another deploy or `dunlin rm` has removed it");
        return Err(Failure::new(Kind::Failed, what, remedy));
    };
    let asked = &rollout.asked;
    let Some(written) = rollout.written.as_ref().filter(|written| asked != revision && written.hlc >= hlc) else {
        return Ok(asked == revision);
    };
    let by = if written.author.is_empty() { String::new() } else { format!(" by {}", written.author) };
    let what = format!("{service} was overtaken by revision {asked}, written{by} on {}", written.node);
    Err(Failure::new(Kind::Failed, what, remedy))
}

/// What is waited for of a service, by its row and that of its rollout; none if there is nothing left.
///
/// # Errors
/// It has failed, or went back to what it was.
fn still_open(row: &ServiceRow, rollout: &RolloutRow) -> Result<Option<Open>, Failure> {
    match row.kind.as_str() {
        // Its runs come by themselves.
        "cron" => Ok(None),
        "job" | "global-job" => unfinished(row),
        _ => unready(rollout),
    }
}

/// What is waited for of a job.
fn unfinished(row: &ServiceRow) -> Result<Option<Open>, Failure> {
    let (service, state) = (&row.service, &row.state);
    let (wanted, done, failed) = (row.replicas_wanted, row.succeeded, row.failed);
    if state == "failed" {
        let what = format!("{service} has failed: {failed} of {wanted} for good, {done} finished");
        let remedy = format!("dunlin ps and dunlin logs {service} say why; the same deploy again tries it again");
        return Err(Failure::new(Kind::Failed, what, remedy));
    }
    Ok((state != "complete").then(|| Open { text: format!("{service} {done}/{wanted} finished"), see: "ps" }))
}

/// What is waited for of a service that goes on running. Old replicas that are ready beside the new ones say nothing.
fn unready(rollout: &RolloutRow) -> Result<Option<Open>, Failure> {
    let service = &rollout.service;
    if rollout::has_failed(rollout) {
        let what = format!("{service} {}: {}", rollout.state, cell(&rollout.detail));
        return Err(Failure::new(Kind::Failed, what, format!("dunlin rollout status {service}")));
    }
    // A pause by hand holds up nothing that is done.
    if rollout.updated >= rollout.replicas {
        return Ok(None);
    }
    let text = rollout::line(rollout);
    Ok(Some(match rollout.detail.as_str() {
        "" => Open { text, see: "ps" },
        why => Open { text: format!("{text} ({why})"), see: "rollout status" },
    }))
}

/// How the stack's first wave stands, or what is missing here of the deploy that it has come to.
///
/// # Errors
/// It will not go on by itself.
fn wave(client: &Client, stack: &str) -> Result<Option<String>, Failure> {
    let rows: Vec<StackRow> = patiently(client, "stacks")?;
    let Some(row) = rows.into_iter().find(|row| row.stack == stack) else { return Ok(None) };
    let Some(wave) = row.wave else {
        // Another node has ended it, and wrote the deploy for all.
        return Ok((!row.in_force).then(|| format!("the rest of stack {stack}")));
    };
    if wave.stays {
        return Err(Failure::new(
            Kind::Failed,
            wave.text,
            "deploy the corrected file, or this one at once with --activate",
        ));
    }
    Ok(Some(wave.text))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::rows::FromJson as _;

    /// What is waited for, and whom to ask why; or what has failed.
    fn told(open: Result<Option<Open>, Failure>) -> Result<Option<(String, &'static str)>, String> {
        open.map(|open| open.map(|open| (open.text, open.see))).map_err(|failure| failure.what().to_owned())
    }

    #[test]
    fn wait_fails_only_once_a_later_write_replaces_or_removes_the_revision() {
        let check = |asked: &str, written: Value| {
            let rollout = RolloutRow::from_json(&json!({"asked": asked, "written": written}));
            check_revision("s/w", "ours", 7, Some(&rollout)).map_err(|failure| failure.what().to_owned())
        };
        let by_bob = |hlc: u64| json!({"hlc": hlc, "author": "bob", "node": "n2"});
        assert_eq!(check("ours", by_bob(9)), Ok(true), "a scaling keeps the revision");
        assert_eq!(check("old", by_bob(5)), Ok(false), "the end of a first wave is on its way");
        assert_eq!(check("old", Value::Null), Ok(false), "a merge is on its way");
        let overtaken = "s/w was overtaken by revision theirs, written by bob on n2";
        assert_eq!(check("theirs", by_bob(9)), Err(overtaken.to_owned()));
        assert!(check_revision("s/w", "ours", 7, None).is_err_and(|failure| failure.what().contains("removed")));
    }

    #[test]
    fn a_job_is_waited_for_until_its_end() {
        let open = |kind: &str, state: &str| {
            let row = json!({
                "service": "s/j", "kind": kind, "state": state,
                "replicas_wanted": 3, "succeeded": 2, "failed": 1,
            });
            told(still_open(&ServiceRow::from_json(&row), &RolloutRow::default()))
        };
        assert_eq!(open("job", "running"), Ok(Some(("s/j 2/3 finished".to_owned(), "ps"))));
        assert_eq!(open("global-job", "complete"), Ok(None));
        assert!(open("job", "failed").is_err_and(|what| what.contains("1 of 3 for good")));
        assert_eq!(open("cron", "running"), Ok(None));
    }

    #[test]
    fn a_service_is_waited_for_until_its_rollout_is_over() {
        let open = |state: &str, updated: u32, detail: &str| {
            let rollout =
                json!({"service": "s/w", "state": state, "updated": updated, "replicas": 2, "detail": detail});
            let row = json!({"service": "s/w", "kind": "service", "ready": 2, "updated": 2});
            told(still_open(&ServiceRow::from_json(&row), &RolloutRow::from_json(&rollout)))
        };
        // Two are ready and two are new, but only one is both.
        assert_eq!(open("updating", 1, ""), Ok(Some(("s/w updating 1/2".to_owned(), "ps"))));
        let waits = ("s/w canary 1/2 (promote it)".to_owned(), "rollout status");
        assert_eq!(open("canary", 1, "promote it"), Ok(Some(waits)));
        assert!(open("rolling-back", 1, "it failed").is_ok_and(|open| open.is_some()));
        assert_eq!([open("done", 2, ""), open("paused", 2, "by hand")], [Ok(None), Ok(None)]);
        for state in ["rolled-back", "failed"] {
            assert!(open(state, 2, "code 1").is_err_and(|what| what.contains("code 1")), "{state}");
        }
    }
}
