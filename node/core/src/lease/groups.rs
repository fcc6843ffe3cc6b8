//! The lease state of groups of data.

use dunlin_gossip::model::GroupId;
use dunlin_gossip::time::Instant;

use super::LeaseState;
use super::message::Key;
use super::tenure::Tenures;

impl LeaseState {
    pub(crate) const fn tenures(&self) -> &Tenures {
        &self.tenures
    }

    pub(crate) fn find_tenure(&self, key: Key) -> Option<GroupId> {
        self.tenures.iter().find(|(_, tenure)| tenure.lease.key == key).map(|(group, _)| *group)
    }

    /// Asks the voters about a group at once, because its record has changed.
    pub(crate) fn on_succession(&mut self, group: GroupId, now: Instant) {
        if let Some(tenure) = self.tenures.get_mut(&group) {
            tenure.hurry(now);
        }
    }

    /// Makes each tenure start over with the new voters.
    pub(crate) fn follow_list(&mut self, now: Instant) {
        self.voter.forget_renewals(now);
        for tenure in self.tenures.values_mut() {
            tenure.restart_inquiry(&self.list, self.ballots + 1, now);
            tenure.lease.make_due(now);
        }
    }
}
