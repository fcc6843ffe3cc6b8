//! The check of the floating addresses.

use dunlin_api::{AddressRow, CheckRow, Verdict};

use super::check;

const NAME: &str = "floating";

/// Checks that each floating address has an owner, and that clients can find it on this host. A cluster without
/// floating addresses gets no line.
pub(super) fn check_addresses(rows: &[AddressRow]) -> Option<CheckRow> {
    let arp_ignore = std::fs::read_to_string("/proc/sys/net/ipv4/conf/all/arp_ignore").unwrap_or_default();
    (!rows.is_empty()).then(|| judge(rows, arp_ignore.trim()))
}

fn judge(rows: &[AddressRow], arp_ignore: &str) -> CheckRow {
    let broken = rows.iter().filter(|row| !row.detail.is_empty());
    let problems: Vec<String> = broken.map(|row| format!("{} {}", row.address, row.detail)).collect();
    if !problems.is_empty() {
        return check(NAME, Verdict::Fail, problems.join("; "), "see `dunlin address ls` and `dunlin events`");
    }
    // With 2, the kernel answers only clients in the address's own subnet, which is a /32. With 8, it answers nobody.
    if matches!(arp_ignore, "2" | "8") && rows.iter().any(|row| !row.routed && !row.address.contains(':')) {
        let seen = format!("with arp_ignore={arp_ignore}, this host does not answer ARP for a floating address");
        return check(NAME, Verdict::Warn, seen, "sysctl -w net.ipv4.conf.all.arp_ignore=1");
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
        assert_eq!(judge(&held, "1").seen, "10.0.0.50 is on oslo");
        assert_eq!(judge(&held, "2").verdict, Verdict::Warn);
        let unowned = AddressRow { detail: "has no owner".into(), ..AddressRow::default() };
        assert_eq!(judge(&[unowned], "0").verdict, Verdict::Fail);
    }
}
