//! The firewall's configuration: table name, device names, port and MTU.

use std::net::{IpAddr, Ipv4Addr};

use crate::Error;

const MAX_TABLE_NAME: usize = 28;
/// The kernel's limit for the name of a device.
const MAX_DEVICE_NAME: usize = 15;

/// The table name, device names, port and MTU of one node's network. The devices need not exist yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The name of this node's nftables tables. It is also the comment that identifies this node's iptables rules.
    pub table: String,
    /// The tunnel's device.
    pub tunnel_device: String,
    /// The prefix of the names of this node's bridges. No other device may have a name with this prefix.
    pub bridge_prefix: String,
    /// The tunnel's UDP port. The relay for other hosts listens on the next higher port.
    pub tunnel_port: u16,
    /// The agent's own UDP port, if it is known. Other firewalls are opened for it too.
    pub agent_port: Option<u16>,
    /// The agent's address, if it listens at only one. Packets for its port in the tunnel are translated to it.
    pub agent_address: Option<Ipv4Addr>,
    /// The addresses at which the agent answers for the public zone. Other firewalls are opened for port 53 there.
    pub public_dns: Vec<IpAddr>,
    /// The tunnel's MTU.
    pub mtu: u16,
}

impl Config {
    /// Checks that the names can be used in rules without escaping.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let limits = [
            (&self.table, MAX_TABLE_NAME),
            // The VXLAN device has one more letter.
            (&self.tunnel_device, MAX_DEVICE_NAME - 1),
            // Rules append a wildcard to the prefix.
            (&self.bridge_prefix, MAX_DEVICE_NAME - 1),
        ];
        for (name, limit) in limits {
            let starts_with_letter = name.starts_with(|first: char| first.is_ascii_alphabetic());
            if !starts_with_letter || name.len() > limit || !name.chars().all(is_plain) {
                return Err(Error::BadName(name.clone()));
            }
        }
        if self.is_bridge(&self.tunnel_device) {
            return Err(Error::BadName(self.tunnel_device.clone()));
        }
        Ok(())
    }

    /// Formats the UDP ports that other hosts must reach. The tunnel's port and the relay's port form a range, with
    /// `separator` between them.
    pub(crate) fn open_ports(&self, separator: char) -> Vec<String> {
        let tunnel = match self.tunnel_port.checked_add(1) {
            Some(relay_port) => format!("{}{separator}{relay_port}", self.tunnel_port),
            None => self.tunnel_port.to_string(),
        };
        self.agent_port.iter().map(ToString::to_string).chain([tunnel]).collect()
    }

    /// The device that carries clients' packets to other hosts.
    pub(crate) fn vxlan_device(&self) -> String {
        format!("{}v", self.tunnel_device)
    }

    pub(crate) fn is_bridge(&self, device: &str) -> bool {
        device.starts_with(&self.bridge_prefix)
    }
}

/// True if the character has no special meaning to nft or iptables.
pub(crate) fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(table: &str, tunnel_device: &str, bridge_prefix: &str) -> Config {
        let [table, tunnel_device, bridge_prefix] = [table, tunnel_device, bridge_prefix].map(str::to_owned);
        Config {
            table,
            tunnel_device,
            bridge_prefix,
            tunnel_port: 7401,
            agent_port: None,
            agent_address: None,
            public_dns: Vec::new(),
            mtu: 1280,
        }
    }

    #[test]
    fn names_that_are_unsafe_in_rules_are_refused() {
        assert!(config("dunlin-1a2b", "dlt1a2b", "dlb1a2b").validate().is_ok());
        assert!(config("a; flush ruleset", "dlt", "dlb").validate().is_err());
        assert!(config("dunlin", "dlt\"", "dlb").validate().is_err());
        assert!(config("dunlin", "dlt", "").validate().is_err(), "an empty prefix matches every device");
        assert!(config("dunlin", "dlt", "dl").validate().is_err(), "the tunnel would count as a bridge");
    }
}
