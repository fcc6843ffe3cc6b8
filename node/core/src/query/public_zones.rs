//! Lists the public names with the records that they need: the rows of `GET /v1/public-zones`.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::PublicZone;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ZoneRecordKind;
use super::problems::public_zones::{find_fault, of_zone};
use crate::engine::Node;
use crate::http::routes;
use crate::public_zone::{healthy_addresses, healthy_entries, hook_runner, name_servers};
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
}

impl ZoneRecordRow {
    /// A record with this name, type and value.
    #[must_use]
    pub fn new(name: &str, kind: &str, value: &str) -> Self {
        Self { name: name.to_string(), kind: kind.to_string(), value: value.to_string() }
    }
}

/// The delegated zone, and then the name with a hook.
#[must_use]
pub fn public_zones(node: &Node) -> Vec<PublicZoneRow> {
    let view = node.view();
    view.public_zones().map(|zone| build_row(view, zone)).collect()
}

fn build_row(view: &View, zone: &PublicZone) -> PublicZoneRow {
    let mut records = Vec::new();
    let mut kept_by: Vec<NodeId> = Vec::new();
    if zone.hook.is_some() {
        kept_by.extend(hook_runner(view));
    } else {
        for server in name_servers(view, &zone.name) {
            kept_by.push(server.node);
            records.push(ZoneRecordRow::new(&zone.name, ZoneRecordKind::Ns.as_str(), &server.name));
            for address in &server.addresses {
                let kind = if address.is_ipv4() { ZoneRecordKind::A } else { ZoneRecordKind::Aaaa };
                records.push(ZoneRecordRow::new(&server.name, kind.as_str(), &address.to_string()));
            }
        }
    }
    // The delegated zone follows a failure sooner than a hook, so the routes point at it if there is one.
    if zone.hook.is_none() || view.delegated_zone().is_none() {
        records.extend(list_aliases(view, zone));
    }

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
    }
}

/// The records that point the public names of the routes and of the page at `zone`. A name needs none if the cluster
/// keeps it itself.
fn list_aliases(view: &View, zone: &PublicZone) -> Vec<ZoneRecordRow> {
    let mut names = BTreeSet::new();
    for host in routes::resolve(view).into_iter().map(|route| route.route.host).chain(view.http().page_name()) {
        let is_kept = view.delegated_zone().is_some_and(|it| host.is_within(&it.name))
            || view.zone_with_hook().is_some_and(|it| host.as_str() == it.name);
        if host.is_public() && !is_kept {
            names.insert(host.to_string());
        }
    }

    let mut aliases = Vec::new();
    for name in names {
        let is_parent = zone.name.strip_suffix(name.as_str()).is_some_and(|rest| rest.ends_with('.'));
        let is_bare = is_parent || name.split('.').count() == 2;
        let kind = if is_bare { ZoneRecordKind::Alias } else { ZoneRecordKind::Cname };
        aliases.push(ZoneRecordRow::new(&name, kind.as_str(), &zone.name));
    }
    aliases
}
