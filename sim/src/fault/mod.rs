//! Applies the timeline's faults to the world, and checks that each of them had an effect.
//!
//! Each step of the timeline has its own generator for its random choices (which hosts, when they are clogged), so
//! removing one step does not change the others. The choices are recorded in the script, which describes the same run
//! with nothing left to chance. Faults act only on hosts and the network, never inside a node.

mod choose;
mod crash;
mod data;
mod host;
mod network;
mod relay;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{AgentRejection, Exit, Rejection};
use dunlin_gossip::limits::MAX_CLOCK_AHEAD;
use dunlin_gossip::rng::Rng;
use dunlin_gossip::wire::WireVersion;

use crate::check::{forecasts, p16_visitors};
use crate::scenario::{Action, Crash, Cut, DiskState, HostFault, ServiceLine, Start, Step, Target};
use crate::trace::measure::seconds;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::ProcessStep;

impl World {
    /// Runs a step of the timeline. Steps that are still queued in the calm phase, such as periodic cuts, are skipped.
    pub(crate) fn step(&mut self, index: usize) {
        let Some(step) = self.timeline.get(index).filter(|_| self.faults.core.is_none()) else { return };
        let mut rng = self.seed.split("step").nth(index as u64).rng();
        let word = step.action.word();
        let mut wanted = step.action.clone();
        let mut action = self.decide(wanted.clone(), &mut rng);
        // A step from the scenario must hit a host, unless it names only hosts that this world lacks. A step that was
        // added during the run may miss, because a later step can make it obsolete.
        let lacks = |hosts: &[HostNo]| !hosts.is_empty() && hosts.iter().all(|no| *no >= self.host_count());
        let is_match = index < self.scenario.timeline.len()
            && !matches!(wanted.target(), Some(Target::Hosts(hosts)) if lacks(hosts));
        if is_match && matches!(action.target(), Some(Target::Hosts(hosts)) if hosts.is_empty()) {
            self.faults.missed.insert((self.now, word));
        }
        let turns = matches!(
            action,
            Action::Cut { how: Cut::FlipFlop { .. } | Cut::Swizzle { .. }, .. }
                | Action::Crash { what: Crash::Rolling { .. } | Crash::ShakeData { .. }, .. }
        );
        if !turns {
            self.faults.script.push(Step { at: self.now, action: action.clone() });
        }
        p16_visitors::record_step(self, &action);
        forecasts::record_step(self, &action);
        self.act(action, &mut rng);
    }

    /// Makes the random choices of an action.
    fn decide(&mut self, mut action: Action, rng: &mut Rng) -> Action {
        let is_about_busy = matches!(
            action,
            Action::Crash { what: Crash::Hosts, .. }
                | Action::HostFault {
                    how: HostFault::SaveDisk
                        | HostFault::Suspend(_)
                        | HostFault::HangDrivers(_)
                        | HostFault::LoseCommands(_),
                    ..
                }
        );
        match &mut action {
            // This count is a number of processes, so there are no hosts to choose.
            Action::Crash { what: Crash::Processes | Crash::HungProcesses, hosts: Target::Count(_) } => {}
            Action::Deploy { at, .. }
            | Action::Scale { at, .. }
            | Action::Rollout { at, .. }
            | Action::Remove { at }
            | Action::WriteLoop { at, .. }
            | Action::Poison { at, .. } => {
                *at = Target::Hosts(self.choose_responsive(at, rng));
            }
            Action::Restart { hosts, .. } => {
                // A host that is on but not admitted yet is joining, and does not count as dead.
                let is_dead = |host: &&Host| !host.is_up() && (host.is_admitted || !host.is_on);
                let dead = self.hosts.iter().filter(is_dead).map(|host| host.no).collect();
                *hosts = Some(Target::Hosts(match hosts {
                    None => dead,
                    Some(target) => self.among(target, dead, rng),
                }));
            }
            Action::Order { how, hosts } => *hosts = Target::Hosts(self.choose_for_order(how, hosts, rng)),
            Action::Cut { how: Cut::Pairs | Cut::HalfPairs, hosts } => *hosts = Target::Hosts(self.pairs(hosts, rng)),
            action => {
                if let Some(target) = action.target() {
                    let wanted = target.clone();
                    *target = Target::Hosts(if is_about_busy {
                        self.choose_busy(&wanted, rng)
                    } else {
                        self.choose(&wanted, rng)
                    });
                }
            }
        }
        action
    }

    fn act(&mut self, action: Action, rng: &mut Rng) {
        let word = action.word();
        match action {
            Action::Deploy { at, files } => self.deploy(&named(at), files),
            Action::Scale { service, replicas, at } => self.scale(&service, replicas, &named(at)),
            Action::Rollout { service, order, at } => self.order_rollout(&service, order, &named(at)),
            Action::Remove { at } => self.remove(&named(at)),
            Action::Order { how, hosts } => {
                for host in named(hosts) {
                    self.order(word, &how, host);
                }
            }
            Action::Poison { at, place, first } => {
                for host in named(at) {
                    self.poison(host, place, first);
                }
            }
            Action::WriteLoop { at, time, every, kib } => {
                let until = self.now + time;
                named(at)
                    .into_iter()
                    .for_each(|host| self.write_again(host, crate::world::event::Loop { until, every, kib }));
            }
            Action::Crash { what: Crash::Processes, hosts } => {
                self.fault_processes(&hosts, word, ProcessStep::End(Exit::Signal(9)), rng);
            }
            Action::Crash { what: Crash::HungProcesses, hosts } => {
                self.fault_processes(&hosts, word, ProcessStep::Hang, rng)
            }
            Action::Crash { what: Crash::Agents, hosts } => {
                for no in named(hosts) {
                    self.faults.count_effect(word);
                    self.stop_agent(no);
                }
            }
            Action::Crash { what: Crash::Rolling { within, down, version }, hosts } => {
                self.roll(&named(hosts), within, down, version);
            }
            Action::Crash { what: Crash::ShakeData { within }, hosts } => self.shake_data(&named(hosts), within, rng),
            Action::Crash { what: Crash::Hosts, hosts } => {
                for no in named(hosts) {
                    self.crash_host(no);
                }
            }
            Action::Restart { hosts, disk, version } => {
                self.restart(hosts.map_or_else(Vec::new, named), disk, version);
            }
            Action::Cut { how, hosts } => self.cut(how, named(hosts), rng),
            Action::Heal(None) => {
                self.record_losses_healed();
                self.net.heal();
                self.cuts_changed();
            }
            Action::Heal(Some(hosts)) => {
                self.record_losses_healed();
                self.net.heal_around(&named(hosts));
                self.cuts_changed();
            }
            Action::Network(conditions) => self.net.conditions = conditions,
            Action::HostFault { how, hosts } => {
                for no in named(hosts) {
                    self.inject(word, how, no);
                }
            }
            Action::Calm { core } => self.calm(named(core)),
        }
    }

    /// Lists each kind of fault that had no effect, and each step that hit no host. The run proves nothing about these
    /// faults.
    pub(crate) fn ineffective_faults(&self) -> Vec<(&'static str, String)> {
        if self.scenario.may_miss {
            return Vec::new();
        }
        let mut words: BTreeSet<&'static str> = BTreeSet::new();
        for step in &self.timeline {
            match &step.action {
                Action::Restart { disk: DiskState::Kept | DiskState::EmptyMount | DiskState::Lost, .. } => {
                    words.insert("restart");
                }
                Action::Restart { disk: DiskState::Old, .. } => {
                    words.insert("old-disk");
                }
                Action::Restart { disk: DiskState::OldWithSlowClock, .. } => {
                    words.extend(["old-disk", "old-disk-noticed"])
                }
                Action::HostFault { how: HostFault::SaveDisk | HostFault::FreeDisk, .. }
                | Action::Crash { what: Crash::ShakeData { .. }, .. }
                | Action::Heal(_)
                | Action::Network(_) => {}
                // A node whose clock is this far off must have refused a write because of its clock.
                Action::HostFault { how: HostFault::JumpClock(ms), .. }
                    if u128::from(ms.unsigned_abs()) > MAX_CLOCK_AHEAD.as_millis() =>
                {
                    words.extend(["jump-clocks", "clocks-refused"]);
                }
                // A rolling restart consists of single crashes and restarts. The periodic cuts below consist of clogs.
                Action::Crash { what: Crash::Rolling { version, .. }, .. } => {
                    words.extend(["crash-agents", "restart"]);
                    words.extend(version.map(|to| if to == WireVersion::NEXT { "upgrade" } else { "downgrade" }));
                }
                Action::Cut { how: Cut::FlipFlop { .. } | Cut::Swizzle { .. }, .. } => {
                    words.insert("clog");
                }
                action => {
                    words.insert(action.word());
                }
            }
        }
        if words.contains("upgrade") {
            words.extend(["unknown-kinds", "next-frames"]);
        }
        let network = &self.scenario.network;
        let needs = [
            (network.loss.num, "loss"),
            (network.duplicate.num, "duplicate"),
            (network.reorder.num, "reorder"),
            (u32::from(network.bandwidth > 0), "bandwidth"),
        ];
        words.extend(needs.iter().filter(|(num, _)| *num > 0).map(|(_, word)| *word));
        let effect_counts = self.effect_counts();
        let missed = words.into_iter().filter(|word| !effect_counts.contains_key(word));
        let without_effect =
            missed.map(|word| (word, format!("`{word}` has had no effect, so the scenario does not test it")));
        let missed_lines = self.faults.missed.iter().map(|(at, word)| {
            let remedy = "choose hosts that it can apply to at that time, or remove the line";
            (*word, format!("`{word}` at {} s matched no host; {remedy}", seconds(*at)))
        });
        let idle = self.is_never_deployed().then(|| {
            (
                "services",
                "services were never deployed; add a line `deploy:` to the timeline, or `start: running`".to_owned(),
            )
        });
        idle.into_iter().chain(without_effect).chain(missed_lines).collect()
    }

    /// True if the scenario has services with replicas but never deploys them.
    fn is_never_deployed(&self) -> bool {
        let is_deploy = |step: &Step| matches!(step.action, Action::Deploy { .. });
        let is_wanted = |line: &ServiceLine| {
            let is_global = line.model.as_ref().is_some_and(|model| model.mode.is_global());
            is_global || line.replicas.among(self.host_count()) > 0
        };
        let scenario = &self.scenario;
        scenario.start != Start::Running
            && scenario.services.iter().any(is_wanted)
            && !scenario.timeline.iter().any(is_deploy)
    }

    /// How often each kind of fault had an effect, including the network's counters.
    pub(crate) fn effect_counts(&self) -> BTreeMap<&'static str, u64> {
        let net = &self.net.counters;
        let mut effect_counts = self.faults.effect_counts.clone();
        effect_counts.extend(self.net.effect_counts.iter().map(|(word, count)| (*word, *count)));
        let rehearsed =
            self.hosts.iter().filter_map(|host| host.node.get()).map(|n| n.gossip().rehearsal_frames()).sum();
        let of_net = [
            ("next-frames", rehearsed),
            ("loss", net.lost),
            ("duplicate", net.doubled),
            ("reorder", net.held_back),
            ("bandwidth", net.queued),
            ("refused", net.refused),
            ("black-holed", net.black_holed),
            ("syncs-lost", self.hosts.iter().map(|host| host.disk.lost).sum()),
            ("deploys-refused", self.operator.refused.len() as u64),
            (
                "clocks-refused",
                self.operator
                    .refused
                    .iter()
                    .filter(|rejection| matches!(rejection, Rejection::Agent(AgentRejection::ClockOff { .. })))
                    .count() as u64,
            ),
        ];
        effect_counts.extend(of_net.into_iter().filter(|(_, count)| *count > 0));
        effect_counts
    }

    /// Appends a step to the timeline during the run.
    fn later(&mut self, after: Nanos, action: Action) {
        let at = self.now + after;
        self.timeline.push(Step { at, action });
        self.queue.push(at, Event::Step(self.timeline.len() - 1));
    }
}

/// The hosts of a target whose random choices have been made.
fn named(target: Target) -> Vec<HostNo> {
    match target {
        Target::Hosts(hosts) => hosts,
        Target::Count(_) | Target::Zone(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::{MS, SECOND};

    /// Starts forty hosts within a millisecond, and runs until `up` of them are up.
    fn world_with_join_queue(up: usize) -> Result<World, String> {
        let text = "name: x\nabout: y\nhosts: 40\nstart: {cold: {within: 1ms}}\nnetwork: {latency: [2ms, 4ms]}\n\
                    timeline: []\nsettle: 10s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        while world.hosts.iter().filter(|host| host.is_up()).count() < up && world.advance(MS) {}
        Ok(world)
    }

    #[test]
    fn restart_includes_hosts_that_crashed_while_joining() -> Result<(), String> {
        // Case 1: the host returns after its turn. Case 2: it is reinstalled while its join reply is in flight.
        for (disk, down) in [(DiskState::Kept, 10 * SECOND), (DiskState::Lost, 0)] {
            let mut world = world_with_join_queue(2)?;
            let newcomers: Vec<_> = world.hosts.iter().filter(|host| !host.is_admitted).map(|host| host.no).collect();
            assert!(!newcomers.is_empty(), "all hosts have joined already");
            for no in newcomers {
                world.crash_host(no);
            }
            world.advance(down);
            let mut rng = Seed(1).rng();
            let restart = world.decide(Action::Restart { hosts: None, disk, version: None }, &mut rng);
            world.act(restart, &mut rng);
            world.advance(20 * SECOND);
            let roster = world.hosts[0].disk.image.roster();
            assert!(world.hosts.iter().all(|host| host.is_up() && roster.contains(&host.id)), "{disk:?}");
        }
        Ok(())
    }

    #[test]
    fn newcomers_find_another_seed_when_theirs_is_paused() -> Result<(), String> {
        let mut world = world_with_join_queue(2)?;
        assert!(world.hosts.iter().any(|host| !host.is_admitted), "nobody waits");
        world.inject("pause", HostFault::Pause(30 * SECOND), 0);
        world.advance(10 * SECOND);
        assert!(world.hosts.iter().all(Host::is_up), "some newcomers still wait for the paused seed");
        Ok(())
    }

    #[test]
    fn step_without_hosts_is_reported_even_if_its_kind_had_effect() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\ntimeline:\n  - {at: 1s, crash-agents: [1]}\n  \
                    - {at: 2s, restart: kept-disk}\n  - {at: 3s, restart: kept-disk}\n  \
                    - {at: 4s, crash-agents: [7]}\nsettle: 10s\nend: 20s\n";
        let problems = |text: &str| {
            let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
            world.run();
            Ok::<_, String>(world.ineffective_faults().into_iter().map(|(_, text)| text).collect::<Vec<_>>())
        };
        assert_matches!(problems(text)?.as_slice(), [one] if one.contains("`restart` at 3 s"),
            "{:?}",
            problems(text));
        assert!(problems(&format!("{text}faults-may-miss: true\n"))?.is_empty());
        Ok(())
    }

    #[test]
    fn services_that_are_never_deployed_are_reported() -> Result<(), String> {
        let web = "{name: web, replicas: 2}";
        let deploy = "{at: 1s, deploy: }";
        for (start, service, timeline, is_reported) in [
            ("joined", web, "", true),
            ("{cold: {within: 1s}}", "{name: log, spec: {\"mode\": \"Global\"}}", "", true),
            ("joined", web, deploy, false),
            ("running", web, "", false),
            ("joined", "{name: web, replicas: 0}", "", false),
            ("joined", "", "", false),
        ] {
            let text = format!(
                "name: x\nabout: y\nhosts: 2\nstart: {start}\nservices: [{service}]\ntimeline: [{timeline}]\n\
                 settle: 1s\nend: 5s\n"
            );
            let problems = World::new(Arc::new(parse("x", &text)?), Seed(1)).ineffective_faults();
            let problems: Vec<String> = problems.into_iter().map(|(_, text)| text).collect();
            assert_eq!(problems.iter().any(|text| text.contains("never deployed")), is_reported, "{text}{problems:?}");
        }
        Ok(())
    }
}
