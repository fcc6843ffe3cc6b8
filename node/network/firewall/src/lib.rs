//! Enforces a [`HostPlan`](dunlin_network::HostPlan) in the host's kernel.
//!
//! `rules` turns the plan into an nftables table, and `table` loads that table. `ports` restricts each bridge port to
//! its container's address. `flows` deletes stale tracked connections. `iptables` and `firewalld` make the host's other
//! firewalls accept dunlin's traffic. [`Firewall`] drives these modules, and [`diagnose()`] reports what still blocks
//! traffic. `bridges` sends the frames of dunlin's bridges through the rules, and `engine_rules` watches the engine's
//! own rules. `vxlan` keeps the device through which cluster ports reach other hosts, and `reroute` keeps connections
//! that change their entry host. `foreign` reads the rules of other programs, and `bans` copies their bans.
//! A [`Fence`] cuts one container off, and needs no plan.
//!
//! All calls block, and act in the network namespace of the calling thread. All rules but those of a fence outlive the
//! process.

mod bans;
mod bridges;
mod config;
mod diagnose;
mod engine_rules;
mod error;
mod fence;
mod firewall;
mod firewalld;
mod flows;
mod foreign;
mod iptables;
mod kernel;
pub mod marks;
mod ports;
mod program;
mod reroute;
mod rules;
mod sysctl;
mod table;
#[cfg(test)]
mod tests;
mod vxlan;

pub use bridges::{EngineNeed, filter_bridge, restore_bridge_defaults};
pub use config::Config;
pub use diagnose::{Culprit, Finding, Traffic, diagnose, diagnose_port};
pub use engine_rules::EngineRules;
pub use error::Error;
pub use fence::{BridgePort, Fence, FenceError, find_bridge_ports};
pub use firewall::{Firewall, Repair, check_prerequisites, remove};
pub use flows::{forget_flows_from, release_flows_to};
pub use rules::ingress::LocalFacts;
pub use sysctl::Sysctl;
