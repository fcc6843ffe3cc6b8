//! This node's slots: one for each group of which it holds a copy or points of history, in `DATA/copies/GROUP`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dunlin_core::contract::{CopyReport, Input, MoveFailure, SetAsidePoint, StuckCopy};
use dunlin_core::data::copies::{Goal, UPKEEP, find_unlisted};
use dunlin_data::{CopyError, GroupCopy};
use dunlin_drivers::{judge_copy_error, on_thread};
use dunlin_gossip::model::{ChangedFiles, GroupId};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Copier;
use crate::run::Agent;

/// The pause between two rounds in which points are saved and expire, and copies are given up.
const UPKEEP_PAUSE: Duration = Duration::from_secs(60);
/// The pause between two attempts to thaw the containers that an earlier agent has left frozen.
const THAW_PAUSE: Duration = Duration::from_secs(2);
/// The pause between two requests that a stream end.
const INTERRUPT_PAUSE: Duration = Duration::from_millis(200);

/// The copies by their folders. An agent that starts again within its process finds the threads of the last one.
static OPEN: Mutex<BTreeMap<PathBuf, Slot>> = Mutex::new(BTreeMap::new());

/// A group's copy, and the right to change it.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) copy: Arc<GroupCopy>,
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Tells the stream that has the turn to end.
    pub(super) interrupt: Arc<Notify>,
    /// Set once the copy has accepted a stream in this process.
    pub(super) was_fed: Arc<AtomicBool>,
}

/// The right to change a group's copy. It goes to the thread that does so, which may outlive its task.
pub(super) type Turn = Arc<OwnedMutexGuard<()>>;

impl Slot {
    /// The turn, if no stream and no other task has it.
    pub(super) fn try_turn(&self) -> Option<Turn> {
        Arc::clone(&self.turn).try_lock_owned().ok().map(Arc::new)
    }

    /// Ends the stream that the copy is receiving, and waits for the turn.
    pub(super) async fn take_turn(&self) -> Turn {
        loop {
            self.interrupt.notify_waiters();
            if let Ok(turn) = timeout(INTERRUPT_PAUSE, Arc::clone(&self.turn).lock_owned()).await {
                return Arc::new(turn);
            }
        }
    }

    /// Takes the turn for other work than a further stream, which alone could use the blocks of an unfinished cut.
    pub(super) async fn take_turn_urgently(&self) -> Turn {
        let _urgency = self.copy.urge();
        self.take_turn().await
    }

    /// Works with the copy on a thread of its own.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&GroupCopy) -> Result<T, CopyError> + Send + 'static,
    ) -> Result<T, MoveFailure> {
        let copy = Arc::clone(&self.copy);
        on_thread(move || work(&copy)).await?.map_err(judge_copy_error)
    }
}

/// The groups that have an entry in a folder.
pub(super) async fn list_groups_in(folder: &Path) -> Vec<GroupId> {
    let mut groups = Vec::new();
    let Ok(mut entries) = tokio::fs::read_dir(folder).await else { return groups };
    while let Ok(Some(entry)) = entries.next_entry().await {
        groups.extend(entry.file_name().to_str().and_then(|name| u64::from_str_radix(name, 16).ok()).map(GroupId));
    }
    groups
}

impl Copier {
    pub(super) async fn slot(&self, group: GroupId) -> Result<Slot, MoveFailure> {
        let folder = self.folder.join(group.to_string());
        let host = self.host.clone();
        let open = move || {
            let mut open = OPEN.lock();
            if let Some(slot) = open.get(&folder) {
                return Ok(slot.clone());
            }
            let copy = Arc::new(GroupCopy::open(&folder, &host)?);
            let slot = Slot { copy, turn: Arc::default(), interrupt: Arc::default(), was_fed: Arc::default() };
            open.insert(folder, slot.clone());
            Ok(slot)
        };
        on_thread(open).await?.map_err(judge_copy_error)
    }

    /// The groups that have a copy here.
    pub(super) async fn list_groups(&self) -> Vec<GroupId> {
        list_groups_in(&self.folder).await
    }

    pub(super) async fn save_ages(self, groups: Vec<GroupId>) {
        // A disk that hangs must not collect threads.
        static SAVING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let Ok(_alone) = SAVING.try_lock() else { return };
        for group in groups {
            if let Err(error) = async { self.slot(group).await?.run(GroupCopy::save_age).await }.await {
                tracing::warn!(%group, %error, "cannot record the age of a copy");
            }
        }
    }

    /// Does the upkeep of one group, and tells the core of the points that wait for an operator.
    async fn look_after(&self, group: GroupId) -> Result<(), MoveFailure> {
        let slot = self.slot(group).await?;
        let mut result = Ok(());
        for goal in UPKEEP {
            let reached = self.pursue(group, goal.clone()).await.map(drop);
            if matches!(goal, Goal::Retire { .. }) {
                let volumes = slot.copy.cut().into_iter().flat_map(|cut| cut.members).map(|it| it.root.name).collect();
                let retired = reached.clone().map_err(|failure| StuckCopy { volumes, failure });
                self.report(Input::Copy(Box::new(CopyReport::Retired(group, retired)))).await;
            }
            result = result.and(reached);
        }
        result = result.and(slot.run(GroupCopy::scrub_history).await);
        slot.copy.set_history_error(result.as_ref().err().map(ToString::to_string));
        self.report_set_aside(group).await.and(result)
    }

    /// Tells the core of the set-aside points that no record lists.
    pub(super) async fn report_set_aside(&self, group: GroupId) -> Result<(), MoveFailure> {
        let slot = self.slot(group).await?;
        let points = slot.run(GroupCopy::points).await?;
        for (point, ancestor) in self.ask(move |agent| find_unlisted(agent.node.view(), group, &points)).await? {
            let fork = point.clone();
            let is_damage = point.damaged_later.is_some();
            let changes = match point.damaged_later {
                Some(files) => Ok(files),
                None => slot.run(move |copy| copy.compare_points(&fork, ancestor.as_deref())).await,
            };
            let changes = changes.unwrap_or_else(|error| {
                tracing::warn!(%group, point.id, %error, "cannot name the files of a set-aside point");
                ChangedFiles::default()
            });
            let point = SetAsidePoint { group, id: point.id, volumes: point.volumes, changes, is_damage };
            self.report(Input::Copy(Box::new(CopyReport::SetAside(point)))).await;
        }
        Ok(())
    }

    /// Looks after the copies, for as long as the agent runs.
    pub(crate) async fn maintain(self) {
        let mut thawing = JoinSet::new();
        tokio::spawn(self.clone().delete_stale_downloads());
        tokio::spawn(self.clone().watch_old_copies());
        let is_home = |agent: &mut Agent| agent.node.view().data_groups().values().any(|it| it.home == agent.me);
        if self.ask(is_home).await.unwrap_or(false) {
            // A home may be a standby too, so a dead engine must not stop the upkeep.
            let drivers = Arc::clone(&self.drivers);
            thawing.spawn(async move {
                while drivers.thaw_containers().await.is_err() {
                    sleep(THAW_PAUSE).await;
                }
            });
        }
        loop {
            sleep(UPKEEP_PAUSE).await;
            self.delete_unused_manifests().await;
            for group in self.list_groups().await {
                if let Err(error) = self.look_after(group).await {
                    tracing::warn!(%group, %error, "cannot look after a copy of data");
                }
            }
            self.report_marked().await;
        }
    }
}
