//! Turns the findings about the records of the public names into lines of `dunlin doctor`.

use std::net::SocketAddr;

use dunlin_api::{CheckRow, PublicZoneRow, Verdict};
use dunlin_core::public_zone::records::WantedRecords;
use dunlin_core::text::listed;
use dunlin_dns::{LookupType, look_up};

use super::check;
use crate::public_zone::records::{Findings, choose_resolver, examine};

const ZONE: &str = "public zone";
const ROUTES: &str = "public routes";
const CREATE: &str = "create those records at your DNS provider; `dunlin address ls` lists them all";

/// Checks each public name. `resolv_conf` is the text of the host's file.
pub(crate) async fn check_public_zones(names: &[(PublicZoneRow, WantedRecords)], resolv_conf: &str) -> Vec<CheckRow> {
    let resolver = choose_resolver(resolv_conf);
    let mut checks = Vec::new();
    for (row, wanted) in names {
        // The routes' names do not resolve then, although their records may exist.
        if !row.detail.is_empty() {
            checks.push(check(ZONE, Verdict::Fail, format!("{} {}", row.address, row.detail), "see `dunlin problems`"));
            continue;
        }
        let Some(findings) = examine(resolver, wanted).await else {
            let seen = format!("{} is not checked: the resolver {} does not answer", row.address, resolver.ip());
            checks.push(check(ZONE, Verdict::Warn, seen, "check /etc/resolv.conf, or run this on another host"));
            continue;
        };

        checks.push(if row.hook.is_some() {
            check_hook(resolver, row).await
        } else {
            let answer = look_up(resolver, &row.address, LookupType::Ns).await;
            judge_delegation(row, &findings, answer.is_some_and(|found| !found.servers.is_empty()))
        });
        checks.extend(judge_routes(wanted, &findings));
    }
    checks
}

async fn check_hook(resolver: SocketAddr, row: &PublicZoneRow) -> CheckRow {
    let kind = if row.entry_addresses.iter().all(|it| it.contains(':')) { LookupType::Aaaa } else { LookupType::A };
    let found = look_up(resolver, &row.address, kind).await.unwrap_or_default().addresses;
    if !found.is_empty() && found.iter().all(|address| row.entry_addresses.contains(&address.to_string())) {
        return check(ZONE, Verdict::Ok, format!("{} leads to healthy entries", row.address), "");
    }
    let seen = format!("{} does not lead to {} only", row.address, listed(row.entry_addresses.clone()));
    check(ZONE, Verdict::Warn, seen, "wait for the record's TTL, or correct the hook")
}

/// `is_answered` is true if the host's resolver gets the zone's NS records.
fn judge_delegation(row: &PublicZoneRow, findings: &Findings, is_answered: bool) -> CheckRow {
    let zone = &row.address;
    let missing: Vec<&str> = findings.servers.values().flatten().map(String::as_str).collect();
    if !missing.is_empty() {
        return check(ZONE, Verdict::Fail, format!("missing: {}", missing.join(", ")), CREATE);
    }
    if !is_answered {
        let seen = format!("the host's resolver gets no answer from the name servers of {zone}");
        let remedy = "allow UDP and TCP port 53 in the provider's firewall, or wait for the records' TTL";
        return check(ZONE, Verdict::Fail, seen, remedy);
    }
    let silent: Vec<String> = findings.silent.values().flatten().map(ToString::to_string).collect();
    if !silent.is_empty() {
        let seen = format!("no answer for {zone} from {}", silent.join(", "));
        return check(ZONE, Verdict::Warn, seen, "allow UDP and TCP port 53 to them in the provider's firewall");
    }

    let Some(stale) = &findings.stale else {
        let seen = format!("the NS records of {zone} are not checked: no server of the parent zone lists them");
        return check(ZONE, Verdict::Warn, seen, "allow outgoing port 53, or run this on another host");
    };
    if !stale.is_empty() {
        let seen =
            format!("{zone} is also delegated to {}, which is no entry", listed(stale.iter().cloned().collect()));
        return check(ZONE, Verdict::Fail, seen, "delete that NS record at your DNS provider");
    }
    check(ZONE, Verdict::Ok, format!("{zone} is delegated to {}", listed(row.kept_by.clone())), "")
}

/// Judges whether the routes' names point at a public name. A name without routes gets no line.
fn judge_routes(wanted: &WantedRecords, findings: &Findings) -> Option<CheckRow> {
    if wanted.aliases.is_empty() {
        return None;
    }
    let missing: Vec<&str> = findings.aliases.values().flatten().map(String::as_str).collect();
    let unknown = wanted.aliases.iter().find(|alias| !findings.aliases.contains_key(&alias.name));
    Some(if !missing.is_empty() {
        check(ROUTES, Verdict::Warn, format!("missing: {}", missing.join(", ")), CREATE)
    } else if let Some(alias) = unknown {
        check(ROUTES, Verdict::Warn, format!("the resolver cannot look up {}", alias.name), CREATE)
    } else {
        check(ROUTES, Verdict::Ok, format!("the names of all routes lead to {}", wanted.zone.name), "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(findings: &Findings, is_answered: bool) -> CheckRow {
        let row = PublicZoneRow { address: "in.example.com".to_owned(), ..PublicZoneRow::default() };
        judge_delegation(&row, findings, is_answered)
    }

    fn with_stale(names: &[&str]) -> Findings {
        Findings { stale: Some(names.iter().map(ToString::to_string).collect()), ..Findings::default() }
    }

    #[test]
    fn delegation_check_warns_if_the_parent_zone_cannot_be_asked() {
        assert_eq!(judge(&Findings::default(), true).verdict, Verdict::Warn);
    }

    #[test]
    fn delegation_check_names_the_missing_record() {
        let record = "in.example.com NS b.example.com";
        let servers = [("b.example.com".to_owned(), vec![record.to_owned()])].into();
        assert_eq!(judge(&Findings { servers, ..with_stale(&[]) }, true).seen, format!("missing: {record}"));
    }

    #[test]
    fn delegation_is_good_only_if_it_is_exact_and_answered() {
        assert_eq!(judge(&with_stale(&[]), true).verdict, Verdict::Ok);
        assert_eq!(judge(&with_stale(&["c.example.com"]), true).verdict, Verdict::Fail);
        assert_eq!(judge(&with_stale(&[]), false).verdict, Verdict::Fail);
    }
}
