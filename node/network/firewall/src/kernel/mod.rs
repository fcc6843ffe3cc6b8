//! Talks to the kernel over netlink.

pub(crate) mod conntrack;
pub(crate) mod ipset;
pub(crate) mod nftables;
pub(crate) mod owned_table;
pub(crate) mod packet_log;
pub(crate) mod route;
