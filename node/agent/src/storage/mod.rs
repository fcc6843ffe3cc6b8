//! The agent's part in placing data. It asks all nodes about their disks, and passes the answers to
//! [`dunlin_core::storage`], which decides. It also copies the data that moves.

pub(crate) mod moves;
pub(crate) mod survey;
pub(crate) mod work_dirs;
