//! Describes this node's copies, changes their history on request, and brings points of history to where they are
//! wanted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_core::contract::{CopyAtRest, MoveFailure};
use dunlin_core::data::copies::Goal;
use dunlin_core::view::mounts::is_within;
use dunlin_data::{CopiedRoot, CopyError, Cut, GroupCopy, Parents, Point};
use dunlin_drivers::judge_copy_error;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, MovedData, PointId, UpdateId, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use dunlin_peer::Incoming;
use serde::{Deserialize, Serialize};

use super::Copier;
use super::link::Link;
use super::peers::{HASTEN_CUT, MAX_MESSAGE, SEND_POINT};
use super::slots::Turn;
use crate::data::backup::Opened;
use crate::run::Agent;

/// How long a point that is asked for waits for a cut of that moment, and the pause between two looks.
const CUT_TIMEOUT: Duration = Duration::from_secs(60);
const CUT_POLL: Duration = Duration::from_millis(100);

/// The copy and the history that a node has of one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HeldCopy {
    pub(crate) group: GroupId,
    /// The roots of its last cut. Empty if it has none.
    pub(crate) roots: MovedData,
    /// The number of that cut.
    pub(crate) number: u64,
    /// The times of that cut and of the last complete check, and the time now, all by that node's clock.
    pub(crate) at: Wall,
    pub(crate) checked_at: Wall,
    pub(crate) now: Wall,
    pub(crate) bytes: u64,
    /// True if that cut is from the middle of a mass deletion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_half_deleted: bool,
    /// True if recent cuts have found no change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_idle: bool,
    /// Always true. Without it, a node of 0.5.0 says that the copy gets no writes between two cuts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) takes_tails: bool,
    /// Why the home sends no such writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tail_obstacle: Option<String>,
    /// The containers that the home has lately frozen for a cut, with the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) freeze_cause: Option<String>,
    pub(crate) points: Vec<Point>,
    /// The ids of the points that keep the earlier bytes of damaged files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) before_damage: Vec<String>,
    /// The folder with the repository and its password.
    pub(crate) history: PathBuf,
}

/// A change of a group's history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HistoryChange {
    /// Saves the present as a point.
    Save,
    /// Deletes the point with this id.
    Delete(String),
    /// Deletes the copy if no node needs it, and the points with this volume whose data has no home any more.
    Purge(VolumeName),
}

/// True if one of these roots is a volume, or has it inside.
pub(crate) fn covers<'a>(mut roots: impl Iterator<Item = &'a VolumeName>, volume: &VolumeName) -> bool {
    roots.any(|root| is_within(&volume.0, &root.0))
}

/// True if data had rested for a while at its last cut, and the next cut is not overdue.
fn is_idle(changed_at: Wall, cut_at: Wall, now: Wall) -> bool {
    /// A shorter rest is only a pause between writes (a guess).
    const MIN_REST_MS: u64 = 5_000;
    /// A home confirms idle data about every 10 s.
    const MAX_AGE_MS: u64 = 15_000;

    cut_at.0.saturating_sub(changed_at.0) >= MIN_REST_MS
        && now.0.checked_sub(cut_at.0).is_some_and(|age| age <= MAX_AGE_MS)
}

fn describe(group: GroupId, copy: &GroupCopy) -> HeldCopy {
    let cut = copy.cut().filter(|cut| cut.check_present().is_ok());
    let members = cut.iter().flat_map(|cut| &cut.members);
    // The home learns of a history that cannot be read.
    let points = copy.points().unwrap_or_default();
    HeldCopy {
        group,
        roots: members.map(|member| (member.root.name.clone(), member.root.since)).collect(),
        number: cut.as_ref().map_or(0, |cut| cut.number),
        at: cut.as_ref().map_or(Wall(0), |cut| cut.at),
        checked_at: cut.as_ref().map_or(Wall(0), |cut| cut.checked_at),
        now: clock::wall(),
        bytes: cut.as_ref().map_or(0, |cut| cut.bytes),
        is_half_deleted: copy.is_half_deleted(),
        is_idle: cut.as_ref().is_some_and(|cut| is_idle(cut.changed_at, cut.at, clock::wall())),
        takes_tails: true,
        tail_obstacle: copy.tail_obstacle(),
        freeze_cause: copy.freeze_cause(),
        before_damage: points.iter().filter(|it| it.damaged_later.is_some()).map(|it| it.id.clone()).collect(),
        points,
        history: copy.history_folder(),
    }
}

/// The place of a point.
#[derive(Clone, Debug)]
pub(crate) enum PointSource {
    History(PointId),
    /// A group's snapshot at a backup's target.
    Backup(Opened, GroupId, String),
}

impl Copier {
    /// Waits for a cut with all writes from before this call. Returns false if none comes in time.
    pub(super) async fn await_cut(&self, group: GroupId, copy: &GroupCopy) -> bool {
        let asked = clock::wall();
        while copy.cut().is_none_or(|cut| cut.at < asked) {
            if asked.distance(clock::wall()) > CUT_TIMEOUT {
                return false;
            }
            let hasten_own = move |agent: &mut Agent| {
                agent.hasten_cut(group);
                agent.node.view().data_groups().get(&group).map(|it| it.home).filter(|home| *home != agent.me)
            };
            if let Ok(Some(home)) = self.ask(hasten_own).await {
                let _comes_later = HASTEN_CUT.ask(&self.net, home, &group).await;
            }
            tokio::time::sleep(CUT_POLL).await;
        }
        true
    }

    /// Begins to save the last cut as the point from before an update.
    pub(crate) async fn begin_save(&self, group: GroupId, update: UpdateId) -> Result<(), MoveFailure> {
        let slot = self.slot(group).await?;
        slot.copy.reserve_cut(update).map_err(judge_copy_error)?;
        tokio::spawn(async move { slot.run(GroupCopy::save_reserved).await });
        Ok(())
    }

    /// Returns once the point from before an update is on this node's disk.
    pub(super) async fn await_point(&self, group: GroupId, update: UpdateId) -> Result<(), MoveFailure> {
        let slot = self.slot(group).await?;
        let _may_be_of_another_update = slot.run(GroupCopy::save_reserved).await;
        if slot.run(GroupCopy::points).await?.iter().any(|point| point.precedes_update == Some(update)) {
            return Ok(());
        }
        let why = slot.copy.history_error().unwrap_or_else(|| "it was interrupted".to_owned());
        Err(MoveFailure::Permanent(format!("the save on {} has failed: {why}", self.host)))
    }

    /// The copies and points that this node has of a volume, or of all.
    pub(crate) async fn describe_copies(&self, volume: Option<VolumeName>) -> Vec<HeldCopy> {
        let mut copies = Vec::new();
        for group in self.list_groups().await {
            let described = async { self.slot(group).await?.run(move |copy| Ok(describe(group, copy))).await };
            let Ok(mut description) = described.await else { continue };
            description
                .points
                .retain(|point| volume.as_ref().is_none_or(|volume| covers(point.volumes.iter(), volume)));
            if !description.points.is_empty()
                || volume.as_ref().is_none_or(|volume| covers(description.roots.keys(), volume))
            {
                copies.push(description);
            }
        }
        copies
    }

    /// The last cut of this node's copy of a group. A node whose clock has gone back does not know its age.
    pub(super) async fn inspect(&self, group: GroupId) -> Option<CopyAtRest> {
        let slot = self.slot(group).await.ok()?;
        let cut = slot.run(|copy| Ok(copy.cut().filter(|cut| cut.check_present().is_ok()))).await.ok()??;
        let age = Duration::from_millis(clock::wall().0.checked_sub(cut.at.0)?);
        let roots = cut.members.into_iter().map(|member| (member.root.name, member.root.since)).collect();
        Some(CopyAtRest { roots, age, was_fed: slot.was_fed.load(Ordering::Relaxed) })
    }

    /// Returns the points that were saved or deleted.
    pub(crate) async fn change_history(
        &self,
        group: GroupId,
        change: HistoryChange,
    ) -> Result<Vec<Point>, MoveFailure> {
        let slot = self.slot(group).await?;
        let mut points = slot.run(GroupCopy::points).await?;
        let goal = match change {
            HistoryChange::Save => {
                if !self.await_cut(group, &slot.copy).await {
                    return Err(MoveFailure::Transient("the standby does not catch up".to_owned()));
                }
                return Ok(vec![slot.run(GroupCopy::save_requested_point).await?]);
            }
            HistoryChange::Delete(id) => Goal::DeletePoint(id),
            HistoryChange::Purge(removed) => {
                self.pursue(group, Goal::Retire { keeps_last: false }).await?;
                Goal::Purge(removed)
            }
        };
        self.pursue(group, goal).await?;

        let left = slot.run(GroupCopy::points).await?;
        points.retain(|point| left.iter().all(|other| other.id != point.id));
        Ok(points)
    }

    /// Sends a point to the node that asks for it.
    pub(crate) async fn serve_point(self, incoming: Incoming) -> io::Result<()> {
        let mut stream = incoming.accept().await?;
        let (point, volumes) = stream.read_line(MAX_MESSAGE).await?;
        self.send_point(PointSource::History(point), volumes, Link::Remote(stream)).await;
        Ok(())
    }

    /// The receiver learns of an error in the point.
    async fn send_point(self, source: PointSource, volumes: Vec<VolumeName>, link: Link) {
        let result = match source {
            PointSource::History(point) => {
                let Ok(slot) = self.slot(point.group).await else { return };
                link.run(move |channel| slot.copy.send_point(&point.id, &volumes, channel)).await
            }
            PointSource::Backup(opened, group, id) => {
                let name = opened.name.clone();
                let result = link.run(move |channel| opened.target().send(group, &id, &volumes, channel)).await;
                if let (Some(name), Ok(Err(error))) = (name, &result) {
                    self.report_damage(name, error).await;
                }
                result
            }
        };
        tracing::debug!(?result, "a point of history was sent");
    }

    /// Rebuilds roots of a point as a copy for one order, and returns that cut.
    pub(super) async fn fetch_point(
        &self,
        source: PointSource,
        group: GroupId,
        roots: Vec<CopiedRoot>,
    ) -> Result<(Cut, Turn), MoveFailure> {
        let slot = self.slot(group).await?;
        let turn = slot.take_turn_urgently().await;
        let holder = if let PointSource::History(point) = &source { point.node } else { self.me };
        let peer = self.ask(move |agent| agent.peer(holder)).await?;
        let volumes: Vec<VolumeName> = roots.iter().map(|root| root.name.clone()).collect();
        let link = match source {
            PointSource::History(point) if holder != self.me => {
                let mut stream = SEND_POINT.open(&self.net, holder, &()).await.map_err(|error| peer.judge(error))?;
                stream.write_line(&(point, volumes)).await.map_err(|error| peer.judge(error))?;
                Link::Remote(stream)
            }
            source => {
                let (near, far) = Link::pair().map_err(|error| peer.judge(error))?;
                tokio::spawn(self.clone().send_point(source, volumes, far));
                near
            }
        };
        let received = link.run(move |channel| {
            slot.copy.clear()?;
            slot.copy.receive(&roots, None, channel, |_| Ok(()))?;
            Ok((slot.copy.cut().ok_or(CopyError::Incomplete)?, turn))
        });
        received.await?.map_err(|error| peer.judge_stream(error))
    }

    /// Writes a volume of a point to a path of this host, where nothing but an empty folder may be.
    pub(crate) async fn export_point(
        &self,
        source: PointSource,
        volume: VolumeName,
        path: &Path,
    ) -> Result<(), MoveFailure> {
        if !path.is_absolute() || path.file_name().is_none() {
            return Err(MoveFailure::Permanent(format!("{} is no absolute path of a new folder", path.display())));
        }
        let group = GroupId(hash64(path.as_os_str().as_encoded_bytes()));
        let slot = self.slot(group).await?;
        let destination = path.to_owned();
        let staging = path.with_file_name(format!(".dunlin-copy-{group}"));
        let checked = (staging.clone(), destination.clone());
        let check = move |_: &GroupCopy| match dunlin_data::is_occupied(&checked.1)? {
            true => Err(CopyError::Occupied(checked.1)),
            false => dunlin_data::check_destination(&checked.0, &checked.1),
        };
        slot.run(check).await?;
        let root = CopiedRoot::temporary(volume, Hlc(0), staging);
        let (cut, turn) = self.fetch_point(source, group, vec![root]).await?;
        let install = move || {
            let _turn = turn;
            for member in &cut.members {
                dunlin_data::install(&member.root.staging, member.id, &destination, &Parents::default(), None)?;
            }
            slot.copy.clear()
        };
        dunlin_drivers::on_thread(install).await?.map_err(judge_copy_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_idle_only_after_a_recent_cut_without_changes() {
        assert!(is_idle(Wall(0), Wall(60_000), Wall(71_000)));
        assert!(!is_idle(Wall(60_000), Wall(60_000), Wall(61_000)), "the cut had changes");
        assert!(!is_idle(Wall(0), Wall(60_000), Wall(80_000)), "the home is silent");
        assert!(!is_idle(Wall(0), Wall(60_000), Wall(50_000)), "the clock has gone back");
    }
}
