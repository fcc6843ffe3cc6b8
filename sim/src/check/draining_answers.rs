//! Checks that an instance gets its stop signal only after it has left DNS and no client can have its address cached.
//! The check uses the answers that nodes reported, and never queries a core.

pub(crate) mod state;

use dunlin_gossip::model::AllocId;

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::workload::Process;

impl World {
    /// Counts a stop signal as early if a client may still have the process's address. Jobs are exempt.
    pub(crate) fn check_stop_signal(&mut self, no: HostNo, alloc: AllocId) {
        let Self { hosts, answers, withdrawals, truth, now, .. } = self;
        let host = &hosts[no as usize];
        let serves = |p: &&Process| p.is_ready(*now) && !p.is_stopping() && p.behaviour.is_long_running();
        let Some(process) = host.processes.all.get(&alloc).filter(serves) else { return };
        let replica = &process.replica;
        let kept = withdrawals.ends(*now, replica, no);
        if kept || answers.has(no, &replica.service, &(replica.slot, host.id)) {
            truth.figures.early_signals += 1;
            truth.figures.record_case(
                "early-signals",
                *now,
                Subjects::of_replica(replica, [no]),
                format_args!("{replica} on host {no}"),
            );
        }
    }
}
