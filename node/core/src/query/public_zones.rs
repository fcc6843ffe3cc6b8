//! Lists the public names with the records that they need: the rows of `GET /v1/public-zones`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FaultKind, PublicZone};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ZoneRecordKind;
use super::problems::public_zones::{find_fault, of_zone};
use crate::engine::Node;
use crate::public_zone::records::{WantedRecords, list_findings};
use crate::public_zone::{healthy_addresses, healthy_entries, hook_runner};
use crate::text::node_name;
use crate::view::View;

/// A public name that follows the healthy entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PublicZoneRow {
    /// The name.
    pub address: String,
    /// `registered`, or the code of its problem: `zone-unserved` or `zone-hook-failed`.
    pub state: String,
    /// The text of its problem; empty if it has none.
    pub detail: String,
    /// The program that updates the name. Without one, the entries answer for the zone.
    pub hook: Option<String>,
    /// The names of the nodes that are its name servers, or of the node that runs its hook.
    pub kept_by: Vec<String>,
    /// The names of the entries that it leads to now.
    pub entries: Vec<String>,
    /// The public addresses of those entries.
    pub entry_addresses: Vec<String>,
    /// The records that the operator creates at the DNS provider.
    pub records: Vec<ZoneRecordRow>,
    /// The names of the name servers and routes whose records the last check has not found there.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// A record at the operator's DNS provider.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ZoneRecordRow {
    /// Its name, without the last dot.
    pub name: String,
    /// `NS`, `A`, `AAAA` or `CNAME`. A bare domain can have no CNAME, and needs the provider's `ALIAS`.
    pub kind: String,
    /// An address, or a name without the last dot.
    pub value: String,
    /// For the records of a name server: the id of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
}

impl ZoneRecordRow {
    /// A record with this name, type and value.
    #[must_use]
    pub fn new(name: &str, kind: &str, value: &str) -> Self {
        Self { name: name.to_string(), kind: kind.to_string(), value: value.to_string(), node_id: None }
    }
}

/// The delegated zone, and then the name with a hook.
#[must_use]
pub fn public_zones(node: &Node) -> Vec<PublicZoneRow> {
    let view = node.view();
    view.public_zones().map(|zone| build_row(view, zone)).collect()
}

fn build_row(view: &View, zone: &PublicZone) -> PublicZoneRow {
    let wanted = WantedRecords::new(view, zone);
    let mut records = Vec::new();
    let mut kept_by: Vec<NodeId> = zone.hook.as_ref().and_then(|_| hook_runner(view)).into_iter().collect();
    for server in &wanted.servers {
        kept_by.push(server.node);
        let mut own = Vec::from([ZoneRecordRow::new(&zone.name, ZoneRecordKind::Ns.as_str(), &server.name)]);
        for address in &server.addresses {
            let kind = if address.is_ipv4() { ZoneRecordKind::A } else { ZoneRecordKind::Aaaa };
            own.push(ZoneRecordRow::new(&server.name, kind.as_str(), &address.to_string()));
        }
        records.extend(own.into_iter().map(|row| ZoneRecordRow { node_id: Some(server.node.to_string()), ..row }));
    }
    for alias in &wanted.aliases {
        let kind = if alias.is_bare { ZoneRecordKind::Alias } else { ZoneRecordKind::Cname };
        records.push(ZoneRecordRow::new(&alias.name, kind.as_str(), &zone.name));
    }

    let findings = list_findings(view);
    let names = wanted.servers.iter().map(|it| &it.name).chain(wanted.aliases.iter().map(|it| &it.name));
    let missing = names.filter(|name| findings.contains_key(&(FaultKind::RECORD_MISSING, name.as_str())));

    let problem = of_zone(view, zone).map(|row| (row.reason, row.text)).or_else(|| find_fault(view, zone));
    let (state, detail) = problem.unwrap_or_else(|| ("registered".to_string(), String::new()));
    PublicZoneRow {
        address: zone.name.clone(),
        state,
        detail,
        hook: zone.hook.clone(),
        kept_by: kept_by.into_iter().map(|node| node_name(view, node)).collect(),
        entries: healthy_entries(view).into_iter().map(|node| node_name(view, node)).collect(),
        entry_addresses: healthy_addresses(view).iter().map(ToString::to_string).collect(),
        records,
        missing: missing.cloned().collect(),
    }
}
