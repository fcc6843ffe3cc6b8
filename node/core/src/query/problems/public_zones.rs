//! Finds the problems of the public names.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{FaultKind, PublicZone};

use super::ProblemRow;
use crate::contract::ProblemReason;
use crate::public_zone::find_keeper;
use crate::query::SubjectKind;
use crate::text::node_name;
use crate::view::View;
use crate::view::headers::live_headers;

/// The problem of a name that no node can keep alive.
pub(in crate::query) fn of_zone(view: &View, zone: &PublicZone) -> Option<ProblemRow> {
    if find_keeper(view, zone).is_some() {
        return None;
    }

    let text = if view.sites().entries().keys().any(|node| view.is_up(*node)) {
        "is not served: all its name servers are down"
    } else {
        "leads nowhere: the internet reaches no live node"
    };
    let row = ProblemRow::new(&ProblemReason::ZoneUnserved, SubjectKind::Address, zone.name.clone(), text.to_string());
    let role = if zone.hook.is_some() { "hook" } else { "zone" };
    Some(ProblemRow { key: format!("{}:{role}", row.key), remedy: "dunlin nodes".to_string(), ..row })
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
