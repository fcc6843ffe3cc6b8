//! The decision of a [guard](super::guard) whose lease has expired: keep the container fenced or frozen, or
//! kill it.

use std::io;
use std::time::{Duration, Instant};

use dunlin_core::lease::terms::KILL;
use dunlin_data::ControlGroup;

use super::fencer::Cover;
use super::freeze::Freeze;

/// A freeze that is incomplete after this long gives way to a kill.
const FREEZE_PATIENCE: Duration = Duration::from_millis(250);

// A freeze that fails leaves the kill half of the time that the lease allows after its expiry.
const _: () = assert!(2 * FREEZE_PATIENCE.as_millis() <= KILL.as_millis());

#[derive(Debug)]
pub(super) enum Pause {
    /// The container is killed when its lease has expired.
    Impossible,
    /// The container runs. It can be frozen once the guard has found its control group.
    Possible(Option<ControlGroup>),
    /// The container runs behind its fence.
    Fenced(Option<ControlGroup>),
    /// The container has exited behind its fence, at this time. It is killed if it starts again.
    Exited(Instant),
    Frozen {
        freeze: Freeze,
        /// When the freeze began, or was last seen complete. A process that joins the group is frozen a moment later.
        seen_at: Instant,
    },
    /// The container is being killed, and stays frozen until then.
    Failed { _freeze: Freeze },
}

impl Pause {
    /// Freezes the container unless its fence holds it, or checks that it is still frozen. False if it has to be killed.
    pub(super) fn enforce(&mut self, cover: Cover) -> bool {
        let now = Instant::now();
        *self = match std::mem::replace(self, Self::Impossible) {
            Self::Possible(group) | Self::Fenced(group) if cover == Cover::Fenced => Self::Fenced(group),
            Self::Fenced(_) if cover == Cover::Exited => Self::Exited(now),
            Self::Impossible | Self::Possible(None) | Self::Fenced(None) => Self::Impossible,
            Self::Possible(Some(group)) | Self::Fenced(Some(group)) => {
                match Freeze::begin(group, now + FREEZE_PATIENCE) {
                    Ok(freeze) => Self::Frozen { freeze, seen_at: now },
                    Err(_) => Self::Impossible,
                }
            }
            Self::Frozen { freeze, seen_at } => match is_complete(freeze.group()) {
                Ok(true) => Self::Frozen { freeze, seen_at: now },
                Ok(false) if now < seen_at + FREEZE_PATIENCE => Self::Frozen { freeze, seen_at },
                Ok(false) | Err(_) => Self::Failed { _freeze: freeze },
            },
            ended @ (Self::Exited(_) | Self::Failed { .. }) => ended,
        };
        matches!(self, Self::Fenced(_) | Self::Frozen { .. })
    }

    /// True if the container has been fenced or frozen, and not resumed.
    pub(super) const fn has_begun(&self) -> bool {
        !matches!(self, Self::Impossible | Self::Possible(_))
    }

    /// Ends the pause, which thaws a frozen container. False if there is no pause, or the container is being killed.
    pub(super) fn end(&mut self) -> bool {
        *self = match self {
            Self::Fenced(group) => Self::Possible(group.take()),
            Self::Frozen { freeze, .. } => Self::Possible(Some(freeze.group().clone())),
            _ => return false,
        };
        true
    }

    /// How long ago the container has exited behind its fence, if it has.
    pub(super) fn time_since_exit(&self) -> Option<Duration> {
        if let Self::Exited(at) = self { Some(at.elapsed()) } else { None }
    }
}

/// Fails if the group is gone, or another program has thawed it.
fn is_complete(group: &ControlGroup) -> io::Result<bool> {
    if group.is_freeze_requested()? { group.is_frozen() } else { Err(io::Error::other("it was thawed")) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Pauses a folder that stands in for a control group.
    fn begin_pause() -> (tempfile::TempDir, ControlGroup, Pause) {
        let folder = tempfile::tempdir().unwrap();
        let group = ControlGroup::V1(folder.path().into());
        group.set_frozen(false).unwrap();
        let mut pause = Pause::Possible(Some(group.clone()));
        assert!(pause.enforce(Cover::Open));
        (folder, group, pause)
    }

    #[test]
    fn group_is_thawed_only_after_both_the_cut_and_the_pause() {
        let (_folder, group, mut pause) = begin_pause();
        drop(Freeze::begin(group.clone(), Instant::now()).unwrap());
        assert!(group.is_frozen().unwrap(), "a cut ends no pause");

        let cut = Freeze::begin(group.clone(), Instant::now()).unwrap();
        assert!(pause.end());
        assert!(group.is_frozen().unwrap(), "the end of a pause ends no cut");
        drop(cut);
        assert!(!group.is_frozen().unwrap());
    }

    #[test]
    fn fenced_container_is_frozen_only_once_its_fence_has_a_leak() {
        let folder = tempfile::tempdir().unwrap();
        let group = ControlGroup::V1(folder.path().into());
        group.set_frozen(false).unwrap();
        let mut pause = Pause::Possible(Some(group.clone()));
        assert!(pause.enforce(Cover::Fenced));
        assert!(pause.has_begun());
        assert!(!group.is_frozen().unwrap());

        assert!(pause.enforce(Cover::Open));
        assert!(group.is_frozen().unwrap());
    }

    #[test]
    fn container_that_has_exited_behind_its_fence_cannot_be_resumed() {
        let mut pause = Pause::Fenced(None);
        assert!(!pause.enforce(Cover::Exited));
        assert!(pause.has_begun());
        assert!(!pause.end());
    }

    #[test]
    fn container_that_another_program_thaws_is_killed() {
        let (_folder, group, mut pause) = begin_pause();
        group.set_frozen(false).unwrap();
        assert!(!pause.enforce(Cover::Open));
        assert!(!pause.end());
    }

    #[test]
    fn container_whose_freeze_stays_incomplete_is_killed() {
        let (folder, _, mut pause) = begin_pause();
        fs::write(folder.path().join("freezer.state"), "FREEZING").unwrap();
        std::thread::sleep(FREEZE_PATIENCE);
        assert!(!pause.enforce(Cover::Open));
    }
}
