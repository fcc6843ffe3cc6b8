//! Chooses the addresses of one host's containers.
//!
//! Other hosts learn of a container's exit with a delay, and clients may cache its address for even longer. So a new
//! container gets the address that has been free for longest, and never one that was freed within the last minute.

use alloc::collections::{BTreeMap, BTreeSet};
use core::net::Ipv4Addr;

use dunlin_gossip::time::{Duration, Instant};
use ipnet::Ipv4Net;

use crate::map::gateway;

/// The quarantine of a freed address: it is not reused for at least this long.
pub const ADDRESS_REST: Duration = Duration::from_secs(60);

/// Tracks which container addresses of one host are in use, and allocates free ones.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    used: BTreeSet<Ipv4Addr>,
    freed: BTreeMap<Ipv4Addr, Instant>,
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

    /// Sets the addresses that are in use. Any other address that was in use counts as freed at `now`.
    pub fn set_used(&mut self, used: BTreeSet<Ipv4Addr>, now: Instant) {
        self.freed.extend(self.used.difference(&used).map(|address| (*address, now)));
        self.used = used;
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
        let rank = |address: &Ipv4Addr| {
            let [.., last] = address.octets();
            (self.freed.get(address).copied(), last.wrapping_sub(self.cursor).wrapping_sub(1))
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
    use alloc::vec::Vec;

    use super::*;
    use crate::subnet_of;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 64, 0, last)
    }

    #[test]
    fn freed_addresses_are_reused_oldest_first_after_a_minute() {
        let (mut book, subnet) = (AddressBook::default(), [subnet_of(address(0))]);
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
    fn allocation_without_history_continues_after_the_newest_address() {
        let (mut book, subnet) = (AddressBook::default(), [subnet_of(address(0))]);
        book.continue_after(address(253));
        assert_eq!([(); 2].map(|()| book.take(subnet, Instant::ZERO)), [Some(address(254)), Some(address(2))]);
    }
}
