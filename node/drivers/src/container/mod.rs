//! The container driver: one `task` per allocation, the `engine` client, and the modules that prepare a start.

pub(super) mod adopt;
pub(super) mod arrivals;
pub(super) mod bridge;
pub(super) mod configs;
pub(super) mod dns;
pub(super) mod engine;
pub(super) mod exec;
pub(super) mod guard;
pub(super) mod hooks;
pub(super) mod implicit;
pub(super) mod logging;
pub(super) mod main_process;
pub(super) mod network;
pub(super) mod options;
pub(super) mod peers;
pub(super) mod report;
pub(super) mod resolv;
pub(super) mod saved;
pub(super) mod shipments;
pub(super) mod task;
pub(super) mod volumes;
