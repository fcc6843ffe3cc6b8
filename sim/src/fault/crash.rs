//! Crashes and restarts, and the calm phase, in which a core of hosts must converge without the rest.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ReplicaKey, Slot};
use dunlin_gossip::rng::Rng;
use dunlin_gossip::wire::WireVersion;

use crate::check::{p5_jobs, p12_data};
use crate::scenario::{Action, Crash, Cut, DiskState, Target};
use crate::trace::failover::Loss;
use crate::world::World;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};
use crate::world::store::Files;
use crate::world::workload::{Process, ProcessStep};

/// How far `restart: old-disk-and-clock` sets a clock back. It exceeds the age of the saved disk, so the next boot gets
/// a generation that the cluster has already seen.
const SET_BACK_MS: i64 = 120_000;

impl World {
    pub(super) fn crash_host(&mut self, no: HostNo) {
        if !self.hosts[no as usize].is_on {
            return;
        }
        self.faults.count_effect("crash-hosts");
        self.faults.dead.insert(no, (self.now, BTreeSet::new()));
        self.truth.forget_recent_finishes(no, self.now.saturating_sub(p5_jobs::SPREAD_TIME));
        let now = self.now;
        if let Some(run_log) = &mut self.run_log {
            run_log.failovers.record_crash(now, no);
        }
        let host = &mut self.hosts[no as usize];
        host.is_on = false;
        host.power += 1;
        self.stop_agent(no);
        self.follow_power_change();
        let host = &mut self.hosts[no as usize];
        let processes = std::mem::take(&mut host.processes.all);
        for (alloc, process) in processes.into_iter().filter(|(_, p)| p.runs()) {
            self.lose_with_host(no, alloc, &process, "its host dies");
            let replica = process.replica;
            // A replica of a global service cannot move to another host.
            if !matches!(replica.slot, Slot::Node(_)) {
                self.truth.start_failover(self.now, &replica);
                if let Some(run_log) = self.run_log.as_mut() {
                    run_log.failovers.record_loss(now, &replica, no, Loss::Crash);
                }
                self.truth.figures.moves_minimum += 1;
            }
        }
    }

    /// Ends a running process whose host goes down. It writes until then, unless it is frozen.
    fn lose_with_host(&mut self, no: HostNo, alloc: AllocId, process: &Process, why: &str) {
        if let Some(kind) = process.write_kind() {
            self.write_data(no, &process.replica.service, process.behaviour.version, kind);
        }
        self.process_lost(no, &process.replica, alloc, process.behaviour, why);
        self.truth.self_exited.remove(&process.replica);
    }

    /// Restarts the agents one after another, as in a rolling upgrade of the cluster.
    pub(super) fn roll(&mut self, hosts: &[HostNo], within: Nanos, down: Nanos, version: Option<WireVersion>) {
        let count = hosts.len() as u64;
        for (turn, host) in (0..).zip(hosts) {
            let at = within * turn / count;
            let hosts = Target::Hosts(vec![*host]);
            self.later(at, Action::Crash { what: Crash::Agents, hosts: hosts.clone() });
            self.later(at + down, Action::Restart { hosts: Some(hosts), disk: DiskState::Kept, version });
        }
    }

    pub(super) fn restart(&mut self, hosts: Vec<HostNo>, disk_state: DiskState, version: Option<WireVersion>) {
        for no in hosts {
            self.faults.dead.remove(&no);
            if self.hosts[no as usize].is_up() {
                continue;
            }
            self.faults.count_effect("restart");
            if !self.hosts[no as usize].is_on || disk_state == DiskState::Lost {
                self.truth.arrivals.entry(no).or_default();
            }
            self.disk_after(no, disk_state);
            let host = &mut self.hosts[no as usize];
            let wire = version.unwrap_or(host.wire);
            let changed = wire.cmp(&std::mem::replace(&mut host.wire, wire));
            host.is_on = true;
            let at = self.now + host.rng.range(10 * MS..100 * MS);
            self.queue.push(at, Event::AgentStarts { host: no, power: host.power });
            match changed {
                Ordering::Greater => self.faults.count_effect("upgrade"),
                Ordering::Less => self.faults.count_effect("downgrade"),
                Ordering::Equal => {}
            }
        }
        self.follow_power_change();
    }

    fn disk_after(&mut self, no: HostNo, disk_state: DiskState) {
        if disk_state != DiskState::Kept {
            self.data.losses.insert(no, self.now);
        }
        let host = &mut self.hosts[no as usize];
        match disk_state {
            DiskState::Kept => {}
            DiskState::EmptyMount => {
                host.disk.data.places.values_mut().for_each(|files| *files = Files::default());
                p12_data::record_state(self, no);
            }
            DiskState::Old | DiskState::OldWithSlowClock => {
                if disk_state == DiskState::OldWithSlowClock {
                    host.clock.skew_ms -= SET_BACK_MS;
                }
                let Some((mut image, data)) = host.disk.saved.take() else { return };
                host.disk.data = data;
                let differs = host.disk.image.differs(&mut image);
                host.disk.image = image;
                if differs {
                    host.boot_before_old_disk = Some(host.boot);
                    self.faults.count_effect("old-disk");
                    self.disk_replaced(no);
                }
            }
            DiskState::Lost => {
                host.power += 1;
                let processes = std::mem::take(&mut host.processes.all);
                for (alloc, process) in processes.into_iter().filter(|(_, p)| p.runs()) {
                    self.lose_with_host(no, alloc, &process, "its host is reinstalled");
                }
                let host = &mut self.hosts[no as usize];
                let before = host.id;
                host.reinstall(self.seed);
                self.faults.keys += 1;
                host.key = self.faults.keys;
                self.by_id.replace(&before, host.id, no);
                self.faults.count_effect("lost-disk");
                self.disk_replaced(no);
            }
        }
    }

    /// Applies a step, such as a kill or a hang, to the running processes that the target selects.
    pub(super) fn fault_processes(&mut self, target: &Target, word: &'static str, step: ProcessStep, rng: &mut Rng) {
        let mut running: Vec<(HostNo, ReplicaKey, AllocId)> = self
            .truth
            .runs
            .iter()
            .flat_map(|(replica, runs)| runs.iter().map(|run| (run.host, replica.clone(), run.alloc)))
            .collect();
        match target {
            Target::Count(count) => {
                rng.shuffle(&mut running);
                running.truncate(count.among(u32::try_from(self.hosts.len()).unwrap_or(u32::MAX)) as usize);
            }
            Target::Hosts(hosts) => running.retain(|(host, _, _)| hosts.contains(host)),
            Target::Zone(zone) => running.retain(|(host, _, _)| self.net.zone_of(*host) == *zone),
        }
        for (host, replica, alloc) in running {
            self.faults.count_effect(word);
            self.truth.note(self.now, &replica, &format!("{word} hits {alloc:?}"));
            let Some(process) = self.hosts[host as usize].processes.all.get(&alloc) else { continue };
            let power = self.hosts[host as usize].power;
            let attempt = process.attempt;
            self.queue.push(self.now, Event::Process { host, power, alloc, attempt, step });
        }
    }

    /// The largest group of these hosts that can discover each other. Two hosts are connected if either one's disk
    /// lists the other as a member. One direction is enough, because all other copies of an admission may be lost.
    fn connected_by_roster(&mut self, mut hosts: BTreeSet<HostNo>) -> BTreeSet<HostNo> {
        let newcomers: BTreeSet<HostNo> =
            hosts.iter().copied().filter(|no| !self.hosts[*no as usize].is_admitted).collect();
        hosts.retain(|no| !newcomers.contains(no));
        let ids: BTreeMap<HostNo, NodeId> = hosts.iter().map(|no| (*no, self.hosts[*no as usize].id)).collect_map();
        let knows: BTreeMap<HostNo, BTreeSet<NodeId>> =
            hosts.iter().map(|no| (*no, self.hosts[*no as usize].disk.image.roster())).collect_map();
        let are_connected = |a: &HostNo, b: &HostNo| knows[a].contains(&ids[b]) || knows[b].contains(&ids[a]);
        let mut largest = BTreeSet::new();
        while let Some(first) = hosts.pop_first() {
            let mut part = BTreeSet::from([first]);
            let mut next = vec![first];
            while let Some(known) = next.pop() {
                let more: Vec<HostNo> = hosts.iter().copied().filter(|other| are_connected(&known, other)).collect();
                hosts.retain(|other| !more.contains(other));
                part.extend(more.iter().copied());
                next.extend(more);
            }
            if part.len() > largest.len() {
                largest = part;
            }
        }
        largest.extend(newcomers);
        largest
    }

    /// Starts the calm phase. All faults in the core end, and all other hosts are cut off and paused forever. The core
    /// must then converge without help, as in TigerBeetle's liveness mode.
    pub(super) fn calm(&mut self, core: Vec<HostNo>) {
        let core = self.connected_by_roster(core.into_iter().collect_set());
        let rest: Vec<HostNo> = self.hosts.iter().map(|host| host.no).filter(|no| !core.contains(no)).collect();
        self.net.heal();
        self.net.conditions = crate::world::net::Conditions::default();
        self.net.cut(Cut::Partition, &rest);
        self.record_unreachable(&rest, Loss::Cut);
        self.cuts_changed();
        for no in rest {
            self.hosts[no as usize].paused_until = Nanos::MAX;
            self.truth.stops_answering(no);
        }
        self.faults.count_effect("calm");
        for no in &core {
            if self.hosts[*no as usize].clock.suspended_until > self.now {
                self.suspend(*no, self.now);
            }
            let host = &mut self.hosts[*no as usize];
            let was_half_dead = host.is_half_dead();
            host.recover(self.now);
            host.processes.is_calm = true;
            if !host.is_up() {
                host.is_on = true;
                self.queue.push(self.now + MS, Event::AgentStarts { host: *no, power: host.power });
            } else if was_half_dead {
                self.report_health(*no);
            }
        }
        self.follow_power_change();
        self.faults.core = Some(core);
        self.count_holders();
        self.truth.forget_losses();
        self.membership_changed();
    }
}
