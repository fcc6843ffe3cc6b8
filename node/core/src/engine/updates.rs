//! Carries out the effects of [`UpdateGate`](crate::data::updates::UpdateGate), and the steps of rollbacks with data.

use alloc::boxed::Box;

use dunlin_gossip::model::Requester;
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::Node;
use crate::contract::{Output, Outputs};
use crate::requests::rollback;
use crate::snapshot::snapshot;

/// The pause between two looks at a running rollback.
const ROLLBACK_TICK: Duration = Duration::from_millis(500);

impl Node {
    pub(super) fn follow_updates(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.may_move_data() {
            return;
        }
        let Some(effects) = self.update_gate.update(snapshot!(self), self.durable, now) else { return };
        for (stack, id, _) in self.view.updates().filter(|(.., update)| rollback::is_running(update)) {
            // An internal write may get an earlier stamp than its manifest names. That stack would never be in force.
            if let Some(batch) = rollback::advance(snapshot!(self), stack, id, wall)
                && let Ok((_, seq)) = self.gossip.write(now, wall, &Requester::default(), batch, &mut self.gossip_out)
            {
                self.update_gate.writing = Some(seq);
            }
            self.update_gate.wake(now + ROLLBACK_TICK);
        }

        for command in effects.commands {
            out.push(Output::Copy(Box::new(command)));
        }
        // The next look repeats a write that is refused.
        if !effects.batch.is_empty()
            && let Ok((_, seq)) = self.gossip.write_internal(now, wall, effects.batch, &mut self.gossip_out)
        {
            self.update_gate.writing = Some(seq);
            for event in effects.events {
                self.log.node(self.me, event);
            }
        }
        for replica in effects.delayed {
            self.scheduler.mark(replica);
        }
        for id in effects.released {
            self.call_owned(now, out, |owned, call| owned.hasten_start(call, id));
        }
    }
}
