//! Makes firewalld accept the tunnel's traffic. The engine configures firewalld for the bridges.
//!
//! This module adds the tunnel's and the VXLAN device to the zone `trusted`, and opens dunlin's ports in the default
//! zone. Both are runtime changes, so firewalld's configuration files stay untouched.

use dunlin_netlink::Socket;

use crate::kernel::nftables::Family;
use crate::program::Program;
use crate::table::Table;
use crate::{Config, Error};

/// Adds the tunnel's device and ports to firewalld. Returns true if either was missing.
pub(crate) fn open(config: &Config, socket: &mut Socket) -> Result<bool, Error> {
    let Some((command, present)) = inspect(config, socket)? else { return Ok(false) };
    for device in &present.other_devices {
        command.run(&["--zone=trusted", &format!("--change-interface={device}")], "")?;
    }
    for port in &present.closed_ports {
        command.run(&[&format!("--add-port={port}/udp")], "")?;
    }
    Ok(!present.other_devices.is_empty() || !present.closed_ports.is_empty())
}

/// Removes the tunnel's device and dunlin's ports from firewalld.
pub(crate) fn close(config: &Config, socket: &mut Socket) -> Result<(), Error> {
    let Some((command, present)) = inspect(config, socket)? else { return Ok(()) };
    for device in &present.trusted_devices {
        command.run(&[&format!("--remove-interface={device}")], "")?;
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
    Ok(Some((command, Openings { trusted_devices, other_devices, open_ports, closed_ports })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_that_the_operator_has_configured_stays_open() {
        let open = ["7400", "7401-7402"].map(str::to_owned);
        assert_eq!(select_own_ports(&open, "80/tcp 7400/udp\n"), ["7401-7402/udp"]);
        assert_eq!(select_own_ports(&open, "7400/tcp 17400/udp\n"), ["7400/udp", "7401-7402/udp"]);
    }
}
