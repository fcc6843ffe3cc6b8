//! Tells whether the host's interfaces, addresses or routes may have changed.
//!
//! Each container adds an interface, so reading them all every second is the largest cost of an idle agent.

use std::time::{Duration, Instant};

use dunlin_netlink::Socket;

/// The longest time between two reads. A read may have failed, and the kernel deletes some routes without a
/// notification. A guess.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The kernel's notifications about the network of this host.
#[derive(Debug)]
pub struct NetworkChanges {
    /// None if the kernel refuses the subscription.
    notifications: Option<Socket>,
    next_read: Instant,
}

impl NetworkChanges {
    /// Subscribes to the notifications.
    #[must_use]
    pub fn subscribe() -> Self {
        let addresses = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        let groups = libc::RTMGRP_LINK | addresses | libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV6_ROUTE;
        Self { notifications: Socket::subscribe(groups).ok(), next_read: Instant::now() }
    }

    /// True if the caller's last read may be out of date, and at the first call. The caller must then read again.
    pub fn needs_read(&mut self) -> bool {
        self.needs_read_at(Instant::now())
    }

    fn needs_read_at(&mut self, now: Instant) -> bool {
        let is_notified = self.notifications.as_mut().is_none_or(Socket::discard_notifications);
        let needs_read = is_notified || now >= self.next_read;
        if needs_read {
            self.next_read = now + LONGEST_PAUSE;
        }
        needs_read
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn check_in_own_namespace() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            return dunlin_test_host::skip_test("network_is_read_after_a_change_or_a_long_pause", "it needs root");
        }
        let mut changes = NetworkChanges::subscribe();
        let now = Instant::now();
        assert!(changes.needs_read_at(now), "the first call");
        assert!(!changes.needs_read_at(now), "nothing has changed");

        for change in ["link set lo mtu 1400", "address add 192.0.2.1/32 dev lo", "route add blackhole 192.0.2.8/29"] {
            assert!(Command::new("ip").args(change.split(' ')).status().unwrap().success(), "{change}");
            assert!(changes.needs_read_at(now), "{change}");
            assert!(!changes.needs_read_at(now), "{change} was read");
        }
        assert!(changes.needs_read_at(now + LONGEST_PAUSE));
    }

    #[test]
    fn network_is_read_after_a_change_or_a_long_pause() {
        std::thread::spawn(check_in_own_namespace).join().unwrap();
    }
}
