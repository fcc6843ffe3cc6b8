//! Moves a service from one revision to the next.
//!
//! No node leads a rollout. Each derives its state from evidence that only grows, and so all reach the same result.
//! Slots go in order, a slot's turn comes once those before it were *seen* ready at the new revision, and no later
//! success takes a failure back. A rollout therefore survives the death of any node, including the one that took the
//! deploy.
//!
//! Everything here reads a snapshot and returns decisions or records; `engine/rollouts.rs` carries them out.
//!
//! | module | question |
//! |---|---|
//! | `turns` | Which slots may change their revision? |
//! | `failure` | Has an own replica failed its new revision? |
//! | `wave` | Is a staged deploy healthy here, and may all nodes follow? |
//! | `dependency` | Which service does a service wait for? |
//! | `editor`, `restart`, `staging` | Which records does a deploy, restart, pause, resume, promotion or undo write? |

pub(crate) mod dependency;
mod editor;
pub(crate) mod failure;
mod restart;
mod staging;
mod turns;
pub(crate) mod wave;

pub(crate) use editor::{RolloutEditor, halt_reason};
pub(crate) use restart::pause_warning;
pub(crate) use turns::Turns;
