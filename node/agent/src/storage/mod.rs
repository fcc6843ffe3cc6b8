//! The agent's part in placing data: it looks at this host's disk, asks the other nodes about theirs, and hands the answers
//! to [`dunlin_core::storage`], which decides.

pub mod disk;
pub(crate) mod survey;
pub(crate) mod work_dirs;
