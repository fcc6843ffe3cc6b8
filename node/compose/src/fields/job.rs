//! Reads the settings of a job, which is a service that runs to completion.

use alloc::format;

use dunlin_gossip::limits::MAX_REPLICAS;
use dunlin_gossip::model::{Job, RestartCondition};

use super::amounts::positive_duration;
use super::deploy::Deploy;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};

const REMEDY: &str = "remove it, or write deploy.mode: replicated-job";

/// Fills in a job from `x-dunlin.job` and the restart policy, and reports the keys that do not apply to jobs.
/// `is_migration` is true for a container whose completion another service awaits.
pub(super) fn job(
    service: &Fields<'_>,
    fields: Option<&Fields<'_>>,
    dunlin: Option<&Fields<'_>>,
    is_migration: bool,
    deploy: &mut Deploy,
    log: &mut Log<'_>,
) {
    let get = |key: &str| fields.and_then(|f| f.get(key));
    let stated = dunlin.and_then(|f| f.get("job"));
    let is_global = deploy.mode.is_global();
    let Some(job) = deploy.mode.job_mut() else {
        if let Some(at) = stated {
            at.error(log, "'job' is not allowed: this service is not a job", REMEDY);
        }
        return;
    };
    for key in ["update_config", "rollback_config"] {
        if let Some(at) = get(key) {
            at.warn_once(
                log,
                format!("'{key}' is ignored: a changed job starts again from the beginning"),
                "remove it",
            );
        }
    }
    if let Some(at) = dunlin.and_then(|f| f.get("canary")) {
        at.error(log, "a job cannot have canaries: a changed job starts again from the beginning", "remove it");
    }
    let policy = get("restart_policy").and_then(|v| Fields::read_quietly(&schema::RESTART_POLICY, v));
    let of_policy = |key: &str| policy.as_ref().and_then(|f| f.get(key));
    if deploy.restart.condition == RestartCondition::Any
        && let Some(at) = of_policy("condition").or_else(|| service.get("restart"))
    {
        at.warn_once(log, "a job restarts only after a failure", "write on-failure, or leave it out");
        deploy.restart.condition = RestartCondition::OnFailure;
    }
    let attempts = deploy.restart.max_attempts.take();
    let has_policy = service.get("restart").is_some() || policy.is_some();
    job.backoff_limit = match deploy.restart.condition {
        RestartCondition::None => 0,
        // The condition stays, because a new revision would run a migration again that has completed.
        _ if is_migration && !has_policy => 0,
        RestartCondition::OnFailure | RestartCondition::Any => attempts.unwrap_or_else(|| Job::default().backoff_limit),
    };
    let Some(fields) = stated.and_then(|v| Fields::read(&schema::JOB, v, log)) else { return };
    if let Some(at) = fields.get("parallelism") {
        job.parallelism = at.number(log, 0, MAX_REPLICAS).unwrap_or(0);
        if is_global {
            at.error(log, "a global job cannot have 'parallelism': each node runs its own slot", "remove it");
        }
    }
    if let Some(at) = fields.get("backoff_limit") {
        job.backoff_limit = at.number(log, 0, u32::MAX).unwrap_or(0);
        let other = of_policy("max_attempts").is_some() || deploy.restart.condition == RestartCondition::None;
        if attempts.is_some() || other {
            at.error(log, "the restart policy also sets the number of attempts", "keep one of the two");
        }
    }
    job.timeout = fields.get("timeout").and_then(|v| positive_duration(v, log));
}
