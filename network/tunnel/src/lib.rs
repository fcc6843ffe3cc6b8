//! WireGuard between hosts.
//!
//! A [`Tunnel`] controls one network device: the kernel's WireGuard where the kernel has it, and otherwise a TUN device
//! that a process of ours serves ([`run`]). Both outlive the program that controls them. All calls block.
//!
//! | module | job |
//! |---|---|
//! | `tunnel` | the public type; keeps the device as it was asked for |
//! | `paths` | decides which endpoint or relay each peer gets; no I/O |
//! | `device` | creates or adopts either kind of device, and gives both one interface |
//! | `kernel`, `routes`, `netlink` | talk to the kernel |
//! | `client`, `control` | start the process and talk to it |
//! | `process` | the process: encrypts, decrypts and relays |

mod client;
mod control;
mod device;
mod error;
mod kernel;
mod key;
mod netlink;
mod paths;
mod peer;
mod process;
mod routes;
mod tunnel;

pub use device::{Kind, UserSpaceReason, remove};
pub use error::Error;
pub use key::{PrivateKey, PublicKey};
pub use peer::{Peer, PeerStatus, relay_port};
pub use process::run;
pub use routes::{HostRoute, find_overlapping_routes};
pub use tunnel::{Config, DEFAULT_MTU, Repair, Tunnel};
