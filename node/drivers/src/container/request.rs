//! Converts what a service says about its container to the engine's API. Nothing here depends on a node or a run.

use std::collections::BTreeMap;

use bollard::models::{ContainerCreateBody, HostConfig};
use dunlin_gossip::model::{CheckOverrides, Image, Resources, StackName, StopPolicy};

use super::engine::{DEFAULT_SIGNAL, override_check};
use super::options;
use crate::cgroup;

/// A service's settings for its container.
#[derive(Clone, Copy)]
pub(super) struct Definition<'a> {
    pub(super) stack: &'a StackName,
    pub(super) image: &'a Image,
    pub(super) environment: &'a BTreeMap<String, String>,
    pub(super) check_overrides: Option<CheckOverrides>,
    pub(super) stop: &'a StopPolicy,
    pub(super) limits: Resources,
    pub(super) pids_limit: u64,
}

impl Definition<'_> {
    /// Completes a request that has the node's part: labels, ports and GPUs. `engine` is the engine's address.
    pub(super) fn complete(self, of_node: ContainerCreateBody, engine: &str) -> ContainerCreateBody {
        let Self { stack, image, environment, check_overrides, stop, limits, pids_limit } = self;
        let some = |amount: u64| i64::try_from(amount).ok().filter(|amount| *amount > 0);
        let quota = some(limits.cpu_milli).and_then(|_| some(cgroup::quota(limits.cpu_milli)));
        let host = HostConfig {
            cpu_period: quota.and_then(|_| some(cgroup::PERIOD_US)),
            cpu_quota: quota,
            memory: some(limits.memory_bytes),
            pids_limit: some(pids_limit),
            ..of_node.host_config.unwrap_or_default()
        };
        let mut body = ContainerCreateBody {
            cmd: image.command.clone(),
            entrypoint: image.entrypoint.clone(),
            working_dir: image.working_dir.clone(),
            env: Some(environment.iter().map(|(key, value)| format!("{key}={value}")).collect()),
            healthcheck: check_overrides.map(override_check),
            stop_signal: (stop.signal != DEFAULT_SIGNAL).then(|| stop.signal.clone()),
            // The engine stops containers by itself when it shuts down.
            stop_timeout: i64::try_from(stop.grace.as_millis().div_ceil(1_000)).ok(),
            host_config: Some(host),
            ..of_node
        };
        options::set(&image.options, stack, engine, &mut body);
        body
    }
}
