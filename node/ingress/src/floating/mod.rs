//! Runs the elections of floating addresses on a real host: sockets, the kernel's addresses, and hooks.
//!
//! They have a thread of their own, so a stalled agent loop delays no takeover. A thread that ends leaves the addresses
//! in place: the kernel answers for them until the next agent renews them, or their lifetime ends.

mod frames;
mod hook;
mod kernel;
mod link;
mod runner;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FloatingStatus;
use dunlin_netlink::Socket;
use dunlin_network::floating::Change;
use dunlin_network::{NetworkMap, Pools};
pub use hook::TIMEOUT as HOOK_TIMEOUT;
pub use kernel::remove_all;
use parking_lot::Mutex;
use runner::Runner;

/// The agent's side of the elections. The thread calls these methods.
pub trait Observer: Send + 'static {
    /// Receives this node's status for each address, and its changes since the last report. Returns false if the report
    /// must be repeated later.
    fn report(&self, statuses: &BTreeMap<IpAddr, FloatingStatus>, changes: &[(IpAddr, Change)]) -> bool;
    /// Deletes the tracked UDP flows that entered at the host with the pool address `entry`.
    fn forget_flows_from(&self, pools: Pools, entry: Ipv4Addr);
    /// Prepares the tracked connections to a floating address for entering at another host.
    fn release_flows_to(&self, address: IpAddr);
    /// Waits a few seconds at most until the HTTP proxy has no request at addresses that this host is about to offer.
    fn finish_requests_to(&self, addresses: Vec<IpAddr>);
    /// Learns that the thread has panicked.
    fn report_crash(&self);
}

/// The maps that the firewall was given since the thread last looked.
#[derive(Debug, Default)]
struct Mailbox {
    newest: Option<Arc<NetworkMap>>,
    /// The newest map whose rules are in force.
    applied: Option<Arc<NetworkMap>>,
}

/// The handle of the thread. Dropping it ends the thread.
#[derive(Debug)]
pub struct Elections {
    mailbox: Arc<Mutex<Mailbox>>,
    /// A byte wakes the thread, and the end of the stream stops it.
    waker: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Elections {
    /// Starts the thread for node `me`. It changes nothing before the first map.
    ///
    /// # Errors
    /// If the system has no thread or socket to spare.
    pub fn start(me: NodeId, observer: impl Observer) -> io::Result<Self> {
        let (waker, alarm) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        alarm.set_nonblocking(true)?;
        let address_events = Socket::subscribe(libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR)?;
        let mailbox = Arc::<Mutex<Mailbox>>::default();
        let shared = Arc::clone(&mailbox);
        let thread = std::thread::Builder::new().name("floating".to_owned()).spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| Runner::new(me, &observer, address_events).run(&alarm, &shared)))
                .is_err()
            {
                observer.report_crash();
            }
        })?;
        Ok(Self { mailbox, waker, thread: Some(thread) })
    }

    /// Passes a map that the firewall has applied, or has failed to apply.
    pub fn follow(&self, map: &Arc<NetworkMap>, has_rules: bool) {
        let mut mailbox = self.mailbox.lock();
        mailbox.newest = Some(Arc::clone(map));
        if has_rules {
            mailbox.applied = Some(Arc::clone(map));
        }
        let _is_awake_if_full = (&self.waker).write(&[0]);
    }
}

impl Drop for Elections {
    fn drop(&mut self) {
        let _has_ended = self.waker.shutdown(std::net::Shutdown::Write);
        let _was_reported = self.thread.take().map(JoinHandle::join);
    }
}
