//! The agent: a tokio shell around the node's pure core.
//!
//! One loop (`run`) owns the core. The disk thread, the network, the drivers, the DNS server and the API each talk to
//! the loop through one bounded channel. The agent makes no decisions about placement, membership or DNS names: it
//! passes inputs to the core and carries out the core's outputs.
//!
//! Reading order: [`settings`], [`identity`], `start`, `run`, [`disk`], [`api`], [`dns`], [`network`], `status`.
//! The drivers are in [`dunlin_drivers`].

mod access;
mod addresses;
pub mod api;
pub mod data;
pub mod disk;
pub mod dns;
mod docker;
mod engines;
mod error;
mod exec;
mod exposure;
mod faults;
mod http;
pub mod identity;
mod images;
pub mod kept_data;
mod keyring;
mod load;
pub mod network;
mod notify;
pub mod page;
mod public_zone;
mod registries;
mod relay;
mod run;
mod secrets;
pub mod settings;
mod shutdown;
mod start;
mod status;
mod systemd;
pub mod uninstall;
pub mod upgrade;
mod usage;
mod watchdog;

pub use dns::handover::close_all as close_dns_sockets;
pub use error::AgentError;
pub use shutdown::{ShutdownError, stop_processes};
pub use start::run;
