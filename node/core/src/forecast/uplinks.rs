//! Selects the sites whose uplinks a forecast cuts, and joins the forecasts for both sides of them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::StackName;

use super::whatif::node_named;
use super::{DataAction, Supposed, list_critical_nodes};
use crate::contract::RequestRejection;
use crate::view::{Site, View};

/// The key of a selector that names sites.
const UPLINK: &str = "uplink";

/// Returns the sites that `uplink=a,b` selects, each by its address or by one of its nodes.
///
/// Returns `None` for any other selector. That includes the values of an operator's own label `uplink`.
pub(super) fn select_sites(view: &View, which: &str) -> Result<Option<Vec<Site>>, RequestRejection> {
    let Some((UPLINK, values)) = which.split_once('=') else { return Ok(None) };
    let mut headers = view.nodes().values().filter_map(|known| known.header.as_deref());
    let is_label = headers.any(|header| header.labels.get(UPLINK).is_some());

    let mut sites = Vec::new();
    for value in values.split(',').map(str::trim) {
        let site = match value.parse::<IpAddr>() {
            Ok(address) => view.sites().iter().map(|(_, site)| site).find(|site| *site == Site(address)),
            Err(_) => node_named(view, value).ok().and_then(|node| view.sites().of(node)),
        };
        match site {
            Some(site) => sites.push(site),
            None if is_label => return Ok(None),
            None => return Err(RequestRejection::UnknownSite { text: value.into() }),
        }
    }
    Ok(Some(sites))
}

/// The sites whose uplinks are enough to find each stack that would not survive the loss of some uplink.
///
/// It omits a site with one live node, because the loss of that node does at least as much harm. It also omits a
/// cluster's only site, whose uplink separates no nodes.
#[must_use]
pub fn list_critical_uplinks(view: &View, voters: &[NodeId]) -> BTreeSet<Site> {
    let mut sizes: BTreeMap<Site, usize> = BTreeMap::new();
    for (_, site) in view.sites().iter().filter(|(node, _)| view.is_up(*node)) {
        *sizes.entry(site).or_default() += 1;
    }
    if sizes.len() < 2 {
        return BTreeSet::new();
    }

    let sites = list_critical_nodes(view, voters).into_iter().filter_map(|node| view.sites().of(node));
    sites.filter(|site| sizes.get(site).is_some_and(|size| *size > 1)).collect()
}

/// Joins two forecasts for lost uplinks. In `running`, all sites keep running. In `outside`, the offline sites are
/// down, as they are for visitors. The result is the visitors' forecast, with two exceptions that come from `running`:
/// the stacks without a public URL, and the leases and takeovers of data.
pub(super) fn join_sides(running: Supposed, mut outside: Supposed, public: &BTreeSet<StackName>) -> Supposed {
    let public: BTreeSet<&str> = public.iter().map(|stack| stack.as_str()).collect();
    outside.applications.retain(|it| public.contains(it.stack.as_str()));
    outside.applications.extend(running.applications.into_iter().filter(|it| !public.contains(it.stack.as_str())));
    outside.applications.sort_by(|one, other| one.stack.cmp(&other.stack));

    outside.data.retain(|change| change.action() == Some(DataAction::CutOff));
    outside.data.extend(running.data);
    outside
}
