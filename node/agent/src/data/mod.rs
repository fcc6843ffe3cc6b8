//! The agent's part in placing data. It asks all nodes about their disks, and passes the answers to
//! [`dunlin_core::data`], which decides. It also copies data between nodes, and makes backups.

pub(crate) mod backup;
pub(crate) mod copies;
pub(crate) mod horizon;
pub(crate) mod originals;
pub(crate) mod survey;
pub(crate) mod work_dirs;
