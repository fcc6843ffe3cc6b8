//! Raises the [`Fence`] of a [guard](super::guard) shortly before the lease expires.
//!
//! The work has a thread of its own, because it can wait for a disk or for another program's change of the firewall.
//! The guard freezes a container whose fence does not stand when the lease expires.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dunlin_firewall::{BridgePort, Fence, find_bridge_ports};
use dunlin_gossip::model::GroupId;
use parking_lot::Mutex;

use super::leaks::{self, Leak};
use super::lease::{LeaseWatchdog, STACK};
use super::reap::container_processes;
use super::record::{self, Identity, ProcStat};

/// Name of the file in which a guard tells the agent why it has to freeze its container.
pub(crate) const LEAK: &str = "leak";
/// The fence gets this long to stand before the lease expires.
const LEAD: Duration = Duration::from_secs(1);
/// The pause before another try to raise the fence.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often a fenced container is checked for new devices and sockets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a fence does for its container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cover {
    /// There is no fence, or the container has a way around it.
    Open,
    Fenced,
    /// The fenced run has exited. If the engine starts the container again, it gets other ports.
    Exited,
}

#[derive(Debug)]
struct Raised {
    fence: Fence,
    /// The container's first process.
    init: Identity,
    has_leak: bool,
}

#[derive(Debug, Default)]
struct State {
    group: Option<GroupId>,
    raised: Option<Raised>,
}

/// The fence of one container. A clone refers to the same fence. No call that can block is made under its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Fencer(Arc<Mutex<State>>);

impl Fencer {
    /// Starts the thread that raises and checks the fence.
    pub(super) fn start(&self, container: String, lease: LeaseWatchdog) -> io::Result<()> {
        let this = self.clone();
        let watch = move || {
            loop {
                lease.wait_until_within(LEAD);
                let must_raise = this.0.lock().raised.is_none() && !lease.is_expired();
                let outcome = if must_raise { this.raise(&container, &lease) } else { this.check() };
                match outcome {
                    // A health check is in the container's namespaces a moment before it joins its control group.
                    Err(_) if must_raise && !lease.expires_within(2 * RETRY_INTERVAL) => {}
                    Err(leak) => {
                        let _only_for_the_log = record::write(Path::new("."), LEAK, &leak.to_string());
                    }
                    Ok(()) => {}
                }
                std::thread::sleep(if lease.is_expired() { CHECK_INTERVAL } else { RETRY_INTERVAL });
            }
        };
        std::thread::Builder::new().name("fence".to_owned()).stack_size(STACK).spawn(watch).map(drop)
    }

    fn raise(&self, container: &str, lease: &LeaseWatchdog) -> Result<(), Leak> {
        let group = self.0.lock().group;
        let Some(group) = group else { return Ok(()) };
        let init = container_processes(container).find(|pid| is_init(*pid)).ok_or(Leak::Namespace("pid"))?;
        let init = Identity::of(init)?;
        leaks::check_namespaces(init.pid, container)?;
        let ports = find_ports(init.pid)?;
        if !lease.expires_within(LEAD) {
            return Ok(());
        }

        let fence = Fence::raise(container.get(..12).unwrap_or(container), ports, group)?;
        self.0.lock().raised = Some(Raised { fence, init, has_leak: false });
        // The lease may have been extended meanwhile.
        self.lift_if_extended(lease);
        Ok(())
    }

    /// Looks for a way around the fence that is newer than the fence.
    fn check(&self) -> Result<(), Leak> {
        let (init, ports) = match &self.0.lock().raised {
            Some(raised) if !raised.has_leak => (raised.init.clone(), raised.fence.ports().to_vec()),
            _ => return Ok(()),
        };
        let leak = match find_ports(init.pid) {
            Ok(found) if found == ports => return Ok(()),
            Ok(_) => Leak::NewDevice,
            Err(leak) => leak,
        };
        // An exiting process has no namespaces to look at.
        if !ProcStat::read(init.pid).is_ok_and(|stat| !stat.is_exiting || stat.threads > 1) || !init.is_alive() {
            return Ok(());
        }
        if let Some(raised) = &mut self.0.lock().raised {
            raised.has_leak = true;
        }
        Err(leak)
    }

    pub(super) fn set_group(&self, group: Option<GroupId>) {
        self.0.lock().group = group;
    }

    pub(super) fn cover(&self) -> Cover {
        match &self.0.lock().raised {
            Some(raised) if !raised.init.is_alive() => Cover::Exited,
            Some(raised) if !raised.has_leak => Cover::Fenced,
            _ => Cover::Open,
        }
    }

    /// Removes the fence, unless the lease has expired or is about to.
    pub(super) fn lift_if_extended(&self, lease: &LeaseWatchdog) {
        let raised = self.0.lock().raised.take_if(|_| !lease.expires_within(LEAD));
        drop(raised);
    }

    /// Removes the fence for good. The ports of a container whose lease has expired stay down.
    pub(super) fn finish(&self, is_expired: bool) {
        let raised = std::mem::take(&mut *self.0.lock()).raised;
        if let Some(raised) = raised
            && is_expired
        {
            raised.fence.disconnect();
        }
    }
}

/// The ports that a fence has to close. Fails if the container has another way out.
fn find_ports(init: u32) -> Result<Vec<BridgePort>, Leak> {
    leaks::check_mounts(init)?;
    Ok(find_bridge_ports(&File::open(format!("/proc/{init}/ns/net"))?)?)
}

/// True if a process is the first one of a PID namespace directly below this one.
fn is_init(pid: u32) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    String::from_utf8_lossy(&status).lines().any(|line| line == format!("NSpid:\t{pid}\t1"))
}
