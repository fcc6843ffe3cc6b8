//! Injects and repairs faults, and knows which hosts work and reach each other meanwhile.

use std::collections::BTreeSet;

use dunlin_gossip::rng::Rng;
use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use crate::HOSTS;
use crate::round::{Fault, Kind};
use crate::verdict::{Check, Finding};

/// The state of a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Condition {
    #[default]
    Sound,
    Off,
    AgentKilled,
    AgentStopped,
    EngineKilled,
    EngineStopped,
    Flushed,
    DiskFull,
}

/// The faults that last at the moment.
#[derive(Default)]
pub(crate) struct Damage {
    pub(crate) conditions: [Condition; HOSTS],
    /// The directions, from a host to another, in which the switch drops all packets.
    dropped: BTreeSet<(usize, usize)>,
    pub(crate) has_loss: bool,
    /// How many exits of each agent a fault has caused, or a finding has reported.
    known_exits: [usize; HOSTS],
}

impl Damage {
    pub(crate) fn inject(&mut self, site: &mut Site, fault: &Fault, rng: &mut Rng) {
        let n = fault.hosts.first().copied().unwrap_or(0);
        let host = &site.hosts[n];
        let is_named = |n: usize| fault.hosts.contains(&n);
        match fault.kind {
            Kind::PowerCut => self.cut_power(site, n),
            Kind::Reboot => {
                self.cut_power(site, n);
                self.repair_host(site, n);
            }
            Kind::Blackout => {
                for n in 0..HOSTS {
                    self.cut_power(site, n);
                }
                self.repair_hosts(site, rng);
            }
            Kind::KillAgent => {
                host.stop("agent", Signal::SIGKILL);
                self.known_exits[n] += 1;
                self.conditions[n] = Condition::AgentKilled;
            }
            Kind::StopAgent => {
                host.signal("agent", Signal::SIGSTOP);
                self.conditions[n] = Condition::AgentStopped;
            }
            Kind::KillEngine => {
                host.stop("engine", Signal::SIGKILL);
                self.conditions[n] = Condition::EngineKilled;
            }
            Kind::StopEngine => {
                host.signal("engine", Signal::SIGSTOP);
                self.conditions[n] = Condition::EngineStopped;
            }
            Kind::KillTunnel => signal_tunnel(host, Signal::SIGKILL),
            Kind::StopTunnel => signal_tunnel(host, Signal::SIGSTOP),
            Kind::Crash if !host.is_on() => {}
            Kind::Crash => {
                let pids: Vec<String> = host.list_containers().iter().map(|container| container.pid()).collect();
                // A container may have ended since it was listed.
                host.sh(&format!("kill -KILL {} || true", pids.join(" ")));
            }
            Kind::Flush => {
                host.sh("nft flush ruleset");
                self.conditions[n] = Condition::Flushed;
            }
            // Without the filter, the second command may delete data, as it does under Docker Compose.
            Kind::Prune => {
                host.sh("docker volume prune --force --all || docker volume prune --force");
                host.sh("docker system prune --force --all --volumes --filter 'label!=dunlin.holds'");
            }
            Kind::DiskFull => {
                host.fill_disk();
                self.conditions[n] = Condition::DiskFull;
            }
            Kind::Churn => use_up_addresses(host),
            Kind::Isolate | Kind::Split => self.drop_packets(site, |from, to| is_named(from) != is_named(to)),
            Kind::Mute => self.drop_packets(site, |from, _| from == n),
            Kind::Deafen => self.drop_packets(site, |_, to| to == n),
            Kind::Cut => self.drop_packets(site, |from, to| is_named(from) && is_named(to)),
            Kind::OneWay => self.drop_packets(site, |from, to| fault.hosts == [from, to]),
            Kind::Loss => {
                site.lose_packets(20);
                self.has_loss = true;
            }
        }
    }

    fn cut_power(&mut self, site: &mut Site, n: usize) {
        match self.conditions[n] {
            Condition::Off => return,
            // Docker does not start on a full disk.
            Condition::DiskFull => site.hosts[n].free_disk(),
            _ => {}
        }
        // The agent may see its disk fail, and exit, before it is killed.
        let exits = site.hosts[n].count_exits("agent");
        site.cut_power(n);
        self.known_exits[n] += site.hosts[n].count_exits("agent") - exits;
        self.conditions[n] = Condition::Off;
    }

    fn drop_packets(&mut self, site: &Site, is_dropped: impl Fn(usize, usize) -> bool) {
        for from in 0..HOSTS {
            for to in (0..HOSTS).filter(|to| *to != from && is_dropped(from, *to)) {
                site.drop_packets(from, to);
                self.dropped.insert((from, to));
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn repair(&mut self, site: &mut Site, rng: &mut Rng) {
        self.repair_hosts(site, rng);
        site.heal();
        self.dropped.clear();
        self.has_loss = false;
    }

    fn repair_hosts(&mut self, site: &mut Site, rng: &mut Rng) {
        let mut order: Vec<usize> = (0..HOSTS).collect();
        rng.shuffle(&mut order);
        for n in order {
            self.repair_host(site, n);
        }
    }

    fn repair_host(&mut self, site: &mut Site, n: usize) {
        let host = &site.hosts[n];
        match std::mem::take(&mut self.conditions[n]) {
            Condition::Sound => {}
            Condition::Off => site.boot(n),
            Condition::AgentKilled => host.start_agent(),
            Condition::AgentStopped => host.signal("agent", Signal::SIGCONT),
            Condition::EngineKilled => host.start_engine(),
            Condition::EngineStopped => host.signal("engine", Signal::SIGCONT),
            Condition::Flushed => {
                host.stop("engine", Signal::SIGTERM);
                host.start_engine();
            }
            Condition::DiskFull => host.free_disk(),
        }
    }

    /// Reports the agents that have exited by themselves since the last call.
    pub(crate) fn take_agent_exits(&mut self, site: &Site) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (host, known) in site.hosts.iter().zip(&mut self.known_exits) {
            let exits = host.count_exits("agent");
            if exits > *known {
                findings.push(Check::AgentExit.fail(format!("{}'s agent exited {} times", host.name, exits - *known)));
            }
            *known = exits;
        }
        findings
    }

    pub(crate) fn is_none(&self) -> bool {
        self.conditions == [Condition::Sound; HOSTS] && !self.is_in_switch()
    }

    /// True if the switch drops any packets.
    pub(crate) fn is_in_switch(&self) -> bool {
        self.has_loss || !self.dropped.is_empty()
    }

    pub(crate) fn has_agent(&self, n: usize) -> bool {
        !matches!(self.conditions[n], Condition::Off | Condition::AgentKilled | Condition::AgentStopped)
    }

    /// True if the host can start containers.
    pub(crate) fn is_working(&self, n: usize) -> bool {
        matches!(self.conditions[n], Condition::Sound | Condition::Flushed)
    }

    /// True if packets pass the switch in both directions.
    pub(crate) fn is_linked(&self, a: usize, b: usize) -> bool {
        !self.dropped.contains(&(a, b)) && !self.dropped.contains(&(b, a))
    }

    /// The *side* of a host with an agent: the agents that it reaches, directly or through others, and itself.
    pub(crate) fn side_of(&self, n: usize) -> BTreeSet<usize> {
        let mut side = BTreeSet::from([n]);
        for _ in 1..HOSTS {
            side = (0..HOSTS).filter(|a| self.has_agent(*a) && side.iter().any(|b| self.is_linked(*a, *b))).collect();
        }
        side
    }
}

/// Has a host claim 210 replicas that cannot start. Each takes an address, at far less cost than a container.
/// With more, the host would run out of addresses and take a fresh subnet.
fn use_up_addresses(host: &Machine) {
    let compose = format!(
        "services:
  broken:
    image: localhost/missing:1
    pull_policy: never
    deploy:
      replicas: 105
      placement: {{constraints: [node.hostname == {}]}}
      resources: {{reservations: {{cpus: '0.001', memory: 1M}}}}",
        host.name
    );
    host.write("/run/churn.yaml", compose);
    for _ in 0..2 {
        let earlier = host.log("agent").len();
        // A new name has no refusals. The deploy fails while the agent is starting.
        let stack = format!("churn{earlier}");
        let deploy = ["deploy", "--file", "/run/churn.yaml", "--stack", &stack, "--ack", "1"];
        until("a deploy", TIMEOUT, || host.run("dunlin", &deploy));
        until("the last claim", 3 * TIMEOUT, || {
            let is_last =
                |line: &str| line.contains(&format!("{stack}/broken.105")) && line.contains("assigned to this node");
            host.log("agent")[earlier..].lines().any(is_last).ok_or_else(String::new)
        });
        host.sh(&format!("dunlin rm {stack} --ack 1"));
    }
}

fn signal_tunnel(host: &Machine, signal: Signal) {
    // A host that has just booted may have no tunnel yet.
    until("the tunnel's process", TIMEOUT, || {
        let processes = host.sh("busybox ps -o pid,args");
        let is_tunnel = |line: &&str| line.split_whitespace().any(|word| word == "tunnel");
        let pid = processes.lines().find(is_tunnel).and_then(|line| line.split_whitespace().next());
        host.run("sh", &["-c", &format!("kill -{} {}", signal as i32, pid.ok_or(&processes)?)])
    });
}
