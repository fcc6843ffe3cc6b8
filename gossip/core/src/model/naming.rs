//! The DNS settings of a service.

use serde::{Deserialize, Serialize};

/// The DNS settings of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DnsPolicy {
    /// The TTL of the service's DNS records, in seconds.
    pub ttl: u32,
}

impl DnsPolicy {
    /// The longest TTL that a deploy may request, in seconds. A stopping replica keeps running for clients that have
    /// cached its address. Nodes need up to 2 s more to drop the address from their answers. With this limit, each step
    /// of a deploy or drain waits at most a minute.
    pub const MAX_TTL: u32 = 58;
}

impl Default for DnsPolicy {
    /// The default TTL is one second, because answers can change within a second.
    fn default() -> Self {
        Self { ttl: 1 }
    }
}
