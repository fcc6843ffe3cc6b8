//! Who still has an answer with an instance that is on its way out: an instance leaves the names, and is told to end only
//! when no client can have its address from an answer any more. It must never ask a core: it judges by what nodes answered.

pub(crate) mod state;

use dunlin_gossip::model::AllocId;

use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::workload::Process;

impl World {
    /// A process is told to end: too early, if somebody may still have its address. What ends by itself need not wait.
    pub(crate) fn told_to_end(&mut self, no: HostNo, alloc: AllocId) {
        let Self { hosts, answers, partings, truth, now, .. } = self;
        let host = &hosts[no as usize];
        let serves = |p: &&Process| p.is_ready(*now) && !p.is_stopping() && p.behaviour.goes_on();
        let Some(process) = host.processes.all.get(&alloc).filter(serves) else { return };
        let replica = &process.replica;
        let kept = partings.ends(*now, replica, no);
        if kept || answers.has(no, &replica.service, &(replica.slot, host.id)) {
            truth.figures.early_signals += 1;
            truth.figures.counted(
                "early-signals",
                *now,
                Subjects::of_replica(replica, [no]),
                format_args!("{replica} on host {no}"),
            );
        }
    }
}
