//! Upgrades the selected agents: prepares all of them, then switches one at a time.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use dunlin_agent::upgrade::health::{Adoption, Baseline, POLL};
use dunlin_api::{
    BinaryStatus, Endpoint, ListAllocations, ListBinaries, ListVolumes, NoBody, NodeBinary, RunUpgradeStep, Step,
    StepBody, UploadBinary,
};
use dunlin_core::lease::terms::{LEASE, RENEW};
use dunlin_gossip::model::ProtectionLevel;

use super::Job;
use super::report::{Outcome, Report, describe, short};
use crate::failure::Failure;

/// How long a step may take. It includes the transfer of the file, and matches the agent's limit.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The time on top of `--timeout` for a node to end its trial and to start the agent that stays. A guess.
const RETURN_TIME: Duration = Duration::from_secs(60);

/// A node that is to be upgraded.
struct Target {
    name: String,
    id: String,
    /// The digest that it runs before the upgrade.
    from: String,
}

/// Why a node does not run the binary that it was to switch to.
enum Setback {
    /// The node runs the binary that it ran before.
    Unchanged(String),
    /// The node is unwell or silent, and may have switched.
    Unwell(String),
}

/// One run, which holds the lock.
struct Run<'a> {
    job: &'a Job<'a>,
    id: &'a str,
    digest: &'a str,
}

/// Upgrades these nodes in order, and records their outcomes.
pub(super) fn run(job: &Job<'_>, id: &str, nodes: Vec<NodeBinary>, report: &mut Report) -> Result<(), Failure> {
    let run = Run { job, id, digest: job.digest.as_str() };
    let targets: Vec<Target> = nodes.into_iter().filter_map(|node| run.triage(node, report)).collect();
    if targets.is_empty() {
        return Ok(());
    }
    run.upload()?;
    for (position, target) in targets.iter().enumerate() {
        report.progress(&target.name, &format!("fetching and checking {}", short(run.digest)));
        if let Err(why) = run.order(target, Step::Prepare, run.digest) {
            report.record(&target.id, Outcome::Failed, why);
            run.discard(&targets[..position]);
            return Ok(());
        }
    }
    for (position, target) in targets.iter().enumerate() {
        report.progress(&target.name, &format!("switching from {} to {}", short(&target.from), short(run.digest)));
        match run.switch(target, Step::Switch, run.digest) {
            Ok(adoption) => {
                report.record(&target.id, Outcome::Upgraded, describe(run.digest, adoption));
                if position + 1 < targets.len() {
                    run.wait_for_voter(target, report);
                }
                continue;
            }
            Err(Setback::Unchanged(why)) => report.record(&target.id, Outcome::Failed, why),
            Err(Setback::Unwell(why)) => {
                report.progress(&target.name, &why);
                if run.revert(target, report) {
                    report.record(&target.id, Outcome::Failed, why);
                }
            }
        }
        run.discard(&targets[position..]);
        for done in targets[..position].iter().rev() {
            run.wait_for_voter(done, report);
            run.revert(done, report);
        }
        break;
    }
    Ok(())
}

impl Run<'_> {
    /// Adds a node to the report. Returns it as a target, unless it is skipped.
    fn triage(&self, mut node: NodeBinary, report: &mut Report) -> Option<Target> {
        if node.binary.as_ref().is_some_and(|binary| binary.busy) {
            // The node's digest is not final before that step has ended.
            report.progress(&node.node, "waiting for a step of an interrupted upgrade");
            let idle = self.poll(|| self.read_idle(&node.id));
            node.error = idle.as_ref().err().cloned();
            node.binary = idle.ok();
        }
        report.add(&node.node, &node.id, node.binary.as_ref().map(|binary| binary.digest.clone()));
        let (outcome, detail) = match node.binary {
            None if node.too_old => (Outcome::TooOld, "it last ran a version that is too old".into()),
            None => (Outcome::Unreachable, node.error.unwrap_or_default()),
            Some(binary) if binary.digest == self.digest => {
                (Outcome::Current, format!("it runs {} already", short(self.digest)))
            }
            Some(BinaryStatus { refusal: Some(why), .. }) => (Outcome::Refused, why),
            Some(binary) => return Some(Target { name: node.node, id: node.id, from: binary.digest }),
        };
        report.record(&node.id, outcome, detail);
        None
    }

    /// An agent grants no lease for a while after its start. Armed data would stop if the next one were silent too.
    fn wait_for_voter(&self, target: &Target, report: &Report) {
        let volumes = self.job.client.get(ListVolumes);
        if !volumes.is_ok_and(|rows| rows.iter().all(|row| row.protect() != Some(ProtectionLevel::Failover))) {
            report.progress(&target.name, "waiting until all agents grant leases again");
            thread::sleep(LEASE + RENEW);
        }
    }

    fn upload(&self) -> Result<(), Failure> {
        let path = &self.job.args.file;
        let file = File::open(path).map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        let stored = self.job.client.upload(UploadBinary { id: self.id.to_string() }, file, STEP_TIMEOUT)?;
        if stored != self.digest {
            return Err(Failure::failed(format!("{} changed during its upload; repeat the command", path.display())));
        }
        Ok(())
    }

    fn order(&self, target: &Target, step: Step, digest: &str) -> Result<(), String> {
        let run = self.id.to_owned();
        let node = target.id.clone();
        let digest = digest.to_owned();
        let body = StepBody { run, node, step, digest, timeout_ms: u64::from(self.job.args.timeout) * 1_000 };
        let done = self.job.client.send(RunUpgradeStep, &body, STEP_TIMEOUT);
        done.map_err(|failure| failure.message().replace(&target.id, &target.name))
    }

    fn discard(&self, targets: &[Target]) {
        for target in targets {
            let _overwritten_by_the_next_run = self.order(target, Step::Discard, self.digest);
        }
    }

    /// Calls `probe` until it succeeds. Returns its last error if a node would have come back by then.
    fn poll<T>(&self, mut probe: impl FnMut() -> Result<T, String>) -> Result<T, String> {
        let deadline = Instant::now() + self.job.timeout() + RETURN_TIME;
        loop {
            match probe() {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL),
                result => return result,
            }
        }
    }

    fn get<E: Endpoint<Body = NoBody, Response: serde::de::DeserializeOwned>>(
        &self,
        endpoint: E,
    ) -> Result<E::Response, String> {
        self.job.client.get(endpoint).map_err(|failure| failure.message().to_owned())
    }

    /// Reads the status of a node that is alive for the coordinator, and is neither in a step nor on trial.
    fn read_idle(&self, id: &str) -> Result<BinaryStatus, String> {
        let rows: Vec<NodeBinary> = self.get(ListBinaries { node: Some(id.to_owned()) })?;
        let row = rows.into_iter().next().ok_or("it is no longer a member")?;
        match row.binary {
            None => Err(row.error.unwrap_or_default()),
            Some(_) if !row.alive => Err("its peers do not see it alive".to_owned()),
            Some(binary) if binary.busy => Err("it is still busy with an upgrade".to_owned()),
            Some(binary) => Ok(binary),
        }
    }

    /// Has a node switch to the binary with this digest, and waits until it is back and well.
    fn switch(&self, target: &Target, step: Step, digest: &str) -> Result<Adoption, Setback> {
        let before = self.poll(|| Ok((self.read_idle(&target.id)?, self.get(ListAllocations::default().read_as())?)));
        let (status, allocations) = before.map_err(Setback::Unchanged)?;
        let baseline = Baseline::new(&target.id, status.has_peers, allocations);
        // A node that restarts may not get its answer out, so only its next status says what happened.
        let refusal = if status.digest == digest { None } else { self.order(target, step, digest).err() };
        let verdict = self.poll(|| {
            let status = self.read_idle(&target.id)?;
            if status.digest != digest {
                return Ok(Err(status.last_failure));
            }
            let allocations: Vec<_> = self.get(ListAllocations::default().read_as())?;
            baseline.compare(status.up, status.has_peers, &allocations).map(Ok).map_err(|symptom| symptom.to_string())
        });
        verdict
            .map_err(|why| Setback::Unwell(format!("it has not come back well: {why}")))?
            .map_err(|failure| Setback::Unchanged(explain_unchanged(refusal, status.last_failure, failure)))
    }

    /// Has a node go back to its previous binary, and records the outcome. Returns true if it went back.
    fn revert(&self, target: &Target, report: &mut Report) -> bool {
        report.progress(&target.name, &format!("going back to {}", short(&target.from)));
        let (outcome, detail) = match self.switch(target, Step::Revert, &target.from) {
            Ok(adoption) => (Outcome::Reverted, describe(&target.from, adoption)),
            Err(Setback::Unchanged(why) | Setback::Unwell(why)) => (Outcome::Stuck, why),
        };
        report.record(&target.id, outcome, detail);
        outcome == Outcome::Reverted
    }
}

/// Says why a node still runs its old binary. `before` and `after` are its last failed trial before and after the order.
///
/// A new failure proves that the trial ran. The order's error then only says that the node's answer was lost.
fn explain_unchanged(order_error: Option<String>, before: Option<String>, after: Option<String>) -> String {
    let why = if after == before { order_error.or(after) } else { after.or(order_error) };
    why.unwrap_or_else(|| "its agent was stopped during the trial".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_trial_is_named_although_the_answer_to_the_order_was_lost() {
        let why = explain_unchanged(Some("disconnected".into()), None, Some("exit status: 2".into()));
        assert_eq!(why, "exit status: 2");
    }

    #[test]
    fn refusal_is_named_instead_of_an_earlier_trial() {
        let earlier = Some("exit status: 2".to_owned());
        assert_eq!(explain_unchanged(Some("busy".into()), earlier.clone(), earlier), "busy");
    }
}
