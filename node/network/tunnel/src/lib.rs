//! WireGuard between hosts.
//!
//! A [`Tunnel`] controls one network device. That is a kernel WireGuard device if the kernel supports it, and otherwise
//! a TUN device served by a separate tunnel process ([`run`]). Both kinds outlive the program that controls them. All
//! calls block.
//!
//! | module | job |
//! |---|---|
//! | `tunnel` | the public type; keeps the device in the requested state |
//! | `paths` | decides which endpoint or relay each peer gets; no I/O |
//! | `device` | creates or adopts either kind of device, behind one common API |
//! | `kernel`, `routes` | talk to the kernel over netlink |
//! | `client`, `control` | start the process and talk to it |
//! | `process` | the process: encrypts, decrypts and relays |

mod client;
mod control;
mod device;
mod error;
mod kernel;
mod key;
mod knock;
mod paths;
mod peer;
mod process;
mod routes;
#[cfg(test)]
mod tests;
mod tunnel;

pub use device::{Kind, UserSpaceReason, remove};
pub use error::Error;
pub use key::{PrivateKey, PublicKey};
pub use knock::knock;
pub use peer::{Peer, PeerStatus, VXLAN_PORT, relay_port};
pub use process::run;
pub use routes::{
    ChosenRoute, HostRoute, find_overlapping_routes, list_gateways, list_unanswered_neighbours, look_up_route,
};
pub use tunnel::{Config, DEFAULT_MTU, Repair, Tunnel};
