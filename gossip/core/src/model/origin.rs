//! Where a stack was deployed from.
//!
//! The origin has its own register, because older builds refuse to scale a stack whose manifest has an unknown field.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The project directory of a stack's last deploy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The node that accepted the deploy.
    pub node: NodeId,
    /// The absolute path of the directory on that node's host.
    pub folder: String,
}
