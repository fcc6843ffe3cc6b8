//! Faults of a single host's disk, clock, CPU, engine and drivers.

use crate::scenario::Spoil;
use crate::trace::failover::Loss;
use crate::world::World;
use crate::world::join_queue::JOIN_TIMEOUT;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};

impl World {
    pub(super) fn spoil(&mut self, word: &'static str, how: Spoil, no: HostNo) {
        let now = self.now;
        let host = &mut self.hosts[no as usize];
        match how {
            Spoil::SaveDisk => {
                host.disk.saved = Some(host.disk.image.clone());
                self.faults.saved.push(no);
                self.faults.count_effect(word);
            }
            // Disk faults count as effective at the next write to the disk.
            Spoil::FailSync => host.disk.fails = true,
            Spoil::SlowDisk(by) => host.disk.slower = by,
            Spoil::FillDisk | Spoil::FreeDisk => {
                host.disk.full = how == Spoil::FillDisk;
                self.report_health(no);
            }
            Spoil::StopEngine | Spoil::StartEngine if host.network.has_engine => {
                host.is_engine_stopped = how == Spoil::StopEngine;
                self.faults.count_effect(word);
                self.report_health(no);
            }
            Spoil::StopEngine | Spoil::StartEngine => {}
            // A pause counts as effective when it delays an event.
            Spoil::Pause(time) | Spoil::Suspend(time) => {
                host.pause(now, time);
                if matches!(how, Spoil::Suspend(_)) {
                    host.suspended = Some(host.clock.local(now));
                    let until = host.clock.suspended_until.max(now + time);
                    self.suspend(no, until);
                }
                self.record_unreachable(&[no], Loss::Stall);
                if time > JOIN_TIMEOUT {
                    self.close_join_queue(no);
                }
            }
            Spoil::Slow(times) => {
                host.slow = times.max(1);
                self.faults.count_effect(word);
            }
            Spoil::HangDrivers(time) => host.hung_until = host.hung_until.max(now + time),
            Spoil::LoseCommands(time) => host.drops_commands_until = host.drops_commands_until.max(now + time),
            Spoil::JumpClock(ms) => {
                host.clock.skew_ms += ms;
                self.faults.count_effect(word);
            }
            Spoil::DriftClock(ppm) => {
                host.clock.drift(now, ppm);
                // The clock change moves the agent's next deadline to another world time.
                let due = host.node.as_ref().and_then(|node| node.next_deadline());
                if let Some(due) = due {
                    let at: Nanos = host.clock.world(due).max(now + MS / 1_000);
                    host.armed = Some(at);
                    self.queue.push(at, crate::world::event::Event::Deadline { host: no });
                }
                self.faults.count_effect(word);
            }
        }
    }

    /// Suspends a host until `until`, with its clocks and processes, and delays its events accordingly. For a host that
    /// is already suspended, an earlier `until` resumes it early.
    pub(super) fn suspend(&mut self, no: HostNo, until: Nanos) {
        let now = self.now;
        let host = &mut self.hosts[no as usize];
        let later = until.cast_signed() - host.clock.suspended_until.max(now).cast_signed();
        host.clock.suspend(now, until);
        host.processes.postpone(now, later);
        self.queue.postpone(now, later, |event| event.machine() == Some(no));
    }
}
