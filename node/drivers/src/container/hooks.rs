//! `post_start` and `pre_stop`: commands that run inside a container, one after the other.

use std::time::Duration;

use bollard::models::ExecConfig;
use dunlin_gossip::model::{ContainerOption, Hook};
use tokio::time::timeout;

use super::calls::{call, describe_error};
use super::engine::Engine;
use super::exec::ENGINE_UNAVAILABLE;
use crate::probe;

/// The `post_start` hooks among a container's options.
pub(crate) fn post_start(options: &[ContainerOption]) -> &[Hook] {
    let hooks = options.iter().find_map(|option| match option {
        ContainerOption::PostStart(hooks) => Some(hooks.as_slice()),
        _ => None,
    });
    hooks.unwrap_or_default()
}

/// The `pre_stop` hooks among a container's options.
pub(crate) fn pre_stop(options: &[ContainerOption]) -> &[Hook] {
    let hooks = options.iter().find_map(|option| match option {
        ContainerOption::PreStop(hooks) => Some(hooks.as_slice()),
        _ => None,
    });
    hooks.unwrap_or_default()
}

impl Engine {
    /// Runs `post_start` hooks, up to the first that fails.
    pub(crate) async fn run_post_start(&self, id: &str, hooks: &[Hook]) -> Result<(), String> {
        for (number, hook) in hooks.iter().enumerate() {
            if let Err(why) = self.run_hook(id, hook).await {
                // A hook fails when its container exits. The container's exit is then the event to report.
                let has_ended = matches!(self.exit_status(id).await, Ok(Some(_)));
                return if has_ended { Ok(()) } else { Err(format!("post_start[{number}]: {why}")) };
            }
        }
        Ok(())
    }

    /// Runs `pre_stop` hooks for at most `limit` in all. A failure is logged and does not prevent the stop.
    pub(crate) async fn run_pre_stop(&self, id: &str, hooks: &[Hook], limit: Duration) {
        let all = async {
            for (number, hook) in hooks.iter().enumerate() {
                if let Err(why) = self.run_hook(id, hook).await {
                    tracing::warn!(container = id, why, "pre_stop[{number}] failed");
                }
            }
        };
        if timeout(limit, all).await.is_err() {
            tracing::warn!(container = id, "pre_stop did not finish within stop_grace_period ({limit:?})");
        }
    }

    async fn run_hook(&self, id: &str, hook: &Hook) -> Result<(), String> {
        let docker = self.client().map_err(|_| ENGINE_UNAVAILABLE)?;
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(hook.command.clone()),
            user: hook.user.clone(),
            privileged: Some(hook.privileged),
            working_dir: hook.working_dir.clone(),
            env: Some(hook.environment.iter().map(|(name, value)| format!("{name}={}", value.0)).collect()),
            ..ExecConfig::default()
        };
        let exec = call(docker.create_exec(id, config)).await.map_err(|error| describe_error(&error))?;
        self.run(&exec.id, "the command").await.map_err(|why| probe::one_line(&why))
    }
}
