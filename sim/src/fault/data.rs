//! Random faults and orders for the hosts that have data.

use std::sync::Arc;

use dunlin_core::contract::Input;
use dunlin_gossip::rng::Rng;
use dunlin_gossip::wire::WireVersion;

use crate::check::p13_failover;
use crate::scenario::{Action, Count, Crash, Cut, DataOrder, DiskState, HostFault, Order, Target};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

const ORDERS: [DataOrder; 10] = {
    use DataOrder::{Cancel, Move, NameStandby, Promote, PromoteSafely, Protect, Repair, Restore, SetHome};
    [Protect, NameStandby, Move, Move, Cancel, Promote, PromoteSafely, Restore, SetHome, Repair]
};

/// The greatest error of a clock's rate that leases allow for, in parts per million.
const MAX_DRIFT: i64 = 10_000;

/// A fault, and the action that ends it.
type Episode = (Action, Option<Action>);

/// A fault or an order under which failover keeps its promises.
fn choose_for_failover(hosts: &[HostNo], no: HostNo, time: Nanos, rng: &mut Rng) -> Episode {
    let other = rng.pick(hosts).copied().filter(|other| *other != no);
    let some = match rng.below(8) {
        0 => hosts.to_vec(),
        1 | 2 => [no].into_iter().chain(other).collect(),
        _ => vec![no],
    };
    let target = || Target::Hosts(some.clone());
    let host = || Target::Hosts(vec![no]);
    let fault = |how| Action::HostFault { how, hosts: host() };
    let crash = |what| {
        let restart = Action::Restart { hosts: Some(target()), disk: DiskState::Kept, version: None };
        (Action::Crash { what, hosts: target() }, Some(restart))
    };
    let cut = |how| (Action::Cut { how, hosts: target() }, Some(Action::Heal(Some(target()))));
    let order = |how| (Action::Order { how: Order::Data(how), hosts: host() }, None);
    let node_order = |how| Action::Order { how, hosts: host() };
    match rng.below(32) {
        0 | 1 => crash(Crash::Agents),
        2..=5 => crash(Crash::Hosts),
        6 | 7 => cut(Cut::Clog),
        8 => cut(Cut::Partition),
        9 => cut(Cut::Mute),
        10 => cut(Cut::Deaf),
        11 if some.len() == 2 => cut(Cut::Pairs),
        11 | 12 => (fault(HostFault::Pause(time)), None),
        13 => (fault(HostFault::FillDisk), Some(fault(HostFault::FreeDisk))),
        14 => (fault(HostFault::SlowDisk(SECOND)), Some(fault(HostFault::SlowDisk(0)))),
        15 => (fault(HostFault::JumpClock(20_000)), Some(fault(HostFault::JumpClock(-20_000)))),
        16 => (Action::Crash { what: Crash::Processes, hosts: host() }, None),
        17 => order(DataOrder::RestartAgent),
        18 => order(DataOrder::Reboot),
        19 => order(DataOrder::Move),
        20 => order(DataOrder::NameStandby),
        21 => (order(DataOrder::Protect).0, Some(order(DataOrder::FailOver).0)),
        // A drained voter is replaced at once.
        22 | 23 => (node_order(Order::Drain(None)), Some(node_order(Order::Undrain))),
        24 | 25 => {
            let version = rng.pick(&[WireVersion::NEXT, WireVersion::CURRENT]).copied();
            (crash(Crash::Agents).0, Some(Action::Restart { hosts: Some(target()), disk: DiskState::Kept, version }))
        }
        26 => (fault(HostFault::DriftClock(MAX_DRIFT)), Some(fault(HostFault::DriftClock(0)))),
        27 => (fault(HostFault::DriftClock(-MAX_DRIFT)), Some(fault(HostFault::DriftClock(0)))),
        28 | 29 => shake_copies(hosts),
        _ => order(DataOrder::FailOver),
    }
}

fn shake_copies(hosts: &[HostNo]) -> Episode {
    let order = |how| Action::Order { how: Order::Data(how), hosts: Target::Hosts(hosts.to_vec()) };
    (order(DataOrder::ShakeCopies), Some(order(DataOrder::CalmCopies)))
}

impl World {
    /// Returns true if the next operation on a host's copy fails. It may also cut the power right after that operation.
    pub(crate) fn shake_operation(&mut self, no: HostNo) -> bool {
        if !self.data.shaky.contains(&no) {
            return false;
        }
        self.faults.count_effect("shake-copies");
        if self.data.rng.below(6) == 0 {
            let hosts = Target::Hosts(vec![no]);
            let outage = self.data.rng.range(1..15) * SECOND;
            self.later(0, Action::Crash { what: Crash::Hosts, hosts: hosts.clone() });
            self.later(outage, Action::Restart { hosts: Some(hosts), disk: DiskState::Kept, version: None });
        }
        self.data.rng.below(4) == 0
    }

    /// Cuts a host's power at a random moment of the next seconds, and restores it.
    pub(crate) fn flicker(&mut self, word: &'static str, no: HostNo) {
        let hosts = Target::Hosts(vec![no]);
        let off = self.data.rng.range(0..10 * SECOND);
        let on = off + self.data.rng.range(SECOND..30 * SECOND);
        self.later(off, Action::Crash { what: Crash::Hosts, hosts: hosts.clone() });
        self.later(on, Action::Restart { hosts: Some(hosts), disk: DiskState::Kept, version: None });
        self.faults.count_effect(word);
    }

    /// Cuts a host's power. That counts as an effect only if `whatif` has called it safe.
    pub(crate) fn pull_plug(&mut self, word: &'static str, no: HostNo) {
        if p13_failover::is_called_safe(self, no) {
            self.data.failover.safe_loss = Some((no, self.now));
            self.faults.count_effect(word);
        }
        self.crash_host(no);
    }

    /// Scales all services to zero, repairs the data, and scales them back.
    pub(crate) fn repair_while_stopped(&mut self, at: HostNo) {
        let host = || Target::Hosts(vec![at]);
        for line in &Arc::clone(&self.scenario).services {
            let scale = |replicas| Action::Scale { service: line.name.clone(), replicas, at: host() };
            self.later(0, scale(Count::Fixed(0)));
            self.later(10 * SECOND, scale(line.replicas));
        }
        self.later(5 * SECOND, Action::Order { how: Order::Data(DataOrder::Repair), hosts: host() });
    }

    /// Tells an agent that it is about to stop.
    pub(crate) fn begin_departure(&mut self, word: &'static str, no: HostNo, is_shutdown: bool) {
        let host = &self.hosts[no as usize];
        if host.answers(self.now) {
            self.data.failover.departing.insert(no, (host.boot, is_shutdown));
            self.faults.count_effect(word);
            self.feed(no, Input::Stopping { is_shutdown });
        }
    }

    /// Restarts an agent or its host once the core is ready for that.
    pub(crate) fn finish_departure(&mut self, no: HostNo) {
        let Some((boot, is_shutdown)) = self.data.failover.departing.get(&no).copied() else { return };
        let host = &self.hosts[no as usize];
        let node = host.node.get().filter(|_| host.boot == boot);
        if node.is_some_and(|node| !node.is_ready_to_stop()) {
            return;
        }
        self.data.failover.departing.remove(&no);
        if node.is_some() {
            if is_shutdown {
                self.crash_host(no)
            } else {
                self.stop_agent(no)
            }
            self.restart(vec![no], DiskState::Kept, None);
        }
    }

    /// Adds random steps to the timeline. All their faults end within `within`.
    pub(super) fn shake_data(&mut self, hosts: &[HostNo], within: Nanos, rng: &mut Rng) {
        // Short pauses put faults into the steps of a move, and long ones let timers expire.
        let pause = |rng: &mut Rng, longest: Nanos| {
            let bound = if rng.below(2) == 0 { 4 * SECOND } else { longest };
            rng.range(200 * MS..bound) / MS * MS
        };
        let mut at = 0;
        while let Some(no) = rng.pick(hosts).filter(|_| at < within) {
            let host = || Target::Hosts(vec![*no]);
            let fault = |how| Action::HostFault { how, hosts: host() };
            let restart = |disk| Action::Restart { hosts: Some(host()), disk, version: None };
            let crash = |what| Action::Crash { what, hosts: host() };
            let time = pause(rng, 90 * SECOND).min(within - at);
            let (begin, end) = match rng.below(28) {
                _ if self.data.failover.is_asked => choose_for_failover(hosts, *no, time, rng),
                0 | 1 => (crash(Crash::Agents), Some(restart(DiskState::Kept))),
                2 | 3 => (crash(Crash::Hosts), Some(restart(DiskState::Kept))),
                4 | 5 => (crash(Crash::Hosts), Some(restart(DiskState::Old))),
                6 => (crash(Crash::Hosts), Some(restart(DiskState::EmptyMount))),
                7 | 8 => (Action::Cut { how: Cut::Clog, hosts: host() }, Some(Action::Heal(Some(host())))),
                9 => (fault(HostFault::FillDisk), Some(fault(HostFault::FreeDisk))),
                10 => (fault(HostFault::Pause(time)), None),
                11 | 12 => (fault(HostFault::SaveDisk), None),
                13 => (crash(Crash::Hosts), Some(restart(DiskState::Lost))),
                14..=16 => shake_copies(hosts),
                _ => {
                    let how = Order::Data(rng.pick(&ORDERS).copied().unwrap_or(DataOrder::Move));
                    (Action::Order { how, hosts: host() }, None)
                }
            };
            self.later(at, begin);
            if let Some(end) = end {
                self.later(at + time, end);
            }
            at += pause(rng, 20 * SECOND);
        }
    }
}
