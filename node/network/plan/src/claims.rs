//! Decides which claim on a subnet or a virtual address wins. The result does not depend on the order of arrival.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AddressClaim, ServiceKey, SubnetClaim};
use dunlin_gossip::time::Wall;
use ipnet::Ipv4Net;

/// The claims of all nodes on subnets.
#[derive(Clone, Debug, Default)]
pub struct SubnetTable {
    claims: BTreeMap<Ipv4Net, Vec<(NodeId, SubnetClaim)>>,
}

impl SubnetTable {
    /// Replaces a node's claims. Returns true if the node's set of subnets or the owner of any subnet changed.
    pub fn replace(&mut self, node: NodeId, before: &[SubnetClaim], after: &[SubnetClaim]) -> bool {
        let owners = |table: &Self| before.iter().map(|claim| table.owner(claim.subnet)).collect::<Vec<_>>();
        let owners_before = owners(self);
        for claim in before {
            let Some(claimants) = self.claims.get_mut(&claim.subnet) else { continue };
            claimants.retain(|(claimant, _)| *claimant != node);
            if claimants.is_empty() {
                self.claims.remove(&claim.subnet);
            }
        }
        for claim in after {
            self.claims.entry(claim.subnet).or_default().push((node, *claim));
        }
        let subnet = |claim: &SubnetClaim| claim.subnet;
        !before.iter().map(subnet).eq(after.iter().map(subnet)) || owners(self) != owners_before
    }

    /// Returns the owner of a subnet. A claim wins if a container has had an address under it. Ties go to the older
    /// claim, then to the lower node id.
    #[must_use]
    pub fn owner(&self, subnet: Ipv4Net) -> Option<NodeId> {
        let claimants = self.claims.get(&subnet)?.iter();
        claimants.min_by_key(|(node, claim)| (!claim.was_used, claim.since, *node)).map(|(node, _)| *node)
    }
}

/// The claims of all services on virtual addresses.
#[derive(Clone, Debug, Default)]
pub struct AddressTable {
    claims: BTreeMap<ServiceKey, AddressClaim>,
    /// The claimants of each address, winner first.
    claimants: BTreeMap<Ipv4Addr, BTreeSet<(Wall, ServiceKey)>>,
}

impl AddressTable {
    /// Sets or removes a service's claim, and returns the previous claim.
    pub fn set(&mut self, service: &ServiceKey, claim: Option<AddressClaim>) -> Option<AddressClaim> {
        let before = self.claims.remove(service);
        if let Some(before) = before
            && let Some(claimants) = self.claimants.get_mut(&before.address)
        {
            claimants.remove(&(before.since, service.clone()));
            if claimants.is_empty() {
                self.claimants.remove(&before.address);
            }
        }
        if let Some(claim) = claim {
            self.claims.insert(service.clone(), claim);
            self.claimants.entry(claim.address).or_default().insert((claim.since, service.clone()));
        }
        before
    }

    /// All claims, won or lost.
    #[must_use]
    pub const fn claims(&self) -> &BTreeMap<ServiceKey, AddressClaim> {
        &self.claims
    }

    /// Returns the service that owns an address. The older claim wins, then the lower service name.
    #[must_use]
    pub fn owner(&self, address: Ipv4Addr) -> Option<&ServiceKey> {
        self.claimants.get(&address)?.first().map(|(_, service)| service)
    }
}

/// Merges the concurrent claims of one service. The result has the older claim's address, and counts as deployed if
/// either claim does.
#[must_use]
pub fn merge_claims(one: AddressClaim, other: AddressClaim) -> AddressClaim {
    let (since, address) = (one.since, one.address).min((other.since, other.address));
    AddressClaim {
        address,
        since,
        has_port_aliases: one.has_port_aliases && other.has_port_aliases,
        freed: one.freed.zip(other.freed).map(|(one, other)| one.max(other)),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, StackName};

    use super::*;
    use crate::subnet_of;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);

    #[test]
    fn subnet_goes_to_used_then_older_then_lower_id() {
        let claim = |since, was_used| [SubnetClaim { subnet: subnet_of(ADDRESS), since: Wall(since), was_used }];
        let mut table = SubnetTable::default();
        let node = |id| NodeId([id; 16]);
        for (id, claims, winner) in
            [(2, claim(5, false), 2), (1, claim(5, false), 1), (3, claim(4, false), 3), (4, claim(9, true), 4)]
        {
            assert!(table.replace(node(id), &[], &claims));
            assert_eq!(table.owner(subnet_of(ADDRESS)), Some(node(winner)));
        }
        assert!(!table.replace(node(4), &claim(9, true), &claim(8, true)), "the owner must not change");
        assert!(
            table.replace(node(3), &claim(4, false), &claim(4, true)),
            "the older claim must win once both are used"
        );
    }

    #[test]
    fn address_goes_to_older_claim_until_that_is_removed() {
        let stack = StackName::new("shop").expect("a name");
        let key = |name| ServiceKey { stack: stack.clone(), service: ServiceName::new(name).expect("a name") };
        let claim = |since| AddressClaim { address: ADDRESS, since: Wall(since), has_port_aliases: false, freed: None };
        let mut table = AddressTable::default();
        table.set(&key("api"), Some(claim(2)));
        table.set(&key("web"), Some(claim(1)));
        assert_eq!(table.owner(ADDRESS), Some(&key("web")));
        table.set(&key("web"), None);
        assert_eq!(table.owner(ADDRESS), Some(&key("api")));
    }

    #[test]
    fn merged_claim_keeps_older_address_and_later_deploy() {
        let old = AddressClaim { address: ADDRESS, since: Wall(1), has_port_aliases: true, freed: Some(Wall(3)) };
        let new = AddressClaim { address: Ipv4Addr::LOCALHOST, since: Wall(2), has_port_aliases: false, freed: None };
        let merged = AddressClaim { has_port_aliases: false, freed: None, ..old };
        assert_eq!([merge_claims(old, new), merge_claims(new, old)], [merged; 2]);
    }
}
