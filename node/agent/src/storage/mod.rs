//! The agent's part in placing data. It asks all nodes about their disks, and passes the answers to
//! [`dunlin_core::storage`], which decides.

pub(crate) mod survey;
pub(crate) mod work_dirs;
