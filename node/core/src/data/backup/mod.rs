//! The decisions about backups. The agent asks for them, and does the work. See `docs/src/design/backups.md`.
//!
//! | module | decides |
//! |---|---|
//! | [`schedule`] | which node makes a backup, and when it is due or late |
//! | [`coverage`] | which data a backup should have |
//! | [`state`] | which records it has, and their format |
//! | [`summary`] | which points it consists of, and which backups expire |
//! | [`deletion`] | which points go with them |
//! | [`restore`] | what a restore puts on which node |
//! | [`edits`] | the writes |

pub mod coverage;
pub mod deletion;
pub mod edits;
pub mod restore;
pub mod schedule;
pub mod state;
pub mod summary;
