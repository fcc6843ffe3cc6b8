//! Judges whether visitors from the internet would still reach a name or a port, in a cluster with entries.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{PublishScope, ServiceKey, ServiceSpec, StackName, Visit, is_public};

use super::Risk;
use crate::network::open_ports::{OpenPorts, ServicePort};
use crate::public_zone::records::list_working_servers;
use crate::public_zone::{find_keeper, list_usable};
use crate::text::node_name;
use crate::view::View;
use crate::view::headers::live_headers;

/// The clients whose URLs a forecast judges.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Clients {
    /// Those in the private networks, and those on the internet.
    All,
    /// Only those on the internet.
    Outside,
}

/// Why visitors would not reach a URL any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Closure {
    /// No entry is left.
    NoEntry,
    /// Other entries are left, but none has an address of this family.
    NoFamily(Family),
    /// Other name servers are left, but resolvers would not reach them.
    NotDelegated,
    /// Other entries are left, but the name keeps the lost one's address.
    NameStays,
    /// Other entries are left, but none is a name server of the public name. A zone has only so many.
    NoKeeper,
    /// This floating address would have no owner that visitors reach.
    AddressStays(IpAddr),
    /// The port is open at a public address only on the host of its replica.
    ReplicaMoves,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Ipv4 => "IPv4",
            Self::Ipv6 => "IPv6",
        }
    }
}

/// The findings about public URLs.
#[derive(Debug, Default)]
pub(super) struct PublicUrls {
    /// The stacks that have one.
    pub(super) stacks: BTreeSet<StackName>,
    /// The reasons why some would stop answering.
    pub(super) risks: Vec<(StackName, Risk)>,
}

/// Compares the entries and floating addresses before and after a loss.
pub(super) struct Visitors<'a> {
    before: &'a OpenPorts<'a>,
    after: &'a OpenPorts<'a>,
    /// The live entries that open cluster ports and run the proxy, before the loss.
    serving: Vec<NodeId>,
    /// True if some entry serves after the loss.
    has_entry_left: bool,
    /// Why visitors of all entries would be turned away. It is the same for each URL.
    at_entries: Option<Closure>,
    pub(super) found: PublicUrls,
}

/// The live entries that open cluster ports and run the proxy, unless their peers do not reach that.
pub(super) fn list_serving_entries(view: &View) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = list_usable(view).map(|(node, _)| node).collect();
    nodes.dedup();
    nodes
}

/// True if the peers of some live node do not reach its proxy.
fn has_failed_visit(view: &View) -> bool {
    let mut visits = live_headers(view).flat_map(|(_, header)| header.public_addresses.visits.values());
    visits.any(|visit| *visit != Visit::Passed)
}

/// An IP family in which visitors reach an entry before a loss, and none after it.
fn find_lost_family(before: &View, after: &View) -> Option<Family> {
    let list_families = |view: &View| -> BTreeSet<Family> {
        list_usable(view).map(|(_, address)| if address.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 }).collect()
    };
    list_families(before).difference(&list_families(after)).next().copied()
}

/// Judges the URLs that all entries serve. `serving` has the entries that do so before the loss.
fn judge_entries(before: &View, after: &View, serving: &[NodeId]) -> Option<Closure> {
    if list_usable(after).next().is_none() {
        return Some(Closure::NoEntry);
    }
    let has_hook = after.zone_with_hook().is_some_and(|zone| find_keeper(after, zone).is_some());
    // The lost node may be the one that has found a fault of the delegation.
    if has_hook || list_working_servers(before).into_iter().any(|node| after.is_up(node)) {
        return find_lost_family(before, after).map(Closure::NoFamily);
    }
    if after.delegated_zone().is_some_and(|zone| find_keeper(after, zone).is_some()) {
        return Some(Closure::NotDelegated);
    }

    let is_some_lost = serving.iter().any(|node| !after.is_up(*node));
    let closure = if before.has_public_name_keeper() { Closure::NoKeeper } else { Closure::NameStays };
    // A name server need not run the proxy.
    let was_delegated = before.delegated_zone().is_some_and(|zone| find_keeper(before, zone).is_some());
    (is_some_lost || was_delegated).then_some(closure)
}

impl<'a> Visitors<'a> {
    /// Returns `None` for a cluster without entries.
    pub(super) fn new(before: &'a OpenPorts<'a>, after: &'a OpenPorts<'a>) -> Option<Self> {
        if before.view.sites().entries().is_empty() {
            return None;
        }
        let serving = list_serving_entries(before.view);
        Some(Self {
            before,
            after,
            has_entry_left: list_usable(after.view).next().is_some(),
            at_entries: judge_entries(before.view, after.view, &serving),
            serving,
            found: PublicUrls::default(),
        })
    }

    /// True if visitors would still reach a proxy under a public name. dunlin does not know where the name points. It
    /// assumes a floating address that visitors reach if there is one, and else the entries.
    pub(super) fn judge_name(&mut self, key: &ServiceKey, url: &str) -> bool {
        let floating = self.before.owners.keys().copied().filter(|address| self.is_public_floating(*address));
        let closures: Vec<Option<Closure>> = floating.map(|address| self.judge_floating(address)).collect();
        let closure = match closures.first() {
            None => self.at_entries,
            Some(_) if closures.contains(&None) => None,
            Some(first) => *first,
        };
        self.record(key, url, closure);
        closure.is_none()
    }

    /// Adds the public addresses of a port to `judged`, each with whether the `new` port is open there. For a port that
    /// all entries open, they replace the addresses of single hosts.
    pub(super) fn judge_port(
        &mut self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        old: &ServicePort<'_>,
        new: &ServicePort<'_>,
        judged: &mut BTreeMap<SocketAddr, bool>,
    ) {
        let floating = old.floating();
        let public: Vec<SocketAddr> = floating.iter().copied().filter(|at| self.is_public_floating(at.ip())).collect();
        for at in &public {
            let closure = self.judge_floating(at.ip());
            self.record(key, &old.url(*at), closure);
            judged.insert(*at, closure.is_none() && new.floating().contains(at));
        }
        if !public.is_empty() {
            return;
        }

        let view = self.before.view;
        let after = self.after.view;
        let is_published = spec
            .each_cluster_port()
            .any(|(_, cluster, port)| port.name == old.spec.name && cluster.scope == PublishScope::Public);
        if is_published && !view.sites().entries().keys().any(|node| view.is_up(*node)) {
            self.record(key, &format!("the public port of {key}"), Some(Closure::NoEntry));
        }

        let is_served = is_published && !self.serving.is_empty();
        let nodes: Vec<NodeId> = if is_served { self.serving.clone() } else { old.hosts.keys().copied().collect() };
        let open: BTreeMap<NodeId, SocketAddr> =
            nodes.into_iter().filter_map(|node| Some((node, old.find_public_on(node)?))).collect();
        let is_still_open = |node: NodeId| new.find_public_on(node).is_some();

        // A global service has a plain port on all entries.
        let is_on_all_entries =
            is_served || !self.serving.is_empty() && self.serving.iter().all(|node| open.contains_key(node));
        if !is_on_all_entries {
            for (node, at) in open {
                let is_open = is_still_open(node);
                // A service that would run nowhere has a risk of its own.
                let has_moved = !is_open && !new.hosts.is_empty();
                self.record(key, &old.url(at), has_moved.then_some(Closure::ReplicaMoves));
                judged.insert(at, is_open);
            }
            return;
        }

        // Show the port at a lost entry if visitors would go on trying that one, and else at an entry that is left.
        let closure = self.at_entries;
        let shown = open.iter().find(|(node, _)| after.is_up(**node) == closure.is_none());
        let Some((node, at)) = shown.or_else(|| open.iter().next()) else { return };
        self.record(key, &old.url(*at), closure);
        judged.retain(|address, _| floating.contains(address));
        judged.insert(*at, closure.is_none() && is_still_open(*node));
    }

    /// True if visitors reach a floating address that has an owner.
    fn is_public_floating(&self, address: IpAddr) -> bool {
        let sites = self.before.view.sites();
        let is_at_entry = self.before.owners.get(&address).is_some_and(|owner| sites.is_entry(*owner));
        is_public(address) || is_at_entry && !self.before.is_private(address)
    }

    /// Any candidate may become the next owner of an address, so visitors must reach each of them.
    fn judge_floating(&self, address: IpAddr) -> Option<Closure> {
        let owner = *self.before.owners.get(&address)?;
        let sites = self.after.view.sites();
        let is_reached = |node: NodeId| sites.is_entry(node) || !sites.are_apart(owner, node);
        let next = self.after.owners.get(&address);
        if next.is_some_and(|next| *next == owner || self.after.successors(address).into_iter().all(is_reached)) {
            return None;
        }
        Some(if self.has_entry_left { Closure::AddressStays(address) } else { Closure::NoEntry })
    }

    /// Records that a stack has a public URL. It keeps one risk for each remedy.
    fn record(&mut self, key: &ServiceKey, url: &str, closure: Option<Closure>) {
        self.found.stacks.insert(key.stack.clone());
        let Some(closure) = closure else { return };
        let (cause, remedy) = match (closure, self.serving.as_slice()) {
            (Closure::NoEntry, _) if has_failed_visit(self.after.view) => (
                "the other nodes do not reach the proxy of any public node that is left".to_string(),
                "dunlin problems # names each port to open".to_string(),
            ),
            (Closure::NoEntry, [only]) => (
                format!("{} is the only node that the internet reaches", node_name(self.before.view, *only)),
                "add a second small server with a public address".to_string(),
            ),
            (Closure::NoEntry, _) => (
                "the internet would reach none of the other nodes".to_string(),
                "add a small server with a public address at another site".to_string(),
            ),
            (Closure::NoFamily(family), _) => (
                format!("visitors with only {} would reach no node", family.as_str()),
                if has_failed_visit(self.after.view) {
                    "dunlin problems # names each port to open".to_string()
                } else {
                    format!("add a second server with a public {} address", family.as_str())
                },
            ),
            (Closure::NotDelegated, _) => (
                "resolvers would reach none of the name servers that are left".to_string(),
                "dunlin problems # names each record to create, and each port to open".to_string(),
            ),
            (Closure::NameStays, _) => (
                "nothing sends visitors to the other public nodes".to_string(),
                "dunlin address add in.example.com".to_string(),
            ),
            (Closure::NoKeeper, _) => (
                "no node that is left can keep the public name alive".to_string(),
                "dunlin address ls # with a hook, any entry can keep a name alive".to_string(),
            ),
            (Closure::AddressStays(address), _) => (
                format!("{address} may not move to a node that the internet reaches"),
                "dunlin address ls # its constraints must select two or more nodes, all public".to_string(),
            ),
            (Closure::ReplicaMoves, _) => (
                "the port is public only on the host of its replica".to_string(),
                format!("give {key} x-dunlin.publish: public"),
            ),
        };
        if !self.found.risks.iter().any(|(stack, risk)| *stack == key.stack && risk.remedy == remedy) {
            let why = format!("{url} would stop answering: {cause}");
            self.found.risks.push((key.stack.clone(), Risk { why, remedy }));
        }
    }
}
