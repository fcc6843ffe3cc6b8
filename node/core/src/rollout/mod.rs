//! Moves a service from one revision to the next.
//!
//! No node leads a rollout. Each node derives the rollout's state from facts that are never retracted, so all reach the
//! same result. Slots update in order, each once the earlier slots were *seen* ready at the new revision. No later
//! success cancels a failure. A rollout therefore survives the loss of any node, including the one that accepted the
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
pub(crate) mod reversal;
mod staging;
mod turns;
pub(crate) mod wave;

pub(crate) use editor::{RolloutEditor, halt_reason};
pub(crate) use restart::pause_warning;
pub(crate) use turns::{StopCause, Turns, is_slot_lost};
