//! The data of services: where it lives, and how it is copied, moved and backed up.
//!
//! | module | decides |
//! |---|---|
//! | [`deploy`] | which paths of a deploy get a home, and which are shipped |
//! | [`originals`] | which files on nodes the shipped ones follow |
//! | `homes` | which node is the home of a volume, once replicas run |
//! | [`standby`] | which node gets the copy of a group, and when the home feeds it |
//! | [`copies`] | each change that a node makes to a copy that it holds |
//! | `moves` | the steps that take data to another node |
//! | [`failover`] | when a standby takes over |
//! | [`updates`] | when a new version waits for a point of its data |
//! | [`sharing`] | which data of a group a restore takes |
//! | [`backup`] | what a backup has, and when it is made and deleted |

pub mod backup;
pub mod copies;
pub mod deploy;
pub mod failover;
pub(crate) mod homes;
pub(crate) mod moves;
pub mod originals;
pub mod sharing;
pub mod standby;
pub mod updates;
