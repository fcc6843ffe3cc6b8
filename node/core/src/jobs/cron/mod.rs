//! Cron schedules: turns an expression into the times at which runs are due.
//!
//! - `parse` reads the five fields of a cron expression.
//! - [`Dates`] computes when a calendar is due in a time zone.
//! - `timers` decides when a node evaluates a schedule. The view decides which runs are open.
//!
//! `parse` and [`Dates`] are pure. The time zone rules are compiled in and never read from the host. All nodes must
//! compute the same times, or they would start runs that the others do not know.
//!
//! [`Dates`]: crate::dates::Dates

pub(crate) mod clock;
mod parse;
mod timers;

pub use parse::{ParseError, parse};
pub(crate) use timers::Crons;
