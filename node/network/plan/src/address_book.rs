//! Chooses the addresses of one host's containers.
//!
//! Other hosts learn of a container's exit with a delay, and clients may cache its address for even longer. So a new
//! container gets the address that has been free for longest, and never one that was freed within the last minute.
//!
//! A host whose agent is away learns nothing at all, and keeps sending to the addresses that it knew. Those addresses
//! are *pinned* until that agent is back: a container gets one only if no other is left.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Duration, Instant};
use ipnet::Ipv4Net;

use crate::map::gateway;

/// The quarantine of a freed address: it is not reused for at least this long.
pub const ADDRESS_REST: Duration = Duration::from_secs(60);
/// A guess at the most containers that start after a host's newest one, and end again.
const SKIPPED_ADDRESSES: u8 = 32;

/// Tracks which container addresses of one host are in use, and allocates free ones.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    used: BTreeSet<Ipv4Addr>,
    freed: BTreeMap<Ipv4Addr, Instant>,
    /// For each absent node, the addresses that its host's rules may still lead to.
    pinned: BTreeMap<NodeId, Vec<Ipv4Addr>>,
    /// The last byte of the most recently allocated address. Addresses with no recorded use are allocated in order,
    /// starting after this byte.
    cursor: u8,
}

impl AddressBook {
    /// Continues allocating after `newest`. A restarted agent has no history, and assumes that the addresses just below
    /// `newest` were used most recently.
    pub fn continue_after(&mut self, newest: Ipv4Addr) {
        [.., self.cursor] = newest.octets();
    }

    /// Leaves the next addresses for last. An earlier agent may have given them out and freed them just before its end.
    /// That agent may have skipped ahead too, so `random` varies the distance.
    pub const fn skip_ahead(&mut self, random: u8) {
        self.cursor = self.cursor.wrapping_add(SKIPPED_ADDRESSES + random % (3 * SKIPPED_ADDRESSES));
    }

    /// Sets the addresses that are in use. Any other address that was in use counts as freed at `now`.
    pub fn set_used(&mut self, used: BTreeSet<Ipv4Addr>, now: Instant) {
        self.freed.extend(self.used.difference(&used).map(|address| (*address, now)));
        self.used = used;
    }

    /// Sets the nodes whose agents are away. A node that is new among them pins the addresses that are in use, and
    /// those whose release it may have missed. A node that is back needs time to replace its rules, so the quarantine
    /// of its free addresses starts again.
    pub fn set_absent(&mut self, nodes: &BTreeSet<NodeId>, now: Instant) {
        for (_, addresses) in self.pinned.extract_if(.., |node, _| !nodes.contains(node)) {
            let free = addresses.into_iter().filter(|address| !self.used.contains(address));
            self.freed.extend(free.map(|address| (address, now)));
        }
        for node in nodes {
            let resting = self.freed.iter().filter(|(_, freed)| now < **freed + ADDRESS_REST);
            let known = self.used.iter().chain(resting.map(|(address, _)| address));
            self.pinned.entry(*node).or_insert_with(|| known.copied().collect());
        }
    }

    /// True if an address of this subnet is in use.
    #[must_use]
    pub fn uses(&self, subnet: Ipv4Net) -> bool {
        self.used.range(subnet.network()..=subnet.broadcast()).next().is_some()
    }

    /// Allocates the address in `subnets` that has been free for longest. Returns `None` if all are in use or
    /// quarantined.
    pub fn take(&mut self, subnets: impl IntoIterator<Item = Ipv4Net>, now: Instant) -> Option<Ipv4Addr> {
        let of_subnet = |subnet: Ipv4Net| subnet.hosts().filter(move |address| *address != gateway(subnet));
        let free = subnets.into_iter().flat_map(of_subnet).filter(|address| !self.used.contains(address));
        let pinned: BTreeSet<&Ipv4Addr> = self.pinned.values().flatten().collect();
        let rank = |address: &Ipv4Addr| {
            let [.., last] = address.octets();
            (pinned.contains(address), self.freed.get(address).copied(), last.wrapping_sub(self.cursor).wrapping_sub(1))
        };
        let address = free.min_by_key(rank)?;
        if self.freed.get(&address).is_some_and(|freed| now < *freed + ADDRESS_REST) {
            return None;
        }
        self.used.insert(address);
        self.continue_after(address);
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subnet_of;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 64, 0, last)
    }

    #[test]
    fn freed_addresses_are_reused_oldest_first_after_a_minute() {
        let mut book = AddressBook::default();
        let subnet = [subnet_of(address(0))];
        let all: Vec<Ipv4Addr> = core::iter::from_fn(|| book.take(subnet, Instant::ZERO)).collect();
        assert_eq!(all, (2..=254).map(address).collect::<Vec<_>>());
        let mut used: BTreeSet<Ipv4Addr> = all.into_iter().collect();
        for (last, at) in [(200, 1_000), (7, 2_000)] {
            used.remove(&address(last));
            book.set_used(used.clone(), Instant::from_millis(at));
        }
        assert_eq!(book.take(subnet, Instant::from_millis(60_999)), None);
        assert_eq!(book.take(subnet, Instant::from_millis(70_000)), Some(address(200)));
        assert_eq!(book.take(subnet, Instant::from_millis(70_000)), Some(address(7)));
    }

    #[test]
    fn address_that_an_absent_node_knew_is_taken_last() {
        let mut book = AddressBook::default();
        let subnet = [subnet_of(address(0))];
        let later = Instant::ZERO + ADDRESS_REST * 2;
        book.set_used([address(2)].into(), Instant::ZERO);
        book.set_absent(&[NodeId([1; 16])].into(), Instant::ZERO);
        book.set_used(BTreeSet::new(), Instant::ZERO);
        book.set_used((3..=254).map(address).collect(), Instant::ZERO);
        book.set_used((4..=254).map(address).collect(), Instant::from_millis(1_000));
        assert_eq!(book.take(subnet, later), Some(address(3)));
        assert_eq!(book.take(subnet, later), Some(address(2)));
    }

    #[test]
    fn pinned_address_rests_for_a_minute_after_the_node_is_back() {
        let mut book = AddressBook::default();
        let subnet = [subnet_of(address(0))];
        let back = Instant::ZERO + ADDRESS_REST * 2;
        book.set_used((2..=254).map(address).collect(), Instant::ZERO);
        book.set_absent(&[NodeId([1; 16])].into(), Instant::ZERO);
        book.set_used((3..=254).map(address).collect(), Instant::ZERO);
        book.set_absent(&BTreeSet::new(), back);
        assert_eq!(book.take(subnet, back), None);
        assert_eq!(book.take(subnet, back + ADDRESS_REST), Some(address(2)));
    }

    #[test]
    fn allocation_without_history_continues_after_the_newest_address() {
        let mut book = AddressBook::default();
        let subnet = [subnet_of(address(0))];
        book.continue_after(address(253));
        assert_eq!([(); 2].map(|()| book.take(subnet, Instant::ZERO)), [Some(address(254)), Some(address(2))]);
    }
}
