//! Watches the rules that the container engine writes when it starts.
//!
//! `nft flush ruleset`, which a reload of nftables runs, deletes them, and the engine does not notice. Its proxy still
//! serves published ports, but no container with a published port can start.

use dunlin_netlink::Socket;

use crate::Error;
use crate::firewall::open_socket;
use crate::iptables::{self, LegacyFingerprint};
use crate::kernel::nftables::{self, Family};
use crate::program::Program;
use crate::table::Table;

/// The chain of the tables `nat` and `filter` to which the engine adds the rules of each published port.
const PORT_CHAIN: &str = "DOCKER";
/// The table of an engine that uses nftables directly. Such an engine reloads the table when an update of it fails.
const NATIVE_TABLE: &str = "docker-bridges";

/// Reads the engine's rules, and remembers the result until any program changes a rule.
#[derive(Debug)]
pub struct EngineRules {
    socket: Socket,
    last: Option<((u32, LegacyFingerprint), bool)>,
}

impl EngineRules {
    /// Prepares the watch, and changes nothing.
    ///
    /// # Errors
    /// If netlink is not available.
    pub fn new() -> Result<Self, Error> {
        Ok(Self { socket: open_socket()?, last: None })
    }

    /// True if no packet reaches the engine's rules for published ports or for forwarding.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn are_missing(&mut self) -> Result<bool, Error> {
        let generation = nftables::generation(&mut self.socket).map_err(Error::io("ask nftables for changes"))?;
        let state = (generation, LegacyFingerprint::read());
        if let Some((_, are_missing)) = self.last.as_ref().filter(|(seen, _)| *seen == state) {
            return Ok(*are_missing);
        }
        let is_native = Table::new(Family::Ip, NATIVE_TABLE).handle(&mut self.socket)?.is_some();
        let are_missing = !is_native && are_known_missing(iptables::list_ipv4().map(|(_, listing)| listing));
        self.last = Some((state, are_missing));
        Ok(are_missing)
    }

    /// Adds the empty chains without which the engine refuses to start a container with published ports.
    ///
    /// Nothing jumps to these chains, so the rules still count as missing. The engine replaces them when it starts.
    ///
    /// # Errors
    /// If `iptables` refuses.
    pub fn add_port_chains() -> Result<(), Error> {
        // The engine runs the program of this name, so it selects the engine's backend.
        let Some(iptables) = Program::find("iptables") else { return Ok(()) };
        for table in ["nat", "filter"] {
            if iptables.run(&["--wait", "2", "-t", table, "-S", PORT_CHAIN], "").is_err() {
                iptables.run(&["--wait", "2", "-t", table, "-N", PORT_CHAIN], "")?;
            }
        }
        Ok(())
    }
}

/// True if there is a listing, and none has the engine's rules. An engine may bring its own `iptables` to a host that
/// has none, and then the agent cannot tell.
fn are_known_missing(listings: impl IntoIterator<Item = String>) -> bool {
    let mut listings = listings.into_iter().peekable();
    listings.peek().is_some() && !listings.any(|listing| may_have_rules(&listing))
}

/// True if the output of `iptables-save` has the engine's jumps, or omits a table that the program cannot print.
fn may_have_rules(listing: &str) -> bool {
    let jumps_from = |chain: &str| {
        let start = format!("-A {chain} ");
        listing.lines().any(|line| line.starts_with(&start) && line.contains("-j DOCKER"))
    };
    jumps_from("PREROUTING") && jumps_from("FORWARD") || listing.contains("is incompatible")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_no_program_can_list_are_not_reported_as_missing() {
        assert!(!are_known_missing([]));
        assert!(are_known_missing([String::new()]));
    }
}
