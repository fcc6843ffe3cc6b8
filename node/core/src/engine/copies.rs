//! Carries out the effects of [`Protector`](crate::data::standby::Protector), and logs the changes of groups.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::model::{Concern, CopyState, DataGroup, Fate, GroupId, OldData, OldDataId, VolumeName};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::contract::{DesiredEvent, Output, Outputs};
use crate::snapshot::snapshot;
use crate::text::node_name;

impl Node {
    pub(super) fn update_copies(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.may_move_data() {
            return;
        }
        let effects = self.protector.update(snapshot!(self), &self.mover, self.durable, now, wall);
        for command in effects.commands {
            out.push(Output::Copy(Box::new(command)));
        }
        // The next update repeats a write that is refused.
        if !effects.batch.is_empty()
            && let Ok((_, seq)) = self.gossip.write_internal(now, wall, effects.batch, &mut self.gossip_out)
        {
            self.protector.record_write(seq);
        }
    }

    pub(super) fn on_old_data(&mut self, id: OldDataId, before: Option<&OldData>, now: Instant) {
        self.protector.mark_changed();
        self.scheduler.sweep(now);

        if let Some(old @ OldData { fate: Fate::SetAside, point: Some(point), .. }) = self.view.copies.old_data.get(&id)
            && before.is_none_or(|before| before.point.is_none())
        {
            let volumes = old.members.keys().cloned().collect();
            self.log.node(old.node, DesiredEvent::WritesSetAside { volumes, point: point.clone() });
        }
    }

    pub(super) fn on_group(&mut self, id: GroupId, before: Option<&DataGroup>, now: Instant) {
        let view = &self.view;
        let after = view.data_groups().get(&id);
        let me = Some(self.me);
        if after.is_none_or(|group| Some(group.home) == me || group.standby == me) || before.map(|it| it.home) == me {
            self.protector.mark_changed();
            self.failover.mark_changed(view, now);
        }
        let Some(group) = after.filter(|group| !group.members.is_empty()) else { return };
        let volumes: Vec<VolumeName> = group.members.keys().cloned().collect();
        let standby = group.standby.map(|node| node_name(view, node)).unwrap_or_default();
        for (concern, text) in &group.concerns {
            let volumes = volumes.clone();
            let error = text.clone();
            let event = match concern {
                _ if before.is_some_and(|before| before.concerns.contains_key(concern)) => continue,
                Concern::Waiting | Concern::CannotRun | Concern::NoImage | Concern::Unguarded => continue,
                Concern::NoRoom => DesiredEvent::StandbyFull { volumes, error },
                Concern::NoHistory => DesiredEvent::HistoryFailed { volumes, error },
                Concern::Damaged | Concern::MissedWrite => DesiredEvent::CheckFailed { volumes, error },
            };
            self.log.node(group.home, event);
        }
        let kind = |group: &DataGroup| (group.standby, core::mem::discriminant(&group.state));
        let event = match group.state.clone() {
            _ if before.map(kind) == Some(kind(group)) => return,
            CopyState::Missing(why) => DesiredEvent::StandbyMissing { volumes, why },
            CopyState::Copying => DesiredEvent::StandbyChosen { volumes, standby },
            CopyState::Current => DesiredEvent::StandbyCurrent { volumes, standby },
            CopyState::Behind { why, .. } => DesiredEvent::StandbyBehind { volumes, standby, why },
            CopyState::Diverged(volume) => DesiredEvent::DataDiverged { volume, standby },
        };
        self.log.node(group.home, event);
    }
}
