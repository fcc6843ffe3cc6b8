//! Compares the original of a move with the data at its new home, before that original is put away.

use std::io;
use std::path::PathBuf;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::contract::MoveFailure;
use dunlin_data::{compare_moved, describe_moved, lower_priority};
use dunlin_drivers::on_thread;
use dunlin_gossip::model::{ChangedFiles, GroupId, VolumeName};
use dunlin_peer::{Incoming, PeerError};

use super::link::Link;
use super::peers::DESCRIBE_MOVED;
use super::{Copier, Peer};
use crate::run::Agent;

impl Copier {
    /// The empty file that exists from the start of a move that trusts files, until those are compared.
    fn locate_unverified_flag(&self, group: GroupId) -> PathBuf {
        self.locate_manifest(group).with_extension("unverified")
    }

    /// Lets a move to the standby trust the files that have rested, and returns the log of those. None if the target
    /// could not help to compare them afterwards, as one of 0.5.0, or if this disk takes no writes.
    pub(super) async fn plan_verification(
        &self,
        group: GroupId,
        root: &VolumeName,
        target: &Peer,
    ) -> Result<Option<PathBuf>, MoveFailure> {
        match DESCRIBE_MOVED.open(&self.net, target.id, root).await {
            Ok(_) => {}
            Err(PeerError::Refused(_)) => return Ok(None),
            Err(error) => return Err(target.judge(error)),
        }
        let flag = self.locate_unverified_flag(group);
        if let Err(error) = on_thread(move || AtomicFile::new(&flag).private().write(&[], Durability::New)).await? {
            tracing::info!(%group, %error, "cannot note that a move needs a check, so it reads all data");
            return Ok(None);
        }
        Ok(Some(self.locate_resume_log(group)))
    }

    /// Names the files of old data that have other bytes at their new home, if their move has trusted files.
    pub(super) async fn verify_move(
        &self,
        group: GroupId,
        places: &[(VolumeName, PathBuf)],
    ) -> Result<ChangedFiles, MoveFailure> {
        let mut differing = ChangedFiles::default();
        if !tokio::fs::try_exists(self.locate_unverified_flag(group)).await.unwrap_or(true) {
            return Ok(differing);
        }

        for (name, place) in places {
            let volume = name.clone();
            let find_home = move |agent: &mut Agent| Some(agent.peer(agent.node.view().volumes().get(&volume)?.node));
            let Some(home) = self.ask(find_home).await?.filter(|home| home.id != self.me) else { continue };
            let stream = match DESCRIBE_MOVED.open(&self.net, home.id, name).await {
                Err(PeerError::Refused(why)) => {
                    tracing::warn!(%name, %why, "cannot compare moved data with its original, which becomes a point");
                    continue;
                }
                opened => opened.map_err(|error| home.judge(error))?,
            };
            let name = name.clone();
            let place = place.clone();
            let compare = move |channel| {
                lower_priority();
                compare_moved(&name, &place, channel, &mut differing).map(|()| differing)
            };
            differing = Link::Remote(stream).run(compare).await?.map_err(|error| home.judge_stream(error))?;
        }

        tracing::info!(%group, differing = differing.count, "has compared moved data with its original");
        Ok(differing)
    }

    pub(super) async fn end_verification(&self, group: GroupId) {
        if let Err(error) = ignore_missing(tokio::fs::remove_file(self.locate_unverified_flag(group)).await) {
            tracing::warn!(%group, %error, "cannot note that moved data needs no further check");
        }
    }

    /// Describes data of this node to its former home. The stream ends at once if this node is not the home.
    pub(crate) async fn serve_moved(self, name: VolumeName, incoming: Incoming) -> io::Result<()> {
        let stream = incoming.accept().await?;
        let volume = name.clone();
        let is_home =
            move |agent: &mut Agent| agent.node.view().volumes().get(&volume).is_some_and(|it| it.node == agent.me);
        let describe = async {
            if !self.ask(is_home).await? {
                return Ok(Ok(()));
            }
            // Data that is empty by now has no file to compare.
            let place = self.drivers.find_data(&[name].into(), false).await?.pop().map(|(_, place)| place);
            let work = move |channel| {
                lower_priority();
                describe_moved(place.as_deref(), channel)
            };
            Link::Remote(stream).run(work).await
        };
        let result: Result<_, MoveFailure> = describe.await;
        tracing::debug!(?result, "has described moved data");
        Ok(())
    }
}
