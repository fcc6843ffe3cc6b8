//! Estimates the memory that a run needs.
//!
//! Nodes start with shared copies of one state, and each gets its own copy of whatever changes. So the memory grows
//! with the hosts times the members and replicas that change. The factors are fitted to the peaks in the test.

use super::{Action, Crash, Scenario, ServiceLine, Start, Target};

const BASE_BYTES: u64 = 40_000_000;
const BYTES_PER_HOST: u64 = 110_000;
/// The cost of a changed replica or member on each host that learns of it, measured with 800 nodes in `lost-zone`.
const BYTES_PER_CHANGE: u64 = 1_100;
/// The cost of a replica with data on each host, with its group's leases, copies and history.
const BYTES_PER_GROUP: u64 = 5_500;

impl Scenario {
    /// Estimates the peak memory of one run, in bytes.
    pub(crate) fn estimate_memory(&self) -> u64 {
        let replicas: u64 = self.services.iter().map(|line| self.count_replicas(line)).sum();
        let own_state = if self.has_data() {
            BYTES_PER_GROUP * replicas
        } else {
            // A second change of a record replaces the copy of the first.
            BYTES_PER_CHANGE * self.count_changes(replicas).min(replicas.max(self.hosts.into()))
        };
        u64::from(self.hosts).saturating_mul(BYTES_PER_HOST + own_state).saturating_add(BASE_BYTES)
    }

    /// The most replicas that a service ever has, in all of its stacks.
    fn count_replicas(&self, line: &ServiceLine) -> u64 {
        let scaled = self.timeline.iter().filter_map(|step| match &step.action {
            Action::Scale { service, replicas, .. } if *service == line.name => Some(replicas.among(self.hosts)),
            _ => None,
        });
        let most = scaled.fold(line.replicas.among(self.hosts), u32::max);
        let stacks = line.stacks.map_or(1, |stacks| stacks.among(self.hosts));
        u64::from(most) * u64::from(stacks)
    }

    /// Roughly how many changes of a member, or of one of the scenario's `replicas`, an average host learns of.
    fn count_changes(&self, replicas: u64) -> u64 {
        if self.start != Start::Running || self.churn.is_some() {
            return replicas;
        }

        let all = u64::from(self.hosts.max(1));
        let with_replicas = |hosts: u64| hosts + replicas * hosts / all;
        let mut off = 0;
        let mut changes = 0;
        for step in &self.timeline {
            let of_step = match &step.action {
                Action::Deploy { .. } | Action::Remove { .. } => replicas,
                Action::Scale { service, .. } | Action::Rollout { service, .. } => {
                    self.services.iter().find(|line| line.name == *service).map_or(0, |line| self.count_replicas(line))
                }
                Action::Crash { what: Crash::Hosts, hosts } => {
                    off = all.min(off + self.count_hosts(hosts));
                    with_replicas(self.count_hosts(hosts))
                }
                Action::Restart { .. } => with_replicas(std::mem::take(&mut off)),
                Action::Crash { hosts, .. }
                | Action::Cut { hosts, .. }
                | Action::HostFault { hosts, .. }
                | Action::Order { hosts, .. } => with_replicas(self.count_hosts(hosts)),
                _ => 0,
            };
            // A host that is off learns of nothing.
            changes += of_step * (all - off) / all;
        }
        changes
    }

    fn count_hosts(&self, target: &Target) -> u64 {
        match target {
            Target::Count(count) => count.among(self.hosts).min(self.hosts).into(),
            Target::Hosts(hosts) => hosts.len() as u64,
            Target::Zone(_) => (self.hosts / self.zones.count.max(1)).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::load;

    #[test]
    fn estimate_is_within_a_factor_of_two_of_measured_peaks() -> Result<(), String> {
        // The peak resident memory of a release build, with seed 1.
        let peaks = [
            ("steady", 1_000, 124),
            ("kill-often", 3_000, 723),
            ("kill-10pct", 1_000, 795),
            ("mass-deploy", 1_000, 1_836),
            ("zone-outage", 200, 179),
            ("zone-outage", 1_000, 2_170),
            ("zone-outage", 3_200, 20_714),
            ("cold-start", 300, 308),
            ("partition-heal", 300, 425),
            ("failover-zone", 200, 510),
        ];
        for (name, hosts, measured_mb) in peaks {
            let estimate_mb = Scenario { hosts, ..load(name)? }.estimate_memory() / 1_000_000;
            assert!((measured_mb / 2..=measured_mb * 2).contains(&estimate_mb), "{name}, {hosts}: {estimate_mb} MB");
        }
        Ok(())
    }

    #[test]
    fn estimate_of_a_lost_zone_is_within_a_tenth_of_measured_peaks() -> Result<(), String> {
        for (hosts, measured_mb) in [(200, 89), (400, 192), (800, 569), (4_000, 13_000_u64)] {
            let estimate_mb = Scenario { hosts, ..load("lost-zone")? }.estimate_memory() / 1_000_000;
            assert!(estimate_mb.abs_diff(measured_mb) <= measured_mb / 10, "{hosts} hosts: {estimate_mb} MB");
        }
        Ok(())
    }

    #[test]
    fn scaling_up_costs_as_much_as_a_deploy_of_that_size() -> Result<(), String> {
        let estimate = |rest: &str| {
            let text = format!("name: x\nabout: y\nhosts: 1000\nsettle: 30s\nend: 60s\n{rest}");
            crate::scenario::parse("x", &text).map(|scenario| scenario.estimate_memory())
        };
        let deployed = estimate("services: [{name: web, replicas: 9000}]\ntimeline: [{at: 9s, deploy: }]")?;
        let scaled = estimate(
            "start: running\nservices: [{name: web, replicas: 3}]\n\
             timeline: [{at: 9s, scale: {service: web, replicas: 9000}}]",
        )?;
        assert_eq!(scaled, deployed);
        Ok(())
    }
}
