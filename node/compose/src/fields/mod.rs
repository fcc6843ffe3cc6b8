//! What each key of a service means, one module a theme; [`mod@service`] is where they meet.

mod amounts;
mod container;
mod depends;
mod deploy;
mod dns;
mod engine;
mod environment;
mod files;
mod gpus;
mod health;
mod hooks;
mod job;
mod labels;
mod limits;
mod naming;
mod networks;
mod peers;
mod placing;
mod ports;
mod pulls;
mod rollout;
mod schedule;
mod service;
mod volumes;
mod waves;
mod workload;

pub(crate) use depends::Order;
pub(crate) use networks::Networks;
pub(crate) use peers::link_peers;
pub(crate) use placing::Places;
pub(crate) use ports::Port;
pub(crate) use pulls::pull_policies;
pub(crate) use service::{Given, Read, service};
pub(crate) use volumes::declared;
pub(crate) use waves::waves;
pub use workload::is_reference;
