//! The container driver: one `task` per allocation, the `engine` client, and the modules that prepare a start.

pub(crate) mod adopt;
pub(crate) mod arrivals;
pub(crate) mod bridge;
pub(crate) mod calls;
pub(crate) mod configs;
pub(crate) mod dns;
pub(crate) mod engine;
pub(crate) mod exec;
pub(crate) mod freezes;
pub(crate) mod guard;
pub(crate) mod hooks;
pub(crate) mod implicit;
pub(crate) mod logging;
pub(crate) mod main_process;
mod marks;
pub(crate) mod moves;
pub(crate) mod network;
pub(crate) mod offers;
pub(crate) mod options;
pub(crate) mod peers;
pub(crate) mod report;
pub(crate) mod resolv;
pub(crate) mod saved;
pub(crate) mod shipments;
pub(crate) mod task;
pub(crate) mod volumes;
