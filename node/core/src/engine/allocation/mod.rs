//! Runs this node's allocations: connects their state to the driver, the timers and the records.

mod address;
mod checks;
mod drive;
mod fetch;
mod learn;
mod linger;
mod loser;
pub(crate) mod outage;
mod pause;
mod port;
mod port_scan;
mod publish;
mod pull;
mod routing;
mod shed;
mod stray;
mod stuck;
