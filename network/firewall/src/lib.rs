//! Makes a host's kernel do what a [`HostPlan`](dunlin_network::HostPlan) says.
//!
//! `rules` turns the plan into an nftables table, and `table` loads it. `ports` ties each bridge port to its
//! container's address. `flows` deletes tracked connections that the plan has ended. `iptables` and `firewalld` open
//! the host's other firewalls for our traffic. [`Firewall`] drives them, and [`diagnose()`] reports what still blocks
//! traffic.
//!
//! All calls block, and act in the network namespace of the calling thread. The rules outlive the process.

mod config;
mod diagnose;
mod error;
mod firewall;
mod firewalld;
mod flows;
mod iptables;
mod netlink;
mod ports;
mod program;
mod rules;
mod sysctl;
mod table;

pub use config::Config;
pub use diagnose::{Culprit, Finding, Traffic, diagnose};
pub use error::Error;
pub use firewall::{Firewall, Repair, check_prerequisites, remove};
pub use sysctl::Sysctl;
