//! Faults: what the timeline does to the world, and the proof that each of them did something.
//!
//! Whatever is drawn for a line of the timeline (which hosts, when they are clogged) is drawn from a generator of that line,
//! so that leaving out another line changes nothing of it. What was drawn goes into the script: the same run with every
//! choice made. Faults act on hosts and network alone; they never touch a node.

mod choose;
mod crash;
mod network;
mod spoil;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{AgentProblem, Exit, Problem};
use dunlin_gossip::limits::MAX_CLOCK_AHEAD;
use dunlin_gossip::rng::Rng;
use dunlin_gossip::wire::WireVersion;

use crate::scenario::{Action, Crash, Cut, DiskFate, ServiceLine, Spoil, Start, Step, Target};
use crate::trace::measure::seconds;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::ProcessStep;

impl World {
    /// Does the next line of the timeline. In the calm, what cuts that take turns had still in store is void.
    pub(crate) fn step(&mut self, index: usize) {
        let Some(step) = self.timeline.get(index).filter(|_| self.faults.core.is_none()) else { return };
        let mut rng = self.seed.split("step").nth(index as u64).rng();
        let (word, mut wanted) = (step.action.word(), step.action.clone());
        let mut action = self.decide(wanted.clone(), &mut rng);
        // What a line leads to may be overtaken by the next one, and a smaller world goes without those about hosts that it lacks.
        let lacks = |hosts: &[HostNo]| !hosts.is_empty() && hosts.iter().all(|no| *no >= self.host_count());
        let is_meant = index < self.scenario.timeline.len()
            && !matches!(wanted.target(), Some(Target::Hosts(hosts)) if lacks(hosts));
        if is_meant && matches!(action.target(), Some(Target::Hosts(hosts)) if hosts.is_empty()) {
            self.faults.missed.insert((self.now, word));
        }
        let turns = matches!(
            action,
            Action::Cut { how: Cut::FlipFlop { .. } | Cut::Swizzle { .. }, .. }
                | Action::Crash { what: Crash::InTurn { .. }, .. }
        );
        if !turns {
            self.faults.script.push(Step { at: self.now, action: action.clone() });
        }
        self.act(action, &mut rng);
    }

    /// Makes the choices that an action leaves open.
    fn decide(&mut self, mut action: Action, rng: &mut Rng) -> Action {
        let is_about_busy = matches!(
            action,
            Action::Crash { what: Crash::Hosts, .. }
                | Action::Spoil {
                    how: Spoil::SaveDisk | Spoil::Suspend(_) | Spoil::HangDrivers(_) | Spoil::LoseCommands(_),
                    ..
                }
        );
        match &mut action {
            // How many processes is not which hosts.
            Action::Crash { what: Crash::Processes | Crash::Wits, hosts: Target::Count(_) } => {}
            Action::Deploy { at, .. }
            | Action::Scale { at, .. }
            | Action::Rollout { at, .. }
            | Action::Remove { at }
            | Action::WriteLoop { at, .. }
            | Action::Poison { at, .. } => {
                *at = Target::Hosts(self.who_answers(at, rng));
            }
            Action::Restart { hosts, .. } => {
                // Who has power and is not admitted yet stands at a door.
                let is_dead = |host: &&Host| !host.is_up() && (host.is_admitted || !host.is_on);
                let dead = self.hosts.iter().filter(is_dead).map(|host| host.no).collect();
                *hosts = Some(Target::Hosts(match hosts {
                    None => dead,
                    Some(target) => self.among(target, dead, rng),
                }));
            }
            Action::Order { how, hosts } => *hosts = Target::Hosts(self.who_is_ordered(how, hosts, rng)),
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
            Action::Rollout { service, order, at } => self.say_rollout(&service, order, &named(at)),
            Action::Remove { at } => self.remove(&named(at)),
            Action::Order { how, hosts } => named(hosts).into_iter().for_each(|host| self.order(&how, host)),
            Action::Poison { at, place, first } => {
                named(at).into_iter().for_each(|host| self.poison(host, place, first));
            }
            Action::WriteLoop { at, time, every, kib } => {
                let until = self.now + time;
                named(at)
                    .into_iter()
                    .for_each(|host| self.write_again(host, crate::world::event::Loop { until, every, kib }));
            }
            Action::Crash { what: Crash::Processes, hosts } => {
                self.strike_processes(&hosts, word, ProcessStep::End(Exit::Signal(9)), rng);
            }
            Action::Crash { what: Crash::Wits, hosts } => self.strike_processes(&hosts, word, ProcessStep::Hang, rng),
            Action::Crash { what: Crash::Agents, hosts } => {
                for no in named(hosts) {
                    self.faults.bite(word);
                    self.agent_ends(no);
                }
            }
            Action::Crash { what: Crash::InTurn { within, down, version }, hosts } => {
                self.roll(&named(hosts), within, down, version);
            }
            Action::Crash { what: Crash::Hosts, hosts } => named(hosts).into_iter().for_each(|no| self.host_dies(no)),
            Action::Restart { hosts, disk, version } => {
                self.restart(hosts.map_or_else(Vec::new, named), disk, version);
            }
            Action::Cut { how, hosts } => self.cut(how, named(hosts), rng),
            Action::Heal(None) => {
                self.losses_end();
                self.net.heal();
                self.cuts_changed();
            }
            Action::Heal(Some(hosts)) => {
                self.losses_end();
                self.net.heal_around(&named(hosts));
                self.cuts_changed();
            }
            Action::Network(conditions) => self.net.conditions = conditions,
            Action::Spoil { how, hosts } => named(hosts).into_iter().for_each(|no| self.spoil(word, how, no)),
            Action::Calm { core } => self.calm(named(core)),
        }
    }

    /// What the timeline asked for and did not happen: a fault that does not bite proves nothing, nor does a line that meets nobody
    /// where another one of its kind does.
    pub(crate) fn toothless(&self) -> Vec<(&'static str, String)> {
        if self.scenario.may_miss {
            return Vec::new();
        }
        let mut words: BTreeSet<&'static str> = BTreeSet::new();
        for step in &self.timeline {
            match &step.action {
                Action::Restart { disk: DiskFate::Kept | DiskFate::Lost, .. } => drop(words.insert("restart")),
                Action::Restart { disk: DiskFate::Old, .. } => drop(words.insert("old-disk")),
                Action::Restart { disk: DiskFate::OldAndSlow, .. } => words.extend(["old-disk", "old-disk-noticed"]),
                Action::Spoil { how: Spoil::SaveDisk | Spoil::FreeDisk, .. } | Action::Heal(_) | Action::Network(_) => {
                }
                // Whose clock is so far off must have refused a write, and said why.
                Action::Spoil { how: Spoil::JumpClock(ms), .. }
                    if u128::from(ms.unsigned_abs()) > MAX_CLOCK_AHEAD.as_millis() =>
                {
                    words.extend(["jump-clocks", "clocks-refused"]);
                }
                // This is made of single deaths and returns, and those after it of cloggings.
                Action::Crash { what: Crash::InTurn { version, .. }, .. } => {
                    words.extend(["crash-agents", "restart"]);
                    words.extend(version.map(|to| if to == WireVersion::NEXT { "upgrade" } else { "downgrade" }));
                }
                Action::Cut { how: Cut::FlipFlop { .. } | Cut::Swizzle { .. }, .. } => drop(words.insert("clog")),
                action => drop(words.insert(action.word())),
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
        let bites = self.bites();
        let missed = words.into_iter().filter(|word| !bites.contains_key(word));
        let without_effect =
            missed.map(|word| (word, format!("`{word}` has had no effect; the scenario proves nothing of it")));
        let missed_lines = self.faults.missed.iter().map(|(at, word)| {
            let remedy = "let it be about hosts that are there then, or leave it out";
            (*word, format!("`{word}` at {} s has met nobody; {remedy}", seconds(*at)))
        });
        let idle = self.is_never_deployed().then(|| {
            (
                "services",
                "services were never deployed; add a line `deploy:` to the timeline, or `start: running`".to_owned(),
            )
        });
        idle.into_iter().chain(without_effect).chain(missed_lines).collect()
    }

    /// True if something should run, and nobody ever says so.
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

    /// What has had an effect, and how often; the network's own counters included.
    pub(crate) fn bites(&self) -> BTreeMap<&'static str, u64> {
        let net = &self.net.counters;
        let mut bites = self.faults.bites.clone();
        bites.extend(self.net.bites.iter().map(|(word, count)| (*word, *count)));
        let rehearsed = self.hosts.iter().filter_map(|host| host.node.as_ref()).map(|n| n.gossip().rehearsed()).sum();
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
                    .filter(|problem| matches!(problem, Problem::Agent(AgentProblem::ClockOff { .. })))
                    .count() as u64,
            ),
        ];
        bites.extend(of_net.into_iter().filter(|(_, count)| *count > 0));
        bites
    }

    /// Appends a line to the timeline while it runs.
    fn later(&mut self, after: Nanos, action: Action) {
        let at = self.now + after;
        self.timeline.push(Step { at, action });
        self.queue.push(at, Event::Step(self.timeline.len() - 1));
    }
}

/// The hosts of a target after the choice.
fn named(target: Target) -> Vec<HostNo> {
    match target {
        Target::Hosts(hosts) => hosts,
        Target::Count(_) | Target::Zone(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::{MS, SECOND};

    /// Forty hosts that all start within a millisecond, until so many are up.
    fn crowd(up: usize) -> Result<World, String> {
        let text = "name: x\nabout: y\nhosts: 40\nstart: {cold: {within: 1ms}}\nnetwork: {latency: [2ms, 4ms]}\n\
                    timeline: []\nsettle: 10s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        while world.hosts.iter().filter(|host| host.is_up()).count() < up && world.advance(MS) {}
        Ok(world)
    }

    #[test]
    fn who_loses_power_at_a_door_is_among_those_that_are_restarted() -> Result<(), String> {
        // After its turn came and went; and as somebody else, while the answer to who it was is under way.
        for (disk, down) in [(DiskFate::Kept, 10 * SECOND), (DiskFate::Lost, 0)] {
            let mut world = crowd(2)?;
            let newcomers: Vec<_> = world.hosts.iter().filter(|host| !host.is_admitted).map(|host| host.no).collect();
            assert!(!newcomers.is_empty(), "all are in");
            newcomers.into_iter().for_each(|no| world.host_dies(no));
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
    fn whoever_stands_at_the_door_of_an_agent_that_stalls_finds_another() -> Result<(), String> {
        let mut world = crowd(2)?;
        assert!(world.hosts.iter().any(|host| !host.is_admitted), "nobody waits");
        world.spoil("pause", Spoil::Pause(30 * SECOND), 0);
        world.advance(10 * SECOND);
        assert!(world.hosts.iter().all(Host::is_up), "some wait for it to wake");
        Ok(())
    }

    #[test]
    fn a_line_that_meets_nobody_is_told_though_another_of_its_kind_had_an_effect() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\ntimeline:\n  - {at: 1s, crash-agents: [1]}\n  \
                    - {at: 2s, restart: kept-disk}\n  - {at: 3s, restart: kept-disk}\n  \
                    - {at: 4s, crash-agents: [7]}\nsettle: 10s\nend: 20s\n";
        let told = |text: &str| {
            let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
            world.run();
            Ok::<_, String>(world.toothless().into_iter().map(|(_, text)| text).collect::<Vec<_>>())
        };
        assert!(matches!(told(text)?.as_slice(), [one] if one.contains("`restart` at 3 s")), "{:?}", told(text));
        assert!(told(&format!("{text}faults-may-miss: true\n"))?.is_empty());
        Ok(())
    }

    #[test]
    fn services_that_nobody_deploys_prove_nothing() -> Result<(), String> {
        let (web, deploy) = ("{name: web, replicas: 2}", "{at: 1s, deploy: }");
        for (start, service, timeline, is_told) in [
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
            let told = World::new(Arc::new(parse("x", &text)?), Seed(1)).toothless();
            let told: Vec<String> = told.into_iter().map(|(_, text)| text).collect();
            assert_eq!(told.iter().any(|text| text.contains("never deployed")), is_told, "{text}{told:?}");
        }
        Ok(())
    }
}
