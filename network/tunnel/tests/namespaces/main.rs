//! Real devices and packets in network namespaces.
//!
//! Each test runs with a user-space device, and with the kernel's too where the kernel has WireGuard. `.ci/kernel` runs
//! them in a virtual machine with such a kernel.

mod host;
mod lifecycle;
mod nat;
mod traffic;
