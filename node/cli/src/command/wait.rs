//! `--wait` of `deploy` and `restart`: waits until every replica is ready and every job is complete.

mod deadline;
mod remarks;
mod uptime;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

pub(super) use deadline::Deadline;
use dunlin_api::{AllocationRow, RolloutRow, ServiceRow, StackRow, Topic, WrittenBody};
use dunlin_compose::Project;
use dunlin_core::query::ServiceState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{FailureAction, Phase, ServiceKind, ServiceName};
use remarks::Remarks;
pub(super) use remarks::{describe_pulls, warn_of_unfinished_first_starts};
use uptime::Uptimes;

use super::watch::{TICK, Watch};
use super::{last_lines, rollout};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::replica;
use crate::render::table::cell;

/// A replica that has been restarted so often and is down again counts as failing.
const MAX_RESTARTS: u32 = 3;

/// A deploy or restart of one stack to wait for.
#[derive(Debug)]
pub(super) struct StackWait {
    stack: String,
    /// The `monitor` period of each service: how long it can still fail once it is ready. Zero if failures do not
    /// count.
    services: BTreeMap<String, Duration>,
    /// True if a replica that [is failing](is_failing) ends the wait.
    gives_up_early: bool,
    /// The services whose image's check has to pass, because it did before they moved in.
    were_healthy: BTreeSet<String>,
    /// True if the stack has data that the user means to keep, so that no advice may delete it.
    keeps_data: bool,
}

/// A condition that is not met yet.
#[derive(Debug)]
struct Pending {
    /// The condition and its progress.
    text: String,
    /// The `dunlin` subcommand that shows the cause.
    see: &'static str,
}

/// The rows that a wait looks at.
struct Rows {
    stack: Option<StackRow>,
    services: Vec<ServiceRow>,
    rollouts: BTreeMap<String, RolloutRow>,
    allocations: Vec<AllocationRow>,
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
    /// The replicas whose first start has no result yet. The wait lasts until it has one, but does not fail for that.
    first_starts: Vec<String>,
}

impl StackWait {
    pub(super) fn new(stack: &str, project: &Project) -> Self {
        let monitor = |name: &ServiceName| {
            let update = project.policies.get(name).map(|policy| policy.update);
            let update = update.filter(|update| update.on_failure != FailureAction::Retry);
            update.map_or(Duration::ZERO, |update| update.monitor)
        };
        let services = project.services.keys().map(|name| (format!("{stack}/{name}"), monitor(name))).collect();
        Self::of_services(stack, services)
    }

    fn of_services(stack: &str, services: BTreeMap<String, Duration>) -> Self {
        let stack = stack.to_owned();
        Self { stack, services, gives_up_early: false, were_healthy: BTreeSet::new(), keeps_data: false }
    }

    /// Makes it the wait of a move: it lasts until these services pass their image's check, and fails if they do not.
    pub(super) fn moving_in(self, were_healthy: BTreeSet<String>) -> Self {
        Self { were_healthy, keeps_data: true, ..self }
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
        let waits = stacks.into_iter().map(|(stack, services)| Self::of_services(stack, services));
        Ok(waits.map(|wait| Self { keeps_data: true, ..wait }).collect())
    }

    /// Waits until every replica is ready at the new revision, the `monitor` period is over, and every job is complete.
    /// Each replica must also [keep running](uptime). After a failure, prints the last output.
    ///
    /// # Errors
    /// A job or rollout failed or was rolled back, another write superseded this one, or the timeout expired.
    pub(super) fn wait(&self, client: &Client, written: &WrittenBody, deadline: &mut Deadline) -> Result<(), Failure> {
        let mut remarks = Remarks::default();
        let waited = self.watch(client, written, deadline, &mut remarks);
        match waited {
            Ok(()) => eprintln!("all ready or complete after {:.2} s", deadline.elapsed().as_secs_f64()),
            Err(_) => last_lines::show_services(client, self.services.keys().cloned().collect()),
        }
        remarks.print_conclusions(self.keeps_data);
        waited
    }

    fn watch(
        &self,
        client: &Client,
        written: &WrittenBody,
        deadline: &mut Deadline,
        remarks: &mut Remarks,
    ) -> Result<(), Failure> {
        let period = uptime::period();
        let mut uptimes = Uptimes::new(period, Hlc(written.hlc).wall());
        let show = std::io::stderr().is_terminal();
        let mut shown = String::new();
        let mut ready_at = None;
        let topics = &[Topic::Stacks, Topic::Services, Topic::Rollouts, Topic::Allocations];
        let prefix = format!("{}/", self.stack);
        let mut watch = Watch::new(client, topics, Some(written.hlc))
            .with_names(std::slice::from_ref(&self.stack))
            .with_filter(move |row| row["replica"].as_str().is_none_or(|replica| replica.starts_with(&prefix)));
        loop {
            let rows = self.read_rows(&mut watch)?;
            remarks.observe(client, &rows.allocations);
            let now = Instant::now();
            deadline.observe(&rows.allocations, now);
            let Progress { mut open, monitor, replicas, open_jobs, first_starts } = self.check(&rows, written)?;
            for line in uptimes.describe_new_restarts(&replicas) {
                eprintln!("{line}");
            }

            let young = uptimes.find_young(&replicas, now);
            ready_at = if open.is_empty() { ready_at.or(Some(now)) } else { None };
            // The period has a known length, so one of them does not count against the timeout.
            let is_late = deadline.has_passed(if open.is_empty() { period } else { Duration::ZERO }, now);
            if open.is_empty() {
                let watched = |service| Pending { text: format!("{service} to run for {period:?}"), see: "ps" };
                open.extend(young.into_iter().map(watched));
            }
            if open.is_empty() && !deadline.has_passed(Duration::ZERO, now) {
                let first = |replica| Pending { text: format!("the first start of {replica}"), see: "ps" };
                open.extend(first_starts.into_iter().map(first));
            }
            if open.is_empty() && ready_at.is_some_and(|at| at.elapsed() >= monitor) {
                return Ok(());
            }

            let texts: Vec<&str> = open.iter().map(|open| open.text.as_str()).collect();
            let line = if open.is_empty() { format!("{monitor:?} without a failure") } else { texts.join(", ") };
            // The `monitor` period has a known length and does not count against the timeout.
            if !open.is_empty() && is_late {
                let mut jobs = rows.allocations.iter().filter(|row| open_jobs.contains(&row.service));
                if let Some(failure) = jobs.find_map(describe_retried_job) {
                    return Err(failure);
                }
                let what = format!(
                    "not ready in time: {}",
                    [vec![line], describe_pulls(&rows.allocations)].concat().join(", ")
                );
                return Err(Failure::new(Kind::TimedOut, what, self.suggest_commands(&open)));
            }
            if show && line != shown {
                eprintln!("waiting for {line}");
                shown = line;
            }
            watch.wait(TICK)?;
        }
    }

    /// Reads the allocations last, so that they are no older than a rollout that says it is done.
    fn read_rows(&self, watch: &mut Watch) -> Result<Rows, Failure> {
        let stacks: Vec<StackRow> = watch.rows(Topic::Stacks)?;
        let services = watch.rows(Topic::Services)?;
        let rollouts = rollouts_by_service(watch)?;
        let mut allocations: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        allocations.retain(|row| self.services.contains_key(&row.service));
        Ok(Rows { stack: stacks.into_iter().find(|row| row.stack == self.stack), services, rollouts, allocations })
    }

    /// Looks at the current rows.
    ///
    /// # Errors
    /// A job or rollout failed, was rolled back, or cannot continue by itself.
    fn check(&self, rows: &Rows, written: &WrittenBody) -> Result<Progress, Failure> {
        // Check the first wave first: until it ends, the previous revisions may still be active.
        if let Some(stack) = &rows.stack
            && let Some(text) = describe_wave(stack)?
        {
            return Ok(Progress { open: vec![Pending { text, see: "ps" }], ..Progress::default() });
        }
        let hlc = written.hlc;
        let services: BTreeMap<&String, &ServiceRow> = rows.services.iter().map(|row| (&row.service, row)).collect();
        let rollouts = &rows.rollouts;
        let mut open = Vec::new();
        let mut longest = Duration::ZERO;
        let mut open_jobs = Vec::new();
        let mut lasting = BTreeMap::new();
        for (service, monitor) in &self.services {
            // A write reports no revision for a service that it leaves alone.
            let is_in_force = match written.revisions.get(service) {
                Some(revision) => check_revision(service, revision, hlc, rollouts.get(service))?,
                None => true,
            };
            let Some((row, rollout)) = services.get(service).zip(rollouts.get(service)).filter(|_| is_in_force) else {
                open.push(Pending { text: format!("{service} not seen yet"), see: "ps" });
                continue;
            };
            open.extend(pending_condition(row, rollout)?);
            if !row.is_cron() && !row.is_job() {
                lasting.insert(service, rollout);
            } else if row.is_job() && row.state() != Some(ServiceState::Complete) {
                open_jobs.push(service.clone());
            }
            // The period applies even if the deploy changes nothing, since the rows do not say since when a service is
            // ready.
            longest = longest.max(*monitor);
        }

        let mut replicas = Vec::new();
        let mut first_starts = Vec::new();
        for row in &rows.allocations {
            let Some(rollout) = lasting.get(&row.service).filter(|it| it.asked == row.revision) else {
                continue;
            };
            let shown = replica::with_image_health(row.clone());
            // If the rollout reacts to failures, it reports them itself.
            self.check_replica(row, &shown, rollout.monitor_ms == 0)?;
            let must_pass = self.gives_up_early || self.were_healthy.contains(&shown.service);
            if must_pass && row.image_check.as_ref().is_some_and(|check| check.healthy.is_none()) {
                open.push(Pending { text: format!("{} to be healthy", shown.replica), see: "ps" });
            }
            if row.first_start && deadline::awaits_first_result(row) {
                first_starts.push(shown.replica);
            }
            replicas.push(row.clone());
        }
        open.extend(find_missing_replicas(lasting.into_values(), &replicas));
        Ok(Progress { open, monitor: longest, replicas, open_jobs, first_starts })
    }

    /// Fails if a replica's state ends the wait. `is_unwatched` is true if its rollout ignores failures.
    fn check_replica(&self, row: &AllocationRow, shown: &AllocationRow, is_unwatched: bool) -> Result<(), Failure> {
        let failed_check = row.image_check.as_ref().filter(|check| check.healthy == Some(false));
        // A rollout that is rolling back ignores failures too, and reports itself once it is done.
        let has_no_policy = is_unwatched && self.services.get(&shown.service).is_none_or(Duration::is_zero);
        let state = if is_unwatched && shown.phase() == Some(Phase::Failed) {
            "has failed and will not restart".to_owned()
        } else if has_no_policy && failed_check.is_some_and(|check| check.awaited) {
            "is unhealthy, unlike its previous version".to_owned()
        } else if failed_check.is_some() && self.were_healthy.contains(&shown.service) {
            "is unhealthy, unlike under Docker Compose".to_owned()
        } else if self.gives_up_early && is_failing(shown) {
            format!("is {}", replica::state(shown))
        } else {
            return Ok(());
        };
        let what = format!("{} {state}: {}", shown.replica, cell(&shown.detail));
        Err(Failure::new(Kind::Failed, what, format!("dunlin logs {}", shown.replica)))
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
    let exit = row.last_exit.as_ref().filter(|_| row.restarts > 0 && row.phase() != Some(Phase::Exited))?;
    let times = if row.restarts == 1 { "once".to_owned() } else { format!("{} times", row.restarts) };
    let what = format!("{} has failed {times} and is still being retried: {}", row.service, exit.detail);
    let remedy = format!("dunlin logs {} has its output; with `restart: \"no\"` it runs only once", row.service);
    Some(Failure::new(Kind::TimedOut, what, remedy))
}

/// True if a replica is unhealthy, has failed, or is down again after several restarts.
pub(super) fn is_failing(row: &AllocationRow) -> bool {
    let is_down = row.is_starting() && row.last_exit.as_ref().is_some_and(|exit| exit.code.is_some());
    matches!(row.phase(), Some(Phase::Unhealthy | Phase::Failed)) || (is_down && row.restarts >= MAX_RESTARTS)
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
    match row.kind() {
        // A cron service starts its runs on schedule, so there is nothing to wait for.
        Some(ServiceKind::Cron) => Ok(None),
        Some(ServiceKind::Job | ServiceKind::GlobalJob) => pending_job(row),
        _ => pending_rollout(rollout),
    }
}

/// Returns the progress of a job that is not complete.
fn pending_job(row: &ServiceRow) -> Result<Option<Pending>, Failure> {
    let service = &row.service;
    let state = row.state();
    let wanted = row.replicas_wanted;
    let done = row.succeeded;
    let failed = row.failed;
    if state == Some(ServiceState::Failed) {
        let what = format!("{service} has failed: {failed} of {wanted} slots failed, {done} finished");
        let remedy = format!("dunlin ps and dunlin logs {service} show why; deploy again to retry");
        return Err(Failure::new(Kind::Failed, what, remedy));
    }
    Ok((state != Some(ServiceState::Complete))
        .then(|| Pending { text: format!("{service} {done}/{wanted} finished"), see: "ps" }))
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

/// Returns a condition for each rollout that says it is done although `replicas` show otherwise.
///
/// The rollouts are read first, so a replica may have crashed since. [`Uptimes`] ignores a replica that is down, so
/// nothing else would keep the wait open.
fn find_missing_replicas<'a>(
    rollouts: impl Iterator<Item = &'a RolloutRow>,
    replicas: &[AllocationRow],
) -> Vec<Pending> {
    // A rollout also counts a replica that has exited successfully.
    let mut updated: BTreeMap<&str, usize> = BTreeMap::new();
    for row in replicas.iter().filter(|row| row.ready || row.phase() == Some(Phase::Exited)) {
        *updated.entry(&row.service).or_default() += 1;
    }

    let mut open = Vec::new();
    for rollout in rollouts.filter(|rollout| rollout.updated >= rollout.replicas) {
        let count = updated.get(rollout.service.as_str()).copied().unwrap_or(0);
        if count < rollout.replicas {
            open.push(Pending { text: format!("{} {count}/{} ready", rollout.service, rollout.replicas), see: "ps" });
        }
    }
    open
}

/// Describes the stack's first wave, or the full deploy after it if this node has not received all of that yet.
///
/// # Errors
/// The wave cannot continue by itself.
fn describe_wave(row: &StackRow) -> Result<Option<String>, Failure> {
    let Some(wave) = row.wave.clone() else {
        // Another node has ended the wave and written the full deploy.
        return Ok((!row.in_force).then(|| format!("the rest of stack {}", row.stack)));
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

    /// Looks at a finished rollout of `s/web`, whose replica has this state of its image's check.
    fn check_image(wait: &StackWait, image_check: &Value) -> Result<usize, String> {
        let replica = json!({"replica": "s/web.1", "service": "s/web", "phase": "running", "image_check": image_check});
        let rows = Rows {
            stack: None,
            services: read_lenient(&json!([{"service": "s/web", "kind": "service"}])),
            rollouts: [("s/web".to_owned(), RolloutRow::default())].into(),
            allocations: vec![read_lenient(&replica)],
        };
        let progress = wait.check(&rows, &WrittenBody::default());
        progress.map(|progress| progress.open.len()).map_err(|failure| failure.message().to_owned())
    }

    fn wait_for_web(monitor: Duration) -> StackWait {
        StackWait::of_services("s", [("s/web".to_owned(), monitor)].into())
    }

    /// Counts the open conditions if the rollout of `s/web` says that two replicas are done, and the second one
    /// has this state.
    fn count_open(phase: &str, is_ready: bool) -> usize {
        let rollout = json!({"service": "s/web", "state": "done", "updated": 2, "replicas": 2});
        let first = json!({"replica": "s/web.1", "service": "s/web", "phase": "running", "ready": true});
        let second = json!({"replica": "s/web.2", "service": "s/web", "phase": phase, "ready": is_ready});
        let rows = Rows {
            stack: None,
            services: read_lenient(&json!([{"service": "s/web", "kind": "service"}])),
            rollouts: [("s/web".to_owned(), read_lenient(&rollout))].into(),
            allocations: read_lenient(&json!([first, second])),
        };
        let progress = wait_for_web(Duration::ZERO).check(&rows, &WrittenBody::default());
        progress.expect("no failure").open.len()
    }

    #[test]
    fn wait_goes_on_if_a_replica_is_down_after_its_rollout_was_read_as_done() {
        assert_eq!(count_open("running", true), 0);
        assert_eq!(count_open("exited", false), 0);
        for phase in ["pending", "starting", "unhealthy", "lost"] {
            assert_eq!(count_open(phase, false), 1, "{phase}");
        }
    }

    #[test]
    fn service_that_was_healthy_under_compose_has_to_pass_its_check() {
        let wait = wait_for_web(Duration::ZERO);
        assert_eq!(check_image(&wait, &json!({"healthy": false})), Ok(0));

        let wait = wait.moving_in(["s/web".to_owned()].into());
        assert_eq!(check_image(&wait, &json!({"healthy": null})), Ok(1));
        assert_eq!(check_image(&wait, &json!({"healthy": true})), Ok(0));
        assert!(check_image(&wait, &json!({"healthy": false})).is_err_and(|why| why.contains("Docker Compose")));
    }

    #[test]
    fn unhealthy_update_is_left_to_a_rollout_that_reacts_to_failures() {
        let regressed = json!({"healthy": false, "awaited": true});
        assert!(check_image(&wait_for_web(Duration::ZERO), &regressed).is_err());
        assert_eq!(check_image(&wait_for_web(Duration::from_secs(5)), &regressed), Ok(0));
    }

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
