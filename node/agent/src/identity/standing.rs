//! How good an agent's claim to be its node is, if a duplicate turns up.
//!
//! A data directory on another machine may be a copy. But it may also be a node that has moved, or a snapshot whose
//! original is gone. So a new machine never keeps an agent out by itself: it only weakens its claim for a while.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_drivers::on_thread;
use dunlin_gossip::id::hex;
use dunlin_transport::AgentPhase;

use super::duplicate_node;

/// The file with a hardware address of the machine on which this node was last in its cluster.
pub(crate) const MACHINE_FILE: &str = "machine";

/// After this long in the cluster, an agent is settled. A duplicate that was there too would have overtaken it.
const SETTLED: Duration = Duration::from_secs(60);
/// The time until an agent on a new machine is settled. A guess: the original may only be rebooting.
const SETTLED_ON_NEW_MACHINE: Duration = Duration::from_secs(600);
/// The pause between two checks whether an agent on a new machine has settled.
const POLL: Duration = Duration::from_secs(10);

/// The facts about this process at its current address that rank it against a duplicate.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    first_link: Arc<OnceLock<Instant>>,
    is_on_new_machine: bool,
    has_booted: bool,
}

impl Standing {
    pub(crate) fn new(data: &Path) -> Self {
        let recorded = fs::read_to_string(data.join(MACHINE_FILE)).unwrap_or_default();
        let is_known = recorded.is_empty() || list_hardware().any(|(_, address)| address == recorded);
        Self { is_on_new_machine: !is_known, ..Self::default() }
    }

    pub(crate) fn first_link(&self) -> Arc<OnceLock<Instant>> {
        Arc::clone(&self.first_link)
    }

    pub(crate) const fn is_on_new_machine(&self) -> bool {
        self.is_on_new_machine
    }

    pub(crate) const fn is_first_boot(&self) -> bool {
        !self.has_booted
    }

    pub(crate) const fn end_boot(&mut self) {
        self.has_booted = true;
    }

    fn is_settled(&self) -> bool {
        let needed = if self.is_on_new_machine { SETTLED_ON_NEW_MACHINE } else { SETTLED };
        self.first_link.get().is_some_and(|since| since.elapsed() >= needed)
    }

    /// The role in the check that precedes a boot.
    pub(crate) fn phase(&self) -> AgentPhase {
        if self.has_booted { self.phase_when_overtaken() } else { AgentPhase::Starting }
    }

    /// The role in the check of an agent that runs.
    pub(crate) fn phase_when_overtaken(&self) -> AgentPhase {
        match (self.is_on_new_machine, self.is_settled()) {
            (true, false) => AgentPhase::Starting,
            // A copy must not displace an original that has run all the time.
            (true, true) | (false, false) => AgentPhase::Running,
            (false, true) => AgentPhase::Settled,
        }
    }

    /// How many more times this agent lets itself be overtaken than one with the weakest claim.
    pub(crate) fn tolerance(&self) -> usize {
        2 * usize::from(self.is_settled()) + usize::from(!self.is_on_new_machine)
    }

    /// Records this machine as the node's. A new machine must settle first, so that a restart gives no better claim.
    pub(crate) fn record_machine(&self, data: PathBuf, at: IpAddr) -> impl Future<Output = ()> + use<> {
        let first_link = self.first_link();
        let is_new = self.is_on_new_machine;
        async move {
            if is_new {
                while first_link.get().is_none_or(|since| since.elapsed() < SETTLED_ON_NEW_MACHINE) {
                    tokio::time::sleep(POLL).await;
                }
                duplicate_node::forget_address(&data);
            }
            let _has_logged = on_thread(move || write_machine(&data, at)).await;
        }
    }
}

fn write_machine(data: &Path, at: IpAddr) {
    // The node's address may be that of a VPN, whose device has no hardware address.
    let devices = [at, dunlin_host::own_address(None)].into_iter().filter_map(dunlin_host::device_of);
    let mut found = devices.filter_map(|device| list_hardware().find(|(name, _)| *name == device));
    let Some((_, address)) = found.next() else { return };
    let path = data.join(MACHINE_FILE);
    if fs::read_to_string(&path).is_ok_and(|recorded| recorded == address) {
        return;
    }
    if let Err(error) = AtomicFile::new(&path).write(address.as_bytes(), Durability::OldOrNew) {
        tracing::debug!(%error, "cannot record this machine");
    }
}

/// The network devices that have a hardware address, with that address. A hypervisor gives a clone new ones.
fn list_hardware() -> impl Iterator<Item = (String, String)> {
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?.as_link_addr()?.addr().filter(|address| *address != [0; 6])?;
        Some((interface.interface_name, hex(&address)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An agent that has been in its cluster for this many seconds.
    fn running(seconds: u64, is_on_new_machine: bool) -> Option<Standing> {
        let first_link = Arc::new(Instant::now().checked_sub(Duration::from_secs(seconds))?.into());
        Some(Standing { first_link, is_on_new_machine, has_booted: true })
    }

    #[test]
    fn only_an_unknown_hardware_address_shows_a_new_machine() {
        let data = tempfile::tempdir().unwrap();
        assert!(!Standing::new(data.path()).is_on_new_machine(), "an older version has recorded none");
        write_machine(data.path(), dunlin_host::own_address(None));
        assert!(!Standing::new(data.path()).is_on_new_machine());
        fs::write(data.path().join(MACHINE_FILE), "00005e005301").unwrap();
        assert!(Standing::new(data.path()).is_on_new_machine());
    }

    #[test]
    fn agent_on_a_new_machine_has_the_weaker_claim() {
        for (seconds, is_on_new_machine, phase, tolerance) in [
            (60, true, AgentPhase::Starting, 0),
            (0, false, AgentPhase::Running, 1),
            (600, true, AgentPhase::Running, 2),
            (60, false, AgentPhase::Settled, 3),
        ] {
            let Some(standing) = running(seconds, is_on_new_machine) else { continue };
            assert_eq!((standing.phase(), standing.tolerance()), (phase, tolerance), "{standing:?}");
        }
    }
}
