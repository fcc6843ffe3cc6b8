//! Faults of a single host's disk, clock, CPU, engine and drivers.

use crate::scenario::HostFault;
use crate::shell::join_queue::JOIN_TIMEOUT;
use crate::trace::failover::Loss;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};

impl World {
    pub(super) fn inject(&mut self, word: &'static str, how: HostFault, no: HostNo) {
        let now = self.now;
        let host = &mut self.hosts[no as usize];
        match how {
            HostFault::SaveDisk => {
                host.disk.saved = Some((host.disk.image.clone(), host.disk.data.clone()));
                self.faults.saved.push(no);
                self.faults.count_effect(word);
            }
            // Disk faults count as effective at the next write to the disk.
            HostFault::FailSync => host.disk.fails = true,
            HostFault::SlowDisk(by) => host.disk.slower = by,
            HostFault::FillDisk | HostFault::FreeDisk => {
                host.disk.full = how == HostFault::FillDisk;
                self.report_health(no);
            }
            HostFault::StopEngine | HostFault::StartEngine if host.network.has_engine => {
                host.is_engine_stopped = how == HostFault::StopEngine;
                self.faults.count_effect(word);
                self.report_health(no);
            }
            HostFault::StopEngine | HostFault::StartEngine => {}
            HostFault::InstallOldRelease | HostFault::InstallNewRelease => {
                host.has_old_release = how == HostFault::InstallOldRelease;
                self.faults.count_effect(word);
            }
            // A pause counts as effective when it delays an event.
            HostFault::Pause(time) | HostFault::Suspend(time) => {
                host.pause(now, time);
                if matches!(how, HostFault::Suspend(_)) {
                    host.suspended = Some(host.clock.local(now));
                    let until = host.clock.suspended_until.max(now + time);
                    self.suspend(no, until);
                }
                self.record_unreachable(&[no], Loss::Stall);
                if time > JOIN_TIMEOUT {
                    self.close_join_queue(no);
                }
            }
            HostFault::Slow(times) => {
                host.slow = times.max(1);
                self.faults.count_effect(word);
            }
            HostFault::HangDrivers(time) => host.hung_until = host.hung_until.max(now + time),
            HostFault::LoseCommands(time) => host.drops_commands_until = host.drops_commands_until.max(now + time),
            HostFault::JumpClock(ms) => {
                host.clock.skew_ms += ms;
                self.faults.count_effect(word);
            }
            HostFault::DriftClock(ppm) => {
                host.clock.drift(now, ppm);
                // The clock change moves the agent's next deadline to another world time.
                let due = host.node.get().and_then(|node| node.next_deadline());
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
