//! The agent's part in placing data. It inspects this host's disk, asks the other nodes about theirs, and passes the
//! answers to [`dunlin_core::storage`], which decides.

pub(crate) mod survey;
pub(crate) mod work_dirs;
