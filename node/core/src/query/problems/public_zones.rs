//! Finds the problems of the public names.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FaultKind, PublicZone, Visit, VisitFault};

use super::ProblemRow;
use crate::contract::ProblemReason;
use crate::public_zone::records::list_findings;
use crate::public_zone::{find_keeper, has_live_entry, healthy_addresses};
use crate::query::SubjectKind;
use crate::text::node_name;
use crate::view::View;
use crate::view::candidates::{IPV4_LABEL, IPV6_LABEL, NO_ADDRESS};
use crate::view::headers::live_headers;

/// The problems of the public names, of their entries and of their records.
pub(super) fn of_public_names(view: &View) -> Vec<ProblemRow> {
    if !view.has_public_name_keeper() {
        return Vec::new();
    }
    let mut rows: Vec<ProblemRow> = view.public_zones().filter_map(|zone| of_zone(view, zone)).collect();
    rows.extend(of_records(view));

    let named = healthy_addresses(view);
    for (node, header) in live_headers(view) {
        for address in view.sites().candidates_of(node).iter().map(|candidate| candidate.address) {
            if let Some(Visit::Failed(port, fault)) = header.public_addresses.visits.get(&address) {
                rows.push(of_failed_visit(view, node, address, *port, *fault, named.contains(&address)));
            }
        }
    }
    rows
}

fn of_failed_visit(
    view: &View,
    node: NodeId,
    address: IpAddr,
    port: u16,
    fault: VisitFault,
    is_named: bool,
) -> ProblemRow {
    let name = node_name(view, node);
    let label = if address.is_ipv4() { IPV4_LABEL } else { IPV6_LABEL };
    let (cause, advice) = match fault {
        VisitFault::Closed => {
            ("is closed to other nodes", "open it in the provider's firewall, if the address is right")
        }
        VisitFault::OtherServer => ("leads to another web server", "stop that server"),
        VisitFault::OtherNode => ("leads to another node", "correct the address"),
    };
    let (effect, remedy) = if is_named {
        ("the public name has no better address", String::new())
    } else {
        ("the public name leaves it out", format!("dunlin node label {name} {label}={NO_ADDRESS} # to do without it"))
    };
    let text = format!("port {port} at {address} {cause}, and {effect}; {advice}");
    let row = ProblemRow::new(&ProblemReason::EntryUnreachable, SubjectKind::Node, name.clone(), text);
    ProblemRow { key: format!("{}:{node}:{address}", row.key), remedy, node: Some(name), ..row }
}

fn of_records(view: &View) -> impl Iterator<Item = ProblemRow> {
    list_findings(view).into_values().map(|fault| {
        let reason = match fault.kind {
            FaultKind::RECORD_MISSING => ProblemReason::DnsRecordMissing,
            FaultKind::RECORD_STALE => ProblemReason::DnsRecordStale,
            _ => ProblemReason::NameServerSilent,
        };
        ProblemRow {
            remedy: "dunlin address ls".to_string(),
            since_ms: Some(fault.since.0),
            ..ProblemRow::new(&reason, SubjectKind::Address, fault.subject.clone(), fault.detail.clone())
        }
    })
}

/// The problem of a name that no node can keep alive.
pub(in crate::query) fn of_zone(view: &View, zone: &PublicZone) -> Option<ProblemRow> {
    if find_keeper(view, zone).is_some() {
        return None;
    }

    let (text, remedy) = if has_live_entry(view) {
        ("is not served: all its name servers are down".to_string(), "dunlin nodes".to_string())
    } else if view.sites().candidates().is_empty() {
        let text = "leads nowhere: no node knows its public address; behind a cloud's NAT, state it with a label or \
                    with --advertise"
            .to_string();
        (text, format!("dunlin node label NODE {IPV4_LABEL}=ADDRESS"))
    } else {
        ("leads nowhere: the internet reaches no live node".to_string(), "dunlin nodes".to_string())
    };
    let row = ProblemRow::new(&ProblemReason::ZoneUnserved, SubjectKind::Address, zone.name.clone(), text);
    let role = if zone.hook.is_some() { "hook" } else { "zone" };
    Some(ProblemRow { key: format!("{}:{role}", row.key), remedy, ..row })
}

/// The code and the text of a fault that a live node reports about a name. The agents' problems list it too.
pub(in crate::query) fn find_fault(view: &View, zone: &PublicZone) -> Option<(String, String)> {
    let (kind, reason, what) = match zone.hook {
        Some(_) => (FaultKind::ZONE_HOOK_FAILED, ProblemReason::ZoneHookFailed, "has a hook that fails on"),
        None => (FaultKind::ZONE_UNSERVED, ProblemReason::ZoneUnserved, "is not served by"),
    };
    live_headers(view).find_map(|(node, header)| {
        let fault = header.agent_faults.iter().find(|fault| fault.kind == kind)?;
        Some((reason.code().to_string(), format!("{what} {}: {}", node_name(view, node), fault.detail)))
    })
}
