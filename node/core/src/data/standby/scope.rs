//! Decides which nodes may keep the copy of a group, and which of them its home prefers.
//!
//! A copy is plain files, so it leaves its LAN only with an operator's consent. No record of 0.4.0 has that consent,
//! and neither has the default of a new cluster.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DriverKind, NodeHeader, Protection, ProtectionLevel, VolumeName, is_public};

use crate::exposure::is_private;
use crate::text::quoted;
use crate::view::View;
use crate::view::headers::{header_of, live_headers};

/// The protection of each volume that has its own, and that of the cluster under `None`.
pub(crate) type Protections = BTreeMap<Option<VolumeName>, Protection>;

/// The nodes to which operators let the copy of a group go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// Nobody has consented to more than the home's LAN. Only an entry may use nodes with a private address
    /// at other sites.
    Lan,
    /// The nodes that an operator has named, without the home. There is at least one.
    Named(Vec<NodeId>),
    /// An operator has consented to any node.
    Anywhere,
}

impl Scope {
    /// The scope of a group. A group has one standby, so the setting of one member counts for all.
    pub(crate) fn of<'a>(
        protections: &Protections,
        members: impl Iterator<Item = &'a VolumeName> + Clone,
        is_other_member: impl Fn(&NodeId) -> bool,
    ) -> Self {
        let mut named = list_named(protections, members.clone());
        if !named.is_empty() {
            named.retain(is_other_member);
            return if named.is_empty() { Self::Lan } else { Self::Named(named) };
        }

        let own = members.filter_map(|name| protections.get(&Some(name.clone())));
        let has_consent = own.chain(protections.get(&None)).any(|protection| protection.may_leave_site);
        if has_consent { Self::Anywhere } else { Self::Lan }
    }

    /// True if the copy of data on `home` may go to `node`.
    pub(crate) fn allows(&self, view: &View, home: NodeId, node: NodeId) -> bool {
        let Some(address) = header_of(view, node).and_then(first_address) else { return false };
        let sites = view.sites();
        match self {
            Self::Named(named) => named.contains(&node),
            _ if planted(Bug::StandbyOnlyInLan) => is_private(address),
            Self::Lan if sites.is_entry(home) => is_private(address) || may_share_lan(view, home, node),
            Self::Lan => may_share_lan(view, home, node) && !sites.are_apart(home, node),
            Self::Anywhere => !address.is_loopback(),
        }
    }

    /// True if only an operator's consent is missing for data on `home` to get a standby.
    pub(crate) fn lacks_consent(&self, view: &View, home: NodeId) -> bool {
        let has_candidate = |scope: &Self| {
            let mut others = live_headers(view).filter(|(node, _)| *node != home);
            others.any(|(node, header)| can_keep_copies(view, node, header) && scope.allows(view, home, node))
        };
        *self == Self::Lan && !has_candidate(self) && has_candidate(&Self::Anywhere)
    }

    /// The rank of a candidate by its site: the lowest is the best. All nodes of a cluster on one LAN have the same.
    pub(super) fn rank_site(&self, view: &View, home: NodeId, node: NodeId) -> (bool, bool) {
        let sites = view.sites();
        let is_apart = sites.are_apart(home, node);
        if *self == Self::Lan {
            (is_apart, false)
        } else if sites.is_entry(home) {
            // Visitors still reach the services on another entry, and another site does not fail with this one.
            (!sites.is_entry(node), !is_apart)
        } else {
            // The uplink is slow, so a host of the same site comes first. A rented server comes last.
            (is_apart, sites.is_entry(node))
        }
    }
}

fn first_address(header: &NodeHeader) -> Option<IpAddr> {
    header.addresses.first().map(|address| address.ip())
}

/// True if the advertised addresses of two nodes allow for one LAN: the second's is private, or in the first's IPv6
/// prefix. A global IPv6 address of the first must be in the second's prefix.
fn may_share_lan(view: &View, home: NodeId, node: NodeId) -> bool {
    let (Some(own), Some(other)) = (header_of(view, home), header_of(view, node)) else { return false };
    let (Some(own_address), Some(address)) = (first_address(own), first_address(other)) else { return false };
    let is_elsewhere = own_address.is_ipv6() && is_public(own_address) && !other.shares_ipv6_prefix(own_address);
    (is_private(address) || own.shares_ipv6_prefix(address)) && !is_elsewhere
}

/// True if the cluster is not known to be on one LAN. Only then can an operator know what a consent is about.
pub(crate) fn may_span_sites(view: &View) -> bool {
    let own = header_of(view, view.me());
    let is_near = |address: IpAddr| {
        is_private(address) || address.is_loopback() || own.is_some_and(|own| own.shares_ipv6_prefix(address))
    };
    let mut addresses = view.nodes().values().filter_map(|known| first_address(known.stated()?));
    !view.sites().is_empty() || !addresses.all(is_near)
}

/// True if a node is able to be a standby, wherever it is.
pub(crate) fn can_keep_copies(view: &View, node: NodeId, header: &NodeHeader) -> bool {
    header.drivers.contains(&DriverKind::Docker) && !view.is_drained(node)
}

/// The setting that counts for a volume, unless it is off. The first part is the volume if the setting is its own.
fn find_setting<'a>(
    protections: &'a Protections,
    name: &VolumeName,
) -> Option<(Option<&'a VolumeName>, &'a Protection)> {
    let (volume, protection) =
        protections.get_key_value(&Some(name.clone())).or_else(|| protections.get_key_value(&None))?;
    (protection.level != ProtectionLevel::Off).then_some((volume.as_ref(), protection))
}

/// The standbys that an operator has named for a group: those of the first member that has any.
pub(crate) fn list_named<'a>(protections: &Protections, members: impl Iterator<Item = &'a VolumeName>) -> Vec<NodeId> {
    let mut settings = members.filter_map(|name| find_setting(protections, name));
    let naming = settings.find(|(_, protection)| protection.standby.is_some());
    naming.map(|(_, protection)| protection.named_standbys().collect()).unwrap_or_default()
}

/// Says that a group lacks consent, with the command that gives it and changes no level.
pub(crate) fn ask_for_consent<'a>(protections: &Protections, members: impl Iterator<Item = &'a VolumeName>) -> String {
    let settings: Vec<_> = members.filter_map(|name| find_setting(protections, name)).collect();
    let naming = settings.iter().copied().find(|(_, protection)| protection.standby.is_some());
    let of_cluster = protections.get(&None).filter(|it| it.level != ProtectionLevel::Off && it.standby.is_none());
    let setting = naming.or_else(|| of_cluster.map(|it| (None, it))).or_else(|| settings.first().copied());

    let level = setting.map_or(ProtectionLevel::Standby, |(_, protection)| protection.level).as_str();
    let volume = setting.and_then(|(volume, _)| volume).map(|name| format!(" {}", quoted(&name.0))).unwrap_or_default();
    let nodes = if naming.is_some() { " --on NODE,NODE" } else { "" };
    format!("a copy leaves its LAN only on request; run `dunlin volume protect {level}{volume}{nodes}`")
}
