//! Measures at a group's home how far its copy is behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataGroup, GroupId, MovedData};
use parking_lot::Mutex;

use crate::run::Agent;

/// The moment of the last cut of some roots that a standby has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct LastCut {
    standby: NodeId,
    roots: MovedData,
    moment: Arc<Mutex<Option<Instant>>>,
    /// True while a journal lies where no cut reaches it. The copy then has no known age.
    lacks_journal: Arc<AtomicBool>,
}

impl LastCut {
    /// Continues the record of an earlier feed, if that sent the same data to the same node.
    pub(super) fn resume(earlier: Option<&Self>, standby: NodeId, roots: &MovedData) -> Self {
        let same = earlier.filter(|earlier| earlier.standby == standby && earlier.roots == *roots);
        same.cloned().unwrap_or_else(|| Self {
            standby,
            roots: roots.clone(),
            moment: Arc::default(),
            lacks_journal: Arc::default(),
        })
    }

    pub(super) fn record(&self, moment: Instant) {
        *self.moment.lock() = Some(moment);
    }

    /// True if the standby has all writes from before a moment.
    pub(super) fn includes(&self, moment: Instant) -> bool {
        *self.moment.lock() >= Some(moment)
    }

    pub(super) fn set_lacks_journal(&self, lacks_journal: bool) {
        self.lacks_journal.store(lacks_journal, Ordering::Relaxed);
    }

    fn age(&self) -> Option<Duration> {
        if self.lacks_journal.load(Ordering::Relaxed) {
            return None;
        }
        self.moment.lock().map(|moment| moment.elapsed())
    }
}

/// A group whose home this node is.
pub(crate) struct OwnGroup {
    pub(crate) id: GroupId,
    pub(crate) record: DataGroup,
    /// The copy has all writes that are older. None if this node knows of no cut on the current standby.
    pub(crate) lag: Option<Duration>,
}

impl Agent {
    pub(crate) fn measure_groups(&self) -> Vec<OwnGroup> {
        let view = self.node.view();
        let own = view.data_groups().iter().filter(|(_, group)| {
            group.home == self.me
                && group.members.keys().any(|name| view.volumes().get(name).is_some_and(|home| home.node == self.me))
        });
        own.map(|(id, group)| {
            let last_cut = self.transfers.feeds.get(id).map(|feeding| &feeding.last_cut);
            let lag = last_cut.filter(|cut| group.standby == Some(cut.standby)).and_then(LastCut::age);
            OwnGroup { id: *id, record: group.clone(), lag }
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::model::VolumeName;

    use super::*;

    #[test]
    fn last_cut_counts_only_for_the_same_standby_and_data() {
        let standby = NodeId([1; 16]);
        let roots = MovedData::from([(VolumeName("data".to_owned()), Hlc::default())]);
        let first = LastCut::resume(None, standby, &roots);
        first.record(Instant::now());
        assert!(LastCut::resume(Some(&first), standby, &roots).age().is_some());
        assert_eq!(LastCut::resume(Some(&first), NodeId([2; 16]), &roots).age(), None);
        assert_eq!(LastCut::resume(Some(&first), standby, &MovedData::new()).age(), None);
    }
}
