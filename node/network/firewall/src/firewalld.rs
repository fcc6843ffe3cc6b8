//! Makes firewalld accept the tunnel's traffic. The engine configures firewalld for the bridges.
//!
//! This module adds the tunnel's and the VXLAN device to the zone `trusted`, and opens dunlin's ports in the default
//! zone. Both are runtime changes, so firewalld's configuration files stay untouched.

use std::net::IpAddr;

use dunlin_netlink::Socket;

use crate::kernel::nftables::Family;
use crate::program::Program;
use crate::table::Table;
use crate::{Config, Error};

/// The start of dunlin's rich rules. The priority tells them from the operator's, and lets those decide first.
const OWN_RULE: &str = "rule priority=\"7453\" ";

/// Adds the tunnel's device and ports to firewalld. Returns true if either was missing.
pub(crate) fn open(config: &Config, socket: &mut Socket) -> Result<bool, Error> {
    let Some((command, present)) = inspect(config, socket)? else { return Ok(false) };
    for device in &present.other_devices {
        command.run(&["--zone=trusted", &format!("--change-interface={device}")], "")?;
    }
    for port in &present.closed_ports {
        command.run(&[&format!("--add-port={port}/udp")], "")?;
    }
    let may_need_change = present.has_dns_rule || !config.public_dns.is_empty();
    let lacked_dns = may_need_change && update_dns_rules(&command, &config.public_dns)?;
    Ok(!present.other_devices.is_empty() || !present.closed_ports.is_empty() || lacked_dns)
}

/// Opens port 53 at exactly these addresses. Returns true if a rule was missing.
fn update_dns_rules(command: &Program, addresses: &[IpAddr]) -> Result<bool, Error> {
    let listing = command.run(&["--list-rich-rules"], "")?;
    let own: Vec<&str> = listing.lines().map(str::trim).filter(|rule| rule.starts_with(OWN_RULE)).collect();
    let wanted = format_dns_rules(addresses);
    for rule in &own {
        if !wanted.iter().any(|other| other.as_str() == *rule) {
            command.run(&[&format!("--remove-rich-rule={rule}")], "")?;
        }
    }
    let missing: Vec<&String> = wanted.iter().filter(|rule| !own.contains(&rule.as_str())).collect();
    for rule in &missing {
        command.run(&[&format!("--add-rich-rule={rule}")], "")?;
    }
    Ok(!missing.is_empty())
}

/// Formats the rules for port 53 as `firewall-cmd` lists them.
fn format_dns_rules(addresses: &[IpAddr]) -> Vec<String> {
    let mut rules = Vec::new();
    for address in addresses {
        let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
        let start = format!(r#"{OWN_RULE}family="{family}" destination address="{address}""#);
        rules.extend(["udp", "tcp"].map(|protocol| format!(r#"{start} port port="53" protocol="{protocol}" accept"#)));
    }
    rules
}

/// Removes the tunnel's device and dunlin's ports from firewalld.
pub(crate) fn close(config: &Config, socket: &mut Socket) -> Result<(), Error> {
    let Some((command, present)) = inspect(config, socket)? else { return Ok(()) };
    for device in &present.trusted_devices {
        command.run(&[&format!("--remove-interface={device}")], "")?;
    }
    if present.has_dns_rule {
        update_dns_rules(&command, &[])?;
    }
    let configured = command.run(&["--permanent", "--list-ports"], "")?;
    for port in select_own_ports(&present.open_ports, &configured) {
        command.run(&[&format!("--remove-port={port}")], "")?;
    }
    Ok(())
}

/// The open ports that the operator has not `configured`, as `PORT/udp`. An agent without the service network still
/// needs its own port.
fn select_own_ports(open_ports: &[String], configured: &str) -> Vec<String> {
    let open = open_ports.iter().map(|port| format!("{port}/udp"));
    open.filter(|port| !configured.split_whitespace().any(|entry| entry == port)).collect()
}

struct Openings {
    trusted_devices: Vec<String>,
    other_devices: Vec<String>,
    open_ports: Vec<String>,
    closed_ports: Vec<String>,
    /// True if any rule names port 53 at one address, as those for the public zone do.
    has_dns_rule: bool,
}

/// Reads firewalld's table, which is much cheaper than running `firewall-cmd`. Returns none if firewalld is not in use.
fn inspect(config: &Config, socket: &mut Socket) -> Result<Option<(Program, Openings)>, Error> {
    let is_running = Table::new(Family::Inet, "firewalld").handle(socket)?.is_some();
    let Some(command) = is_running.then(|| Program::find("firewall-cmd")).flatten() else { return Ok(None) };
    let rules = Program::nft()?.run(&["--terse", "list", "table", "inet", "firewalld"], "")?;
    let devices = [config.tunnel_device.clone(), config.vxlan_device()].into_iter();
    let (trusted_devices, other_devices) = devices.partition(|device| rules.contains(&format!("\"{device}\"")));
    let ports = config.open_ports('-').into_iter();
    let (open_ports, closed_ports) = ports.partition(|port| rules.contains(&format!("udp dport {port} ")));
    let has_dns_rule = rules.lines().any(|rule| rule.contains(" daddr ") && rule.contains(" dport 53 "));
    Ok(Some((command, Openings { trusted_devices, other_devices, open_ports, closed_ports, has_dns_rule })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_zone_opens_both_protocols_at_its_address_only() {
        let start = r#"rule priority="7453" family="ipv4" destination address="10.0.0.11" port port="53""#;
        let expected = ["udp", "tcp"].map(|protocol| format!(r#"{start} protocol="{protocol}" accept"#));
        assert_eq!(format_dns_rules(&[IpAddr::from([10, 0, 0, 11])]), expected);
    }

    #[test]
    fn port_that_the_operator_has_configured_stays_open() {
        let open = ["7400", "7401-7402"].map(str::to_owned);
        assert_eq!(select_own_ports(&open, "80/tcp 7400/udp\n"), ["7401-7402/udp"]);
        assert_eq!(select_own_ports(&open, "7400/tcp 17400/udp\n"), ["7400/udp", "7401-7402/udp"]);
    }
}
