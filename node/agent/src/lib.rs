//! The agent: a tokio shell around the node's pure core.
//!
//! One loop owns the core and everything that it decides (`run`); around it stand the disk's thread, the network, the
//! drivers, the name server and the API, each of which speaks with the loop through one bounded channel. The agent
//! decides nothing about placement, membership or names: it carries inputs to the core and does what the core puts out.
//!
//! Reading order: [`settings`], [`identity`], `start`, `run`, [`disk`], [`api`], [`driver`], [`keeper`], [`dns`], [`network`], `status`.

pub mod api;
pub mod disk;
pub mod dns;
pub mod driver;
mod error;
pub mod host;
pub mod identity;
mod images;
pub mod keeper;
pub mod network;
mod registries;
mod run;
pub mod settings;
mod shutdown;
mod start;
mod status;
pub mod storage;
mod watchdog;

pub use error::AgentError;
pub use shutdown::{ShutdownError, stop_processes};
pub use start::run;
