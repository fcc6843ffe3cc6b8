//! Real devices and packets in network namespaces.
//!
//! Each test runs with a user-space device, and also with a kernel device if the kernel has WireGuard. `.ci/kernel`
//! runs the tests in a virtual machine with such a kernel.

mod host;
mod lifecycle;
mod nat;
mod traffic;
mod wrapped;
