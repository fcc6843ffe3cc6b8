//! The facts that the cluster records about a project that moves in from Docker Compose.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataOwner, Home, ImplicitData, Origin, StackName, VolumeName};

/// A project that Docker Compose has run on this node's host, and that is about to be deployed.
#[derive(Clone, Debug)]
pub struct MoveIn {
    /// The project's name.
    pub stack: StackName,
    /// The absolute path of the project directory.
    pub folder: String,
    /// Its anonymous volumes, each with the mount that keeps it as an unnamed volume.
    pub unnamed: BTreeMap<VolumeName, DataOwner>,
}

impl MoveIn {
    /// The origin of the stack, if the project moves in on `node`.
    pub(crate) fn origin(&self, node: NodeId) -> Origin {
        Origin { node, folder: self.folder.clone(), moved_in_on: Some(node), knows_sites: false, originals: Vec::new() }
    }

    /// The homes of the anonymous volumes, if the project moves in on `node`.
    pub(crate) fn homes(&self, node: NodeId, since: Hlc) -> impl Iterator<Item = (VolumeName, Home)> {
        self.unnamed.iter().map(move |(volume, owner)| {
            let implicit = Some(ImplicitData { owner: owner.clone(), is_superseded: false, writer: None });
            (volume.clone(), Home { implicit, ..Home::new(since, node, Some(self.stack.clone())) })
        })
    }
}
