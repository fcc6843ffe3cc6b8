//! The parts of cluster ports and floating addresses that need sockets of their own.

pub mod floating;

pub mod proxy;
