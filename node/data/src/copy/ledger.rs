//! The record of a copy's last cut, and of the staging folders that hold it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Lineage, Lineages, Mark, PointMarks, VolumeName};
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, CopyError};
use crate::root::{find_mark, write_mark};
use crate::staging::{CopyId, DATA, identify};
use crate::tree::Entry;

/// A volume, folder or file that a copy receives.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopiedRoot {
    /// Its name.
    pub name: VolumeName,
    /// The stamp of its home, which tells it from other data of that name.
    pub since: Hlc,
    /// True if it has a standby, and so a history. Other data only passes through in a move.
    pub is_protected: bool,
    /// True if the original has the number of each cut as its mark.
    pub is_marked: bool,
    /// The labels of a volume.
    pub labels: BTreeMap<String, String>,
    /// The options of a volume.
    pub options: BTreeMap<String, String>,
    /// Its staging folder.
    pub staging: PathBuf,
    /// The lineage of its cuts. The journal's format has no room for it, so the ledger keeps it apart.
    #[serde(skip)]
    pub lineage: Lineage,
}

impl CopiedRoot {
    /// A root without a standby, labels or options.
    #[must_use]
    pub fn temporary(name: VolumeName, since: Hlc, staging: PathBuf) -> Self {
        Self {
            name,
            since,
            is_protected: false,
            is_marked: false,
            labels: [].into(),
            options: [].into(),
            staging,
            lineage: Lineage::default(),
        }
    }
}

/// A root that is part of a cut.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The root.
    pub root: CopiedRoot,
    /// Identifies its copy.
    pub id: CopyId,
}

impl Member {
    pub(super) fn is_present(&self) -> bool {
        identify(&self.root.staging).ok() == Some(self.id)
    }

    /// Gives the copy the mark of the data that it is to replace, if that has one.
    ///
    /// # Errors
    /// The mark cannot be written.
    pub fn inherit_mark(&self, data: &Path) -> Result<(), CopyError> {
        find_mark(data).map_or(Ok(()), |mark| self.set_mark(&mark))
    }

    /// Gives the copy the mark of data that has had a standby, so that it gets one again whatever its size.
    pub fn mark_as_protected(&self) {
        let _can_have_no_standby = self.mark(0);
    }

    /// Gives the copy the mark of the cut with this number.
    ///
    /// # Errors
    /// The mark cannot be written.
    pub fn mark(&self, number: u64) -> Result<(), CopyError> {
        self.set_mark(&self.root.lineage.mark_at(number))
    }

    fn set_mark(&self, mark: &Mark) -> Result<(), CopyError> {
        let copy = Entry::open_root(&self.root.staging).and_then(|folder| folder.open(Path::new(DATA)));
        copy.and_then(|copy| write_mark(&copy, mark)).at(&self.root.staging)
    }
}

/// A state that the originals had. All times are by this host's clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// Grows with each cut that changes something.
    pub number: u64,
    /// The first moment at which the originals were seen in this state.
    pub changed_at: Wall,
    /// The last such moment.
    pub at: Wall,
    /// When both sides were last compared whole.
    pub checked_at: Wall,
    /// The size of the data.
    pub bytes: u64,
    /// Its roots.
    pub members: Vec<Member>,
}

impl Cut {
    /// The marks of the protected roots that are present.
    pub(super) fn list_marks(&self) -> PointMarks {
        let marked = self
            .members
            .iter()
            .filter(|it| it.root.is_protected && it.root.is_marked && it.is_present())
            .map(|it| &it.root);
        marked.map(|root| (root.name.clone(), (root.since, root.lineage.mark_at(self.number)))).collect()
    }

    /// Checks that the staging folders still have their copies.
    ///
    /// # Errors
    /// One was deleted, or its disk is not mounted.
    pub fn check_present(&self) -> Result<(), CopyError> {
        let lost = self.members.iter().find(|member| !member.is_present());
        lost.map_or(Ok(()), |member| Err(CopyError::Lost(member.root.staging.clone())))
    }
}

/// The content of `state.json`. In memory it also has the cuts that only the journal knows of.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The staging folders, in the order in which the journal numbers them.
    pub(super) stagings: Vec<PathBuf>,
    pub(super) cut: Option<Cut>,
    pub(super) epoch: u64,
    /// The part of the journal that the staging folders lack. It ends with `cut`.
    pub(super) unapplied: Range<u64>,
    /// The lineages of the last two streams, each with the number that its cuts exceed.
    #[serde(default)]
    pub(super) lineages: [(u64, Lineages); 2],
    /// A digest of the last cut's token, and of the boot in which it came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<u64>,
    /// That token itself, which outlasts a boot. Version 0.5.0 drops it before it changes the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lasting_token: Option<u64>,
}

fn list_lineages<'a>(roots: impl Iterator<Item = &'a CopiedRoot>) -> Lineages {
    roots.map(|root| (root.name.clone(), root.lineage.clone())).collect()
}

impl Ledger {
    /// Records the lineages of a new stream. The last cut keeps its own until that stream brings another.
    pub(super) fn begin_stream(&mut self, roots: &[CopiedRoot]) {
        let held = self.cut.iter().flat_map(|cut| &cut.members).map(|member| &member.root);
        let number = self.cut.as_ref().map_or(0, |cut| cut.number);
        self.lineages = [(0, list_lineages(held)), (number, list_lineages(roots.iter()))];
    }

    /// Gives a cut that was read from the disk its lineages.
    pub(super) fn attach_lineages(&mut self) {
        let Some(cut) = &mut self.cut else { return };
        let Some((_, lineages)) = self.lineages.iter().rfind(|(after, _)| *after < cut.number) else { return };
        for Member { root, .. } in &mut cut.members {
            root.lineage = lineages.get(&root.name).cloned().unwrap_or_default();
        }
    }

    /// Finds the copies whose staging folders have been renamed.
    pub(super) fn follow_renames(&mut self) {
        for member in self.cut.iter_mut().flat_map(|cut| &mut cut.members) {
            let mut namesakes = self.stagings.iter().filter(|it| it.file_name() == member.root.staging.file_name());
            if let Some(found) = namesakes.find(|staging| identify(staging).is_ok_and(|id| id == member.id)) {
                member.root.staging.clone_from(found);
            }
        }
    }
}
