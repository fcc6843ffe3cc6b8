//! `--wait` of `deploy` and `restart`: waits until every replica is ready and every job is complete.

mod uptime;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, RolloutRow, ServiceRow, StackRow, Topic, WrittenBody};
use dunlin_compose::Project;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{FailureAction, ServiceName};
use uptime::Uptimes;

use super::watch::{TICK, Watch};
use super::{image, last_lines, rollout};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::replica;
use crate::render::table::cell;

/// The polling interval for image transfers. Each poll queries other nodes.
const IMAGE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that has been restarted so often and is down again counts as failing.
const MAX_RESTARTS: u32 = 3;
/// The most image transfers that one line describes.
const MAX_TRANSFERS: usize = 3;

/// A deploy or restart of one stack to wait for.
#[derive(Debug)]
pub(super) struct StackWait {
    stack: String,
    /// The `monitor` period of each service: how long it can still fail once it is ready. Zero if failures do not
    /// count.
    services: BTreeMap<String, Duration>,
    /// True if a replica that [is failing](is_failing) ends the wait.
    gives_up_early: bool,
}

/// A condition that is not met yet.
#[derive(Debug)]
struct Pending {
    /// The condition and its progress.
    text: String,
    /// The `dunlin` subcommand that shows the cause.
    see: &'static str,
}

/// The state of a wait at one moment.
#[derive(Default)]
struct Progress {
    open: Vec<Pending>,
    /// The `monitor` period that starts once no condition is open.
    monitor: Duration,
    /// The replicas of the services that should keep running, at their new revisions.
    replicas: Vec<AllocationRow>,
    /// The jobs that are not complete.
    open_jobs: Vec<String>,
}

impl StackWait {
    pub(super) fn new(stack: &str, project: &Project) -> Self {
        let monitor = |name: &ServiceName| {
            let update = project.policies.get(name).map(|policy| policy.update);
            let update = update.filter(|update| update.on_failure != FailureAction::Retry);
            update.map_or(Duration::ZERO, |update| update.monitor)
        };
        let services = project.services.keys().map(|name| (format!("{stack}/{name}"), monitor(name))).collect();
        Self { stack: stack.to_owned(), services, gives_up_early: false }
    }

    /// Makes the wait fail as soon as a replica is unhealthy or keeps crashing, as Docker Compose's does.
    pub(super) fn giving_up_early(self) -> Self {
        Self { gives_up_early: true, ..self }
    }

    /// Creates one wait per stack for services that a write has changed.
    ///
    /// # Errors
    /// The agent does not return the services' rollouts.
    pub(super) fn for_restart(client: &Client, hlc: u64, services: &[String]) -> Result<Vec<Self>, Failure> {
        let rollouts = rollouts_by_service(&mut Watch::new(client, &[Topic::Rollouts], Some(hlc)))?;
        let mut stacks: BTreeMap<&str, BTreeMap<String, Duration>> = BTreeMap::new();
        for service in services {
            let stack = service.split_once('/').map_or("", |(stack, _)| stack);
            let monitor = rollouts.get(service).map_or(0, |row| row.monitor_ms);
            stacks.entry(stack).or_default().insert(service.clone(), Duration::from_millis(monitor));
        }
        let wait = |(stack, services): (&str, _)| Self { stack: stack.to_owned(), services, gives_up_early: false };
        Ok(stacks.into_iter().map(wait).collect())
    }

    /// Waits until every replica is ready at the new revision, the `monitor` period is over, and every job is complete.
    /// Each replica must also [keep running](uptime). After a failure, prints the last output.
    ///
    /// # Errors
    /// A job or rollout failed or was rolled back, another write superseded this one, or the timeout expired.
    pub(super) fn wait(
        &self,
        client: &Client,
        written: &WrittenBody,
        started: Instant,
        within: Duration,
    ) -> Result<(), Failure> {
        let services = || self.services.keys().cloned().collect();
        self.watch(client, written, started, within).inspect_err(|_| last_lines::show_services(client, services()))
    }

    fn watch(&self, client: &Client, written: &WrittenBody, started: Instant, within: Duration) -> Result<(), Failure> {
        let period = uptime::period();
        let mut uptimes = Uptimes::new(period, Hlc(written.hlc).wall());
        let show = std::io::stderr().is_terminal();
        let mut shown = String::new();
        let mut ready_at = None;
        let mut images = Vec::new();
        let mut images_at = Instant::now();
        let topics = &[Topic::Stacks, Topic::Services, Topic::Rollouts, Topic::Allocations];
        let prefix = format!("{}/", self.stack);
        let mut watch = Watch::new(client, topics, Some(written.hlc))
            .with_filter(move |row| row["replica"].as_str().is_none_or(|replica| replica.starts_with(&prefix)));
        loop {
            let Progress { mut open, monitor, replicas, open_jobs } = self.check(&mut watch, written)?;
            for line in uptimes.describe_new_restarts(&replicas) {
                eprintln!("{line}");
            }
            let young = uptimes.find_young(&replicas, Instant::now());
            ready_at = if open.is_empty() { ready_at.or_else(|| Some(Instant::now())) } else { None };
            // The period has a known length, so one of them does not count against the timeout.
            let within = if open.is_empty() { within + period } else { within };
            if open.is_empty() {
                let watched = |service| Pending { text: format!("{service} to run for {period:?}"), see: "ps" };
                open.extend(young.into_iter().map(watched));
            }
            if open.is_empty() && ready_at.is_some_and(|at| at.elapsed() >= monitor) {
                eprintln!("all ready or complete after {:.2} s", started.elapsed().as_secs_f64());
                return Ok(());
            }
            if (show && images_at.elapsed() >= IMAGE_POLL_INTERVAL) || started.elapsed() > within {
                images = self.describe_transfers(client);
                images_at = Instant::now();
            }
            let texts: Vec<&str> = open.iter().map(|open| &open.text).chain(&images).map(String::as_str).collect();
            let line = if open.is_empty() { format!("{monitor:?} without a failure") } else { texts.join(", ") };
            // The `monitor` period has a known length and does not count against the timeout.
            if !open.is_empty() && started.elapsed() > within {
                let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
                rows.retain(|row| open_jobs.contains(&row.service));
                if let Some(failure) = rows.iter().find_map(describe_retried_job) {
                    return Err(failure);
                }
                let what = format!("not ready in time: {line}");
                return Err(Failure::new(Kind::TimedOut, what, self.suggest_commands(&open)));
            }
            if show && line != shown {
                eprintln!("waiting for {line}");
                shown = line;
            }
            watch.wait(TICK)?;
        }
    }

    /// Looks at the current rows.
    ///
    /// # Errors
    /// A job or rollout failed, was rolled back, or cannot continue by itself.
    fn check(&self, watch: &mut Watch, written: &WrittenBody) -> Result<Progress, Failure> {
        // Check the first wave first: until it ends, the previous revisions may still be active.
        if let Some(text) = describe_wave(watch, &self.stack)? {
            return Ok(Progress { open: vec![Pending { text, see: "ps" }], ..Progress::default() });
        }
        let hlc = written.hlc;
        let services: Vec<ServiceRow> = watch.rows(Topic::Services)?;
        let services: BTreeMap<&String, &ServiceRow> = services.iter().map(|row| (&row.service, row)).collect();
        let rollouts = rollouts_by_service(watch)?;
        let mut open = Vec::new();
        let mut longest = Duration::ZERO;
        let mut open_jobs = Vec::new();
        let mut lasting = BTreeMap::new();
        for (service, monitor) in &self.services {
            // An older agent does not report which revisions it wrote.
            let is_in_force = match written.revisions.get(service) {
                Some(revision) => check_revision(service, revision, hlc, rollouts.get(service))?,
                None => true,
            };
            let Some((row, rollout)) = services.get(service).zip(rollouts.get(service)).filter(|_| is_in_force) else {
                open.push(Pending { text: format!("{service} not seen yet"), see: "ps" });
                continue;
            };
            open.extend(pending_condition(row, rollout)?);
            if !matches!(row.kind.as_str(), "cron" | "job" | "global-job") {
                lasting.insert(service, rollout);
            } else if row.kind != "cron" && row.state != "complete" {
                open_jobs.push(service.clone());
            }
            // The period applies even if the deploy changes nothing, since the rows do not say since when a service is
            // ready.
            longest = longest.max(*monitor);
        }
        let mut replicas: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        replicas.retain(|row| lasting.get(&row.service).is_some_and(|rollout| rollout.asked == row.revision));
        // If the rollout reacts to failures, it reports them itself.
        let is_ignored = |row: &&AllocationRow| lasting.get(&row.service).is_some_and(|it| it.monitor_ms == 0);
        if let Some(row) = replicas.iter().filter(is_ignored).find(|row| row.phase == "failed") {
            let what = format!("{} has failed and will not restart: {}", row.replica, cell(&row.detail));
            return Err(Failure::new(Kind::Failed, what, format!("dunlin logs {}", row.replica)));
        }
        if let Some(row) = replicas.iter().find(|row| self.gives_up_early && is_failing(row)) {
            let what = format!("{} is {}: {}", row.replica, replica::state(row), cell(&row.detail));
            return Err(Failure::new(Kind::Failed, what, format!("dunlin logs {}", row.replica)));
        }
        Ok(Progress { open, monitor: longest, replicas, open_jobs })
    }

    /// Describes the image transfers that this stack's replicas wait for.
    fn describe_transfers(&self, client: &Client) -> Vec<String> {
        let transfers = image::fetch_transfers(client);
        let own =
            transfers.iter().filter(|row| row.replica.split_once('/').is_some_and(|(stack, _)| stack == self.stack));
        let texts: BTreeSet<String> = own.map(image::describe).collect();
        let more = (texts.len() > MAX_TRANSFERS).then(|| format!("{} more transfers", texts.len() - MAX_TRANSFERS));
        texts.into_iter().take(MAX_TRANSFERS).chain(more).collect()
    }

    /// Suggests the commands that show why the conditions are not met.
    fn suggest_commands(&self, open: &[Pending]) -> String {
        let commands: BTreeSet<&str> = open.iter().map(|open| open.see).collect();
        let commands = commands.into_iter().map(|command| format!("dunlin {command} {} shows why", self.stack));
        commands.collect::<Vec<_>>().join("; ")
    }
}

/// The end of a wait for the slot of a job, if that has failed and is run again.
fn describe_retried_job(row: &AllocationRow) -> Option<Failure> {
    let exit = row.last_exit.as_ref().filter(|_| row.restarts > 0 && row.phase != "exited")?;
    let times = if row.restarts == 1 { "once".to_owned() } else { format!("{} times", row.restarts) };
    let what = format!("{} has failed {times} and is still being retried: {}", row.service, exit.detail);
    let remedy = format!("dunlin logs {} has its output; with `restart: \"no\"` it runs only once", row.service);
    Some(Failure::new(Kind::TimedOut, what, remedy))
}

/// True if a replica is unhealthy, has failed, or is down again after several restarts.
pub(super) fn is_failing(row: &AllocationRow) -> bool {
    let is_down = matches!(row.phase.as_str(), "pending" | "starting")
        && row.last_exit.as_ref().is_some_and(|exit| exit.code.is_some());
    matches!(row.phase.as_str(), "unhealthy" | "failed") || (is_down && row.restarts >= MAX_RESTARTS)
}

fn rollouts_by_service(watch: &mut Watch) -> Result<BTreeMap<String, RolloutRow>, Failure> {
    let rows: Vec<RolloutRow> = watch.rows(Topic::Rollouts)?;
    Ok(rows.into_iter().map(|row| (row.service.clone(), row)).collect())
}

/// True if the service's desired revision is the one that the write with timestamp `hlc` set. False if that write has
/// not taken effect yet.
///
/// # Errors
/// A later write has replaced or removed the service.
fn check_revision(service: &str, revision: &str, hlc: u64, rollout: Option<&RolloutRow>) -> Result<bool, Failure> {
    let remedy = "dunlin conflicts shows concurrent writes; deploy again if this version should run";
    let Some(rollout) = rollout else {
        let what = format!("{service} was removed by another deploy or by `dunlin rm`");
        return Err(Failure::new(Kind::Failed, what, remedy));
    };
    let asked = &rollout.asked;
    let Some(written) = rollout.written.as_ref().filter(|written| asked != revision && written.hlc >= hlc) else {
        return Ok(asked == revision);
    };
    let by = if written.author.is_empty() { String::new() } else { format!(" by {}", written.author) };
    let what = format!("{service} was superseded by revision {asked}, written{by} on {}", written.node);
    Err(Failure::new(Kind::Failed, what, remedy))
}

/// Returns the unmet condition of a service, if there is one.
///
/// # Errors
/// The service has failed or was rolled back.
fn pending_condition(row: &ServiceRow, rollout: &RolloutRow) -> Result<Option<Pending>, Failure> {
    match row.kind.as_str() {
        // A cron service starts its runs on schedule, so there is nothing to wait for.
        "cron" => Ok(None),
        "job" | "global-job" => pending_job(row),
        _ => pending_rollout(rollout),
    }
}

/// Returns the progress of a job that is not complete.
fn pending_job(row: &ServiceRow) -> Result<Option<Pending>, Failure> {
    let service = &row.service;
    let state = &row.state;
    let wanted = row.replicas_wanted;
    let done = row.succeeded;
    let failed = row.failed;
    if state == "failed" {
        let what = format!("{service} has failed: {failed} of {wanted} slots failed, {done} finished");
        let remedy = format!("dunlin ps and dunlin logs {service} show why; deploy again to retry");
        return Err(Failure::new(Kind::Failed, what, remedy));
    }
    Ok((state != "complete").then(|| Pending { text: format!("{service} {done}/{wanted} finished"), see: "ps" }))
}

/// Returns the progress of an unfinished rollout. Ready replicas of the old revision do not count.
fn pending_rollout(rollout: &RolloutRow) -> Result<Option<Pending>, Failure> {
    let service = &rollout.service;
    if rollout::has_failed(rollout) {
        let what = format!("{service} {}: {}", rollout.state, cell(&rollout.detail));
        return Err(Failure::new(Kind::Failed, what, format!("dunlin rollout status {service}")));
    }
    // A paused rollout counts as finished if all replicas are updated.
    if rollout.updated >= rollout.replicas {
        return Ok(None);
    }
    let text = rollout::line(rollout);
    Ok(Some(match rollout.detail.as_str() {
        "" => Pending { text, see: "ps" },
        why => Pending { text: format!("{text} ({why})"), see: "rollout status" },
    }))
}

/// Describes the stack's first wave, or the full deploy after it if this node has not received all of that yet.
///
/// # Errors
/// The wave cannot continue by itself.
fn describe_wave(watch: &mut Watch, stack: &str) -> Result<Option<String>, Failure> {
    let rows: Vec<StackRow> = watch.rows(Topic::Stacks)?;
    let Some(row) = rows.into_iter().find(|row| row.stack == stack) else { return Ok(None) };
    let Some(wave) = row.wave else {
        // Another node has ended the wave and written the full deploy.
        return Ok((!row.in_force).then(|| format!("the rest of stack {stack}")));
    };
    if wave.stays {
        return Err(Failure::new(
            Kind::Failed,
            wave.text,
            "deploy a corrected file, or apply this one everywhere with --activate",
        ));
    }
    Ok(Some(wave.text))
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;
    use serde_json::{Value, json};

    use super::*;

    /// Converts a result to the condition's text and suggested command, or to the error message.
    fn simplify(open: Result<Option<Pending>, Failure>) -> Result<Option<(String, &'static str)>, String> {
        open.map(|open| open.map(|open| (open.text, open.see))).map_err(|failure| failure.message().to_owned())
    }

    #[test]
    fn wait_fails_only_once_a_later_write_replaces_or_removes_the_revision() {
        let check = |asked: &str, written: Value| {
            let rollout = read_lenient::<RolloutRow>(&json!({"asked": asked, "written": written}));
            check_revision("s/w", "ours", 7, Some(&rollout)).map_err(|failure| failure.message().to_owned())
        };
        let by_bob = |hlc: u64| json!({"hlc": hlc, "author": "bob", "node": "n2"});
        assert_eq!(check("ours", by_bob(9)), Ok(true), "a scaling keeps the revision");
        assert_eq!(check("old", by_bob(5)), Ok(false), "the end of a first wave is on its way");
        assert_eq!(check("old", Value::Null), Ok(false), "a merge is on its way");
        let overtaken = "s/w was superseded by revision theirs, written by bob on n2";
        assert_eq!(check("theirs", by_bob(9)), Err(overtaken.to_owned()));
        assert!(check_revision("s/w", "ours", 7, None).is_err_and(|failure| failure.message().contains("removed")));
    }

    #[test]
    fn wait_for_job_ends_when_it_completes_or_fails() {
        let open = |kind: &str, state: &str| {
            let row = json!({
                "service": "s/j", "kind": kind, "state": state,
                "replicas_wanted": 3, "succeeded": 2, "failed": 1,
            });
            simplify(pending_condition(&read_lenient::<ServiceRow>(&row), &RolloutRow::default()))
        };
        assert_eq!(open("job", "running"), Ok(Some(("s/j 2/3 finished".to_owned(), "ps"))));
        assert_eq!(open("global-job", "complete"), Ok(None));
        assert!(open("job", "failed").is_err_and(|what| what.contains("1 of 3 slots failed")));
        assert_eq!(open("cron", "running"), Ok(None));
    }

    #[test]
    fn wait_for_service_ends_with_its_rollout() {
        let open = |state: &str, updated: u32, detail: &str| {
            let rollout =
                json!({"service": "s/w", "state": state, "updated": updated, "replicas": 2, "detail": detail});
            let row = json!({"service": "s/w", "kind": "service", "ready": 2, "updated": 2});
            simplify(pending_condition(&read_lenient::<ServiceRow>(&row), &read_lenient::<RolloutRow>(&rollout)))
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
