//! The check of the floating addresses.

use std::net::Ipv4Addr;

use dunlin_api::{AddressRow, CheckRow, Verdict};
use nix::unistd::{AccessFlags, access};

use super::check;

const NAME: &str = "floating";

/// Checks that each floating address has an owner, and that clients can find it on this host. A cluster without
/// floating addresses gets no line.
pub(super) fn check_addresses(rows: &[AddressRow], own_name: &str) -> Option<CheckRow> {
    let on_wire = rows.iter().filter(|row| !row.routed).filter_map(|row| row.address.parse().ok());
    let setting = on_wire.flat_map(list_interfaces).find_map(|name| find_harmful_setting(&name, read_arp_ignore));
    let row = (!rows.is_empty()).then(|| judge(rows, setting))?;
    Some(check_hooks(rows, own_name).filter(|_| row.verdict == Verdict::Ok).unwrap_or(row))
}

/// Warns if this node is next in line for an address, and could not run its hook.
fn check_hooks(rows: &[AddressRow], own_name: &str) -> Option<CheckRow> {
    rows.iter().filter(|row| row.next.iter().any(|name| name == own_name)).find_map(|row| {
        let hook = row.hook.as_deref()?;
        let error = access(hook, AccessFlags::X_OK).err()?;
        let seen = format!("this host could not run {hook} for {}: {}", row.address, error.desc());
        Some(check(NAME, Verdict::Warn, seen, "install the hook on every node that may own the address"))
    })
}

/// The names of this host's interfaces in the subnet of an address.
fn list_interfaces(address: Ipv4Addr) -> Vec<String> {
    let on_link = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let own = interface.address?.as_sockaddr_in()?.ip();
        let mask = interface.netmask?.as_sockaddr_in()?.ip();
        // An address may have a label, such as `eth0:1`.
        let name = interface.interface_name.split(':').next()?;
        (own & mask == address & mask).then(|| name.to_owned())
    });
    on_link.collect()
}

fn read_arp_ignore(scope: &str) -> u8 {
    let text = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/arp_ignore"));
    text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// The scope and value of an `arp_ignore` that hides a floating address on an interface. The kernel uses the higher of
/// the interface's value and that of `all`.
fn find_harmful_setting(interface: &str, read: impl Fn(&str) -> u8) -> Option<(String, u8)> {
    let settings = [interface, "all"].map(|scope| (scope.to_owned(), read(scope)));
    // With 2, the kernel answers only clients in the address's own subnet, which is a /32. With 8, it answers nobody.
    settings.into_iter().max_by_key(|(_, value)| *value).filter(|(_, value)| matches!(value, 2 | 8))
}

fn judge(rows: &[AddressRow], harmful_setting: Option<(String, u8)>) -> CheckRow {
    let broken = rows.iter().filter(|row| !row.detail.is_empty());
    let problems: Vec<String> = broken.map(|row| format!("{} {}", row.address, row.detail)).collect();
    if !problems.is_empty() {
        return check(NAME, Verdict::Fail, problems.join("; "), "see `dunlin address ls` and `dunlin events`");
    }
    if let Some((scope, arp_ignore)) = harmful_setting {
        let seen = format!("with arp_ignore={arp_ignore}, this host does not answer ARP for a floating address");
        // sysctl writes the dot in a VLAN's name as a slash.
        let remedy = format!("sysctl -w net.ipv4.conf.{}.arp_ignore=1", scope.replace('.', "/"));
        return check(NAME, Verdict::Warn, seen, &remedy);
    }
    let held: Vec<String> =
        rows.iter().map(|row| format!("{} is on {}", row.address, row.owners.join(" and "))).collect();
    check(NAME, Verdict::Ok, held.join("; "), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_fails_without_an_owner_and_warns_of_a_kernel_that_ignores_clients() {
        let held = [AddressRow { address: "10.0.0.50".into(), owners: vec!["oslo".into()], ..AddressRow::default() }];
        assert_eq!(judge(&held, None).seen, "10.0.0.50 is on oslo");
        assert_eq!(judge(&held, Some(("all".into(), 2))).verdict, Verdict::Warn);
        let unowned = AddressRow { detail: "has no owner".into(), ..AddressRow::default() };
        assert_eq!(judge(&[unowned], None).verdict, Verdict::Fail);
    }

    #[test]
    fn successor_without_the_hook_gets_a_warning() {
        let row =
            |hook: &str| [AddressRow { hook: Some(hook.into()), next: vec!["oslo".into()], ..Default::default() }];
        assert!(check_hooks(&row("/nonexistent"), "oslo").is_some());
        assert!(check_hooks(&row("/nonexistent"), "bergen").is_none());
        assert!(check_hooks(&row("/bin/sh"), "oslo").is_none());
    }

    #[test]
    fn higher_arp_ignore_of_the_interface_and_of_all_counts() {
        let find = |all, own| find_harmful_setting("eth0", |scope| if scope == "all" { all } else { own });
        assert_eq!(find(0, 2), Some(("eth0".into(), 2)));
        assert_eq!(find(8, 1), Some(("all".into(), 8)));
        assert_eq!(find(2, 3), None);
    }
}
