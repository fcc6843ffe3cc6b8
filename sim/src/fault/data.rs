//! Random faults and orders for the hosts that have data.

use dunlin_gossip::rng::Rng;

use crate::scenario::{Action, Crash, Cut, DataOrder, DiskState, HostFault, Order, Target};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

const ORDERS: [DataOrder; 10] = {
    use DataOrder::{Cancel, Move, NameStandby, Promote, Protect, Repair, Restore, SetHome};
    [Protect, NameStandby, Move, Move, Cancel, Promote, Promote, Restore, SetHome, Repair]
};

impl World {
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
            let (begin, end) = match rng.below(25) {
                0 | 1 => (crash(Crash::Agents), Some(restart(DiskState::Kept))),
                2 | 3 => (crash(Crash::Hosts), Some(restart(DiskState::Kept))),
                4 | 5 => (crash(Crash::Hosts), Some(restart(DiskState::Old))),
                6 => (crash(Crash::Hosts), Some(restart(DiskState::EmptyMount))),
                7 | 8 => (Action::Cut { how: Cut::Clog, hosts: host() }, Some(Action::Heal(Some(host())))),
                9 => (fault(HostFault::FillDisk), Some(fault(HostFault::FreeDisk))),
                10 => (fault(HostFault::Pause(time)), None),
                11 | 12 => (fault(HostFault::SaveDisk), None),
                13 => (crash(Crash::Hosts), Some(restart(DiskState::Lost))),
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
