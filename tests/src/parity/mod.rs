//! Runs the simulator's scenario files against real agents.
//!
//! There are two modes:
//!
//! - Untimed (`settle`): each step runs as soon as the cluster has settled after the previous one. This checks the
//!   invariants.
//! - Timed (`clock`): each step runs at its time in the file, on a network with the file's conditions. This yields
//!   figures, which are compared with the simulator's (`simulate`, `report`).
//!
//! A real run differs from a simulated one on purpose:
//!
//! - Hosts are network namespaces of one machine.
//! - Faults hit the last hosts and never the first, because the harness queries the first.
//! - The cluster is already up when the clock starts. That matches the simulator's start `joined`, or `running` if the
//!   file says so.
//!
//! Reading order: `plan`, `harness`, `settle`; `watch`, `counts`, `history`, `clock`; `simulate`, `report`.

pub mod clock;
pub mod counts;
pub mod harness;
pub mod history;
pub mod plan;
pub mod report;
mod settle;
pub mod simulate;
pub mod watch;
