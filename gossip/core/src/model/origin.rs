//! Where a stack was deployed from.

use alloc::string::String;
use alloc::vec::Vec;

use super::Original;
use crate::id::NodeId;

/// The project directory of a stack's last deploy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The node that accepted the deploy.
    pub node: NodeId,
    /// The absolute path of the directory on that node's host. Empty if no deploy has named one.
    pub folder: String,
    /// The node on whose host Docker Compose ran the project, if it has moved in from there.
    pub moved_in_on: Option<NodeId>,
    /// True if the stack was deployed while the cluster had sites. Only then does a node of 0.5.0 restrict its ports.
    pub knows_sites: bool,
    /// The files on nodes that its shipped content follows. They take [`MAX_SPEC`](crate::limits::MAX_SPEC) at most.
    pub originals: Vec<Original>,
}
