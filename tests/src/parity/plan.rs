//! Translates a scenario's timeline into operations on specific real hosts. It rejects an unsupported step by name
//! before anything starts.

use std::time::Duration;

use dunlin_sim::Conditions;
use dunlin_sim::scenario::{Action, Count, Crash, Cut, DiskState, Files, HostFault, Scenario, Target};

/// An operation on a real cluster. Hosts are numbered from 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Deploys all services at each of these nodes at the same time.
    Deploy {
        /// The nodes that receive the deploy.
        at: Vec<usize>,
        /// True if all nodes deploy the same version. Otherwise each deploys its own.
        same: bool,
    },
    /// Changes a service's replica count.
    Scale {
        /// The service's name.
        service: String,
        /// The new replica count.
        replicas: u32,
    },
    /// Removes the stack.
    Remove,
    /// Kills agents. Their workloads keep running.
    CrashAgents(Vec<usize>),
    /// Silences hosts and kills everything on them.
    CrashHosts(Vec<usize>),
    /// Crashes this many hosts that run replicas. The death of an idle host shows little.
    CrashBusyHosts(usize),
    /// Kills this many workloads.
    KillProcesses(u32),
    /// Restarts all dead agents and hosts.
    Restart,
    /// Pauses agents with SIGSTOP.
    Pause(Vec<usize>, Duration),
    /// Cuts these hosts off from the others.
    Partition(Vec<usize>),
    /// Drops everything that these hosts send.
    Mute(Vec<usize>),
    /// Heals partitions and unmutes hosts.
    Heal,
    /// Changes the network conditions.
    Network(Conditions),
}

/// An operation and its time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The time since the start of the run.
    pub at: Duration,
    /// The operation to apply.
    pub operation: Operation,
}

/// Translates a scenario into ordered steps for a cluster of `hosts` nodes.
///
/// # Errors
/// Names the first step that real agents do not support.
pub fn plan(scenario: &Scenario, hosts: usize) -> Result<Vec<Step>, String> {
    let step = |step: &dunlin_sim::scenario::Step| {
        let at = Duration::from_nanos(step.at);
        let operation = translate(&step.action, hosts).map_err(|why| format!("{}: at {at:?}: {why}", scenario.name))?;
        Ok(Step { at, operation })
    };
    scenario.timeline.iter().map(step).collect()
}

fn translate(action: &Action, hosts: usize) -> Result<Operation, String> {
    let among = |count: &Count| count.among(u32::try_from(hosts).unwrap_or(u32::MAX));
    let last = |target: &Target| last(target, hosts);
    Ok(match action {
        Action::Deploy { at, files } => Operation::Deploy { at: operators(at, hosts)?, same: *files == Files::Same },
        Action::Scale { service, replicas, at: _ } => {
            Operation::Scale { service: service.clone(), replicas: among(replicas) }
        }
        Action::Remove { at: _ } => Operation::Remove,
        Action::Crash { what: Crash::Agents, hosts: target } => match target {
            Target::Count(count) if among(count) as usize >= hosts => Operation::CrashAgents((0..hosts).collect()),
            _ => Operation::CrashAgents(last(target)?),
        },
        Action::Crash { what: Crash::Hosts, hosts } => match (hosts, last(hosts)?) {
            (Target::Count(_), drawn) => Operation::CrashBusyHosts(drawn.len()),
            (_, named) => Operation::CrashHosts(named),
        },
        Action::Crash { what: Crash::Processes, hosts: Target::Count(count) } => Operation::KillProcesses(among(count)),
        Action::Restart { hosts: None, disk: DiskState::Kept, version: None } => Operation::Restart,
        Action::HostFault { how: HostFault::Pause(time), hosts } => {
            Operation::Pause(last(hosts)?, Duration::from_nanos(*time))
        }
        Action::Cut { how: Cut::Partition, hosts } => Operation::Partition(last(hosts)?),
        Action::Cut { how: Cut::Mute, hosts } => Operation::Mute(last(hosts)?),
        Action::Heal(None) => Operation::Heal,
        Action::Network(conditions) => Operation::Network(conditions.clone()),
        // The simulator may support faults that the harness does not.
        other => {
            return Err(format!("the harness does not support `{}` in this form: {other:?}", other.word()));
        }
    })
}

/// The hosts that a target names, or the last ones if it gives a count. A count never includes the first host, which
/// the harness queries.
fn last(target: &Target, hosts: usize) -> Result<Vec<usize>, String> {
    let wanted = match target {
        Target::Count(count) => count.among(u32::try_from(hosts).unwrap_or(u32::MAX)) as usize,
        Target::Hosts(named) => {
            let named: Vec<usize> = named.iter().map(|n| *n as usize).filter(|n| *n < hosts).collect();
            return if named.is_empty() { Err("none of the named hosts exists".to_owned()) } else { Ok(named) };
        }
        Target::Zone(zone) => return Err(format!("real hosts have no zones, such as {zone}")),
    };
    let first = hosts.saturating_sub(wanted).max(1);
    if first < hosts { Ok((first..hosts).collect()) } else { Err(format!("too few hosts: {hosts}")) }
}

/// The hosts where operators write. They alternate between both ends, so that both sides of a partition write.
fn operators(target: &Target, hosts: usize) -> Result<Vec<usize>, String> {
    let Target::Count(count) = target else { return last(target, hosts) };
    let writers = count.among(u32::try_from(hosts).unwrap_or(u32::MAX)) as usize;
    let at = |w: usize| if w.is_multiple_of(2) { w / 2 } else { hosts.saturating_sub(1 + w / 2) };
    Ok((0..writers.min(hosts)).map(at).collect())
}

#[cfg(test)]
mod tests {
    use dunlin_sim::cli::load;

    use super::*;

    #[test]
    fn targets_skip_first_host_and_writers_span_both_sides() {
        assert_eq!(last(&Target::Count(Count::Percent(33)), 20), Ok((14..20).collect()));
        assert_eq!(last(&Target::Count(Count::PerHost(1)), 3), Ok(vec![1, 2]));
        assert_eq!(last(&Target::Hosts(vec![0, 7]), 3), Ok(vec![0]));
        assert!(last(&Target::ONE, 1).is_err());
        assert_eq!(operators(&Target::Count(Count::Fixed(3)), 20), Ok(vec![0, 19, 1]));
    }

    #[test]
    fn unsupported_step_is_rejected_by_name() {
        let error = plan(&load("stale-disk").expect("built in"), 5).expect_err("it saves disks");
        assert!(error.contains("stale-disk") && error.contains("save-disks"), "{error}");
        assert_eq!(plan(&load("kill-one").expect("built in"), 5).map(|steps| steps.len()), Ok(2));
    }
}
