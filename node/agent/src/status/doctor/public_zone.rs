//! Checks through the host's resolver that the operator has created the records of the public names, and
//! that the other name servers answer.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_api::{CheckRow, PublicZoneRow, Verdict, ZoneRecordRow};
use dunlin_core::query::ZoneRecordKind;
use dunlin_core::text::listed;
use dunlin_dns::{Lookup, LookupType, look_up};
use dunlin_drivers::resolv_conf::{PORT, servers};
use futures_util::future::join_all;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::check;

const ZONE: &str = "public zone";
const ROUTES: &str = "public routes";
const CREATE: &str = "create those records at your DNS provider; `dunlin address ls` lists them all";
/// The time for finding and asking the parent zone's server. A host may be allowed to ask only its resolver.
const PARENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks each public name. `me` is this node's name, and `resolv_conf` is the text of the host's file.
pub(crate) async fn check_public_zones(rows: &[PublicZoneRow], me: &str, resolv_conf: &str) -> Vec<CheckRow> {
    // Without a `nameserver` line, the C library asks this host.
    let resolver = servers(resolv_conf).first().copied().unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], PORT)));
    let mut checks = Vec::new();
    for row in rows {
        // The routes' names do not resolve then, although their records may exist.
        if !row.detail.is_empty() {
            checks.push(check(ZONE, Verdict::Fail, format!("{} {}", row.address, row.detail), "see `dunlin problems`"));
            continue;
        }

        // Otherwise a silent resolver would look like missing records.
        let parent = row.address.split_once('.').map_or(row.address.as_str(), |(_, parent)| parent);
        if look_up(resolver, parent, LookupType::Ns).await.is_none() {
            let seen = format!("{} is not checked: the resolver {} does not answer", row.address, resolver.ip());
            checks.push(check(ZONE, Verdict::Warn, seen, "check /etc/resolv.conf, or run this on another host"));
            continue;
        }
        let (zone, routes) = tokio::join!(check_zone(resolver, row, me), check_routes(resolver, row));
        checks.push(zone);
        checks.extend(routes);
    }
    checks
}

async fn check_zone(resolver: SocketAddr, row: &PublicZoneRow, me: &str) -> CheckRow {
    if row.hook.is_none() {
        return check_delegation(resolver, row, me).await;
    }

    let found = look_up(resolver, &row.address, choose_family(row)).await.unwrap_or_default();
    if leads_to_entries(&found, row) {
        return check(ZONE, Verdict::Ok, format!("{} leads to healthy entries", row.address), "");
    }
    let seen = format!("{} does not lead to {} only", row.address, listed(row.entry_addresses.clone()));
    check(ZONE, Verdict::Warn, seen, "wait for the record's TTL, or correct the hook")
}

async fn check_delegation(resolver: SocketAddr, row: &PublicZoneRow, me: &str) -> CheckRow {
    let zone = &row.address;
    let of_servers: Vec<&ZoneRecordRow> =
        row.records.iter().filter(|it| matches!(it.kind(), Some(ZoneRecordKind::A | ZoneRecordKind::Aaaa))).collect();
    let (answer, of_parent, are_present, silent) = tokio::join!(
        look_up(resolver, zone, LookupType::Ns),
        timeout(PARENT_TIMEOUT, ask_parent(resolver, zone)),
        join_all(of_servers.iter().map(|record| has_address(resolver, record))),
        find_silent_servers(row, me, PORT),
    );

    let answered = answer.unwrap_or_default().servers;
    let of_parent = of_parent.ok().flatten();
    let missing = of_servers.iter().zip(are_present).filter(|(_, is_present)| !is_present);
    judge_delegation(
        row,
        of_parent.as_deref(),
        &answered,
        missing.map(|(record, _)| describe(record)).collect(),
        silent,
    )
}

/// `of_parent` and `answered` are the zone's NS records according to the parent zone and to the resolver. `missing`
/// describes the name servers' addresses that do not resolve, and `silent` those that do not answer.
fn judge_delegation(
    row: &PublicZoneRow,
    of_parent: Option<&[String]>,
    answered: &[String],
    mut missing: Vec<String>,
    silent: Vec<String>,
) -> CheckRow {
    let zone = &row.address;
    let delegated = of_parent.unwrap_or(answered);
    let wanted = || row.records.iter().filter(|record| record.kind() == Some(ZoneRecordKind::Ns));
    missing.extend(wanted().filter(|record| !delegated.contains(&record.value)).map(describe));
    if !missing.is_empty() {
        return check(ZONE, Verdict::Fail, format!("missing: {}", missing.join(", ")), CREATE);
    }
    if answered.is_empty() {
        let seen = format!("{zone} is delegated, but the host's resolver gets no answer from its name servers");
        return check(ZONE, Verdict::Fail, seen, "allow UDP and TCP port 53 in the provider's firewall");
    }
    if !silent.is_empty() {
        let seen = format!("no answer for {zone} from {}", silent.join(", "));
        let remedy = "if those nodes are up, allow UDP and TCP port 53 to them in the provider's firewall";
        return check(ZONE, Verdict::Warn, seen, remedy);
    }
    // The entries list all name servers themselves, so only the parent zone shows that an NS record is missing.
    if of_parent.is_none() {
        let seen = format!("the NS records of {zone} are not checked: no server of the parent zone lists them");
        return check(ZONE, Verdict::Warn, seen, "allow outgoing port 53, or run this on another host");
    }

    let stale: Vec<String> =
        delegated.iter().filter(|name| wanted().all(|record| record.value != **name)).cloned().collect();
    if !stale.is_empty() {
        let seen = format!("{zone} is also delegated to {}, which is no entry", listed(stale));
        return check(ZONE, Verdict::Warn, seen, "delete that NS record at your DNS provider");
    }
    check(ZONE, Verdict::Ok, format!("{zone} is delegated to {}", listed(row.kept_by.clone())), "")
}

/// Asks each name server directly, and describes the addresses that do not answer for the zone. Skips the node `me`,
/// because its own query does not cross the provider's firewall, and a NAT may not send it back.
async fn find_silent_servers(row: &PublicZoneRow, me: &str, port: u16) -> Vec<String> {
    // The row lists the nodes in the order of their NS records.
    let servers = row.kept_by.iter().zip(row.records.iter().filter(|record| record.kind() == Some(ZoneRecordKind::Ns)));
    let mut targets: Vec<(&str, SocketAddr)> = Vec::new();
    for (node, server) in servers {
        if node == me {
            continue;
        }
        let records = row.records.iter().filter(|record| record.name == server.value);
        let addresses: Vec<IpAddr> = records.filter_map(|record| record.value.parse().ok()).collect();
        // A host without IPv6 must not blame a server that it can ask by IPv4.
        let mut routed = Vec::new();
        for address in &addresses {
            if has_route(SocketAddr::new(*address, port)).await {
                routed.push(*address);
            }
        }
        for address in if routed.is_empty() { addresses } else { routed } {
            targets.push((node.as_str(), SocketAddr::new(address, port)));
        }
    }

    let mut queries = Vec::new();
    for (_, at) in &targets {
        queries.push(look_up(*at, &row.address, LookupType::Ns));
    }
    let answers = join_all(queries).await;
    let mut silent = Vec::new();
    for ((node, at), answer) in targets.into_iter().zip(answers) {
        if answer.is_none_or(|found| found.servers.is_empty()) {
            silent.push(format!("{node} ({})", at.ip()));
        }
    }
    silent
}

/// True if this host has a route to the address. Connecting a UDP socket sends nothing.
async fn has_route(to: SocketAddr) -> bool {
    let any = if to.is_ipv4() { IpAddr::from([0_u8; 4]) } else { IpAddr::from([0_u8; 16]) };
    let Ok(socket) = UdpSocket::bind(SocketAddr::new(any, 0)).await else { return false };
    socket.connect(to).await.is_ok()
}

/// The NS records that a server of the parent zone has for `zone`. `None` if it has none, or cannot be asked.
async fn ask_parent(resolver: SocketAddr, zone: &str) -> Option<Vec<String>> {
    let mut parent = zone;
    let server = loop {
        parent = parent.split_once('.')?.1;
        if let Some(server) = look_up(resolver, parent, LookupType::Ns).await?.servers.pop() {
            break server;
        }
    };
    let address = look_up(resolver, &server, LookupType::A).await?.addresses.pop()?;
    let referral = look_up(SocketAddr::new(address, PORT), zone, LookupType::Ns).await?;
    Some(referral.servers).filter(|names| !names.is_empty())
}

async fn has_address(resolver: SocketAddr, record: &ZoneRecordRow) -> bool {
    let kind = if record.kind() == Some(ZoneRecordKind::A) { LookupType::A } else { LookupType::Aaaa };
    let found = look_up(resolver, &record.name, kind).await.unwrap_or_default();
    found.addresses.iter().any(|address| address.to_string() == record.value)
}

/// Checks that the routes' names point at a public name. A name without routes gets no line.
async fn check_routes(resolver: SocketAddr, row: &PublicZoneRow) -> Option<CheckRow> {
    let records: Vec<&ZoneRecordRow> = row
        .records
        .iter()
        .filter(|record| matches!(record.kind(), Some(ZoneRecordKind::Cname | ZoneRecordKind::Alias)))
        .collect();
    if records.is_empty() {
        return None;
    }

    let are_present = join_all(records.iter().map(|record| has_alias(resolver, record, row))).await;
    let missing = records.iter().zip(are_present).filter(|(_, is_present)| !is_present);
    let missing: Vec<String> = missing.map(|(record, _)| describe(record)).collect();
    Some(if missing.is_empty() {
        check(ROUTES, Verdict::Ok, format!("the names of all routes lead to {}", row.address), "")
    } else {
        check(ROUTES, Verdict::Warn, format!("missing: {}", missing.join(", ")), CREATE)
    })
}

async fn has_alias(resolver: SocketAddr, record: &ZoneRecordRow, row: &PublicZoneRow) -> bool {
    let name = record.name.replace('*', "dunlin-checks-this-name");
    let found = look_up(resolver, &name, choose_family(row)).await.unwrap_or_default();
    is_alias(&found, record, row)
}

/// A provider resolves an ALIAS itself, and a hook may update several names, so only their addresses show them. Fixed
/// addresses do not replace a CNAME, because they keep a dead entry.
fn is_alias(found: &Lookup, record: &ZoneRecordRow, row: &PublicZoneRow) -> bool {
    let below_zone = format!(".{}", row.address);
    let has_cname = found.aliases.iter().any(|target| *target == row.address || target.ends_with(&below_zone));
    has_cname || (record.kind() == Some(ZoneRecordKind::Alias) || row.hook.is_some()) && leads_to_entries(found, row)
}

fn leads_to_entries(found: &Lookup, row: &PublicZoneRow) -> bool {
    !found.addresses.is_empty() && found.addresses.iter().all(|it| row.entry_addresses.contains(&it.to_string()))
}

fn choose_family(row: &PublicZoneRow) -> LookupType {
    if row.entry_addresses.iter().all(|address| address.contains(':')) { LookupType::Aaaa } else { LookupType::A }
}

fn describe(record: &ZoneRecordRow) -> String {
    format!("{} {} {}", record.name, record.kind, record.value)
}

#[cfg(test)]
mod tests {
    use dunlin_dns::{DnsConfig, DnsServer, PublicZone};
    use dunlin_gossip::rng::Seed;
    use dunlin_names::Fqdn;

    use super::*;

    fn row() -> PublicZoneRow {
        let mut row = PublicZoneRow::default();
        row.address = "in.example.com".to_owned();
        row.entry_addresses = vec!["198.51.100.1".to_owned()];
        row.records = ["a.example.com", "b.example.com"].map(|it| ZoneRecordRow::new(&row.address, "NS", it)).to_vec();
        row
    }

    fn judge(delegated: &[&str], is_answered: bool) -> CheckRow {
        let delegated: Vec<String> = delegated.iter().map(|name| format!("{name}.example.com")).collect();
        let answered = if is_answered { delegated.clone() } else { Vec::new() };
        judge_delegation(&row(), Some(delegated.as_slice()), &answered, Vec::new(), Vec::new())
    }

    #[test]
    fn delegation_check_warns_if_the_parent_zone_cannot_be_asked() {
        let all = ["a.example.com", "b.example.com"].map(str::to_owned);
        assert_eq!(judge_delegation(&row(), None, &all, Vec::new(), Vec::new()).verdict, Verdict::Warn);
    }

    #[tokio::test]
    async fn delegation_check_names_the_other_servers_that_do_not_answer() {
        // The server listens at three addresses, and has the zone only at the first.
        let listen = vec![SocketAddr::from(([127, 0, 0, 1], 0))];
        let mut server = DnsServer::start(DnsConfig::new(listen, "dunlin.internal", "c", Seed(7))).unwrap();
        let at = server.addresses()[0];
        for n in [2_u8, 3] {
            server.listen(SocketAddr::from(([127, 0, 0, n], at.port()))).unwrap();
        }
        let all = ["a.example.com", "b.example.com", "c.example.com"].map(str::to_owned);
        let zone = PublicZone {
            origin: Fqdn::parse("in.example.com"),
            addresses: Vec::new(),
            servers: all.iter().map(|name| Fqdn::parse(name)).collect(),
            listeners: vec![at],
            trusted: Vec::new(),
        };
        server.set_public_zone(Some(zone)).unwrap();

        let mut row = row();
        row.records.clear();
        for (n, name) in (1_u8..).zip(&all) {
            row.kept_by.push(format!("n{n}"));
            row.records.push(ZoneRecordRow::new("in.example.com", "NS", name));
            row.records.push(ZoneRecordRow::new(name, "A", &format!("127.0.0.{n}")));
        }
        let silent = find_silent_servers(&row, "n3", at.port()).await;
        let checked = judge_delegation(&row, Some(all.as_slice()), &all, Vec::new(), silent);
        assert_eq!(checked.verdict, Verdict::Warn);
        assert_eq!(checked.seen, "no answer for in.example.com from n2 (127.0.0.2)");
    }

    #[test]
    fn delegation_check_names_the_missing_record() {
        assert_eq!(judge(&["a"], true).seen, "missing: in.example.com NS b.example.com");
    }

    #[test]
    fn delegation_is_good_only_if_it_is_exact_and_answered() {
        assert_eq!(judge(&["a", "b"], true).verdict, Verdict::Ok);
        assert_eq!(judge(&["a", "b", "c"], true).verdict, Verdict::Warn);
        assert_eq!(judge(&["a", "b"], false).verdict, Verdict::Fail);
    }

    #[test]
    fn fixed_address_of_an_entry_counts_as_an_alias_but_not_as_a_cname() {
        let record = |kind: &str| ZoneRecordRow::new("example.com", kind, "in.example.com");
        let fixed = Lookup { addresses: vec![IpAddr::from([198, 51, 100, 1])], ..Lookup::default() };
        let pointing = Lookup { aliases: vec!["in.example.com".to_owned()], ..Lookup::default() };
        assert!(is_alias(&fixed, &record("ALIAS"), &row()));
        assert!(!is_alias(&fixed, &record("CNAME"), &row()));
        assert!(is_alias(&pointing, &record("CNAME"), &row()));
    }
}
