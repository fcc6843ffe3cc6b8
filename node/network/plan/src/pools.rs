//! Validates a cluster's address ranges, and defines the order in which claims search them for a free entry.

use alloc::format;
use alloc::string::String;
use core::cmp::Reverse;
use core::fmt;
use core::net::Ipv4Addr;
use core::ops::RangeInclusive;

use dunlin_gossip::model::PoolChoice;
use dunlin_gossip::time::Wall;
use ipnet::Ipv4Net;

use crate::map::Pools;

/// The prefix length of every host's subnet.
const SUBNET_PREFIX: u8 = 24;
/// The service pool is never larger than a network with this prefix length.
const SERVICES_PREFIX: u8 = 16;
/// The allowed prefix lengths of a range. The smallest range holds one subnet and 254 services.
const RANGE_PREFIXES: RangeInclusive<u8> = 8..=23;
/// Routes with a prefix shorter than this count as default routes, because VPNs split the default route into a few
/// large routes.
const SHORTEST_ROUTE: u8 = 8;

const fn net(first: u8, second: u8, prefix_len: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), prefix_len)
}

/// The ranges that are not routed on the internet.
const PRIVATE: [Ipv4Net; 5] = [net(10, 0, 8), net(172, 16, 12), net(192, 168, 16), net(100, 64, 10), net(198, 18, 15)];
/// The default ranges, in the order in which a cluster tries them. They avoid the defaults of Docker, Podman and
/// Kubernetes. They also avoid 100.64.0.0/10: Tailscale takes its addresses from there, and drops that range on all
/// other devices.
const CANDIDATES: [Ipv4Net; 4] = [net(10, 64, 11), net(10, 160, 11), net(10, 192, 11), net(198, 18, 15)];

/// Why a range cannot hold the pools.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolError {
    /// The range is too large or too small.
    Size(Ipv4Net),
    /// The address has host bits set, so it is not the first address of the range.
    HostBits(Ipv4Net),
    /// The range includes public addresses.
    Public(Ipv4Net),
}

impl PoolError {
    /// The error, as text for people.
    #[must_use]
    pub fn cause(&self) -> String {
        match self {
            Self::Size(range) => format!("{range} has the wrong size"),
            Self::HostBits(range) => format!("{range} does not begin its range"),
            Self::Public(range) => format!("{range} is not private"),
        }
    }

    /// The remedy, as text for people.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::Size(_) => format!("choose a prefix from /{} to /{}", RANGE_PREFIXES.start(), RANGE_PREFIXES.end()),
            Self::HostBits(range) => format!("write {}", range.trunc()),
            Self::Public(_) => "choose a part of 10.0.0.0/8, for example".into(),
        }
    }
}

impl fmt::Display for PoolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause(), self.remedy())
    }
}

impl core::error::Error for PoolError {}

impl Pools {
    /// Splits a range: containers get the lower half, and services the upper half or its first /16.
    ///
    /// # Errors
    /// The range has the wrong size or is not private.
    pub fn within(range: Ipv4Net) -> Result<Self, PoolError> {
        if !RANGE_PREFIXES.contains(&range.prefix_len()) {
            return Err(PoolError::Size(range));
        }
        if range != range.trunc() {
            return Err(PoolError::HostBits(range));
        }
        if !PRIVATE.iter().any(|private| private.contains(&range)) {
            return Err(PoolError::Public(range));
        }
        let half = range.prefix_len() + 1;
        let upper = Ipv4Addr::from_bits(range.network().to_bits() | 1 << (32 - half));
        Ok(Self {
            containers: Ipv4Net::new_assert(range.network(), half),
            services: Ipv4Net::new_assert(upper, half.max(SERVICES_PREFIX)),
        })
    }

    /// The first default pools that overlap none of a host's routes.
    #[must_use]
    pub fn avoiding(routes: &[Ipv4Net]) -> Option<Self> {
        let mut candidates = CANDIDATES.into_iter().filter_map(|range| Self::within(range).ok());
        candidates.find(|pools| pools.overlapping_route(routes).is_none())
    }

    /// Builds the pools from a stored choice. Returns `None` if the choice's range is invalid.
    #[must_use]
    pub fn from_choice(choice: &PoolChoice) -> Option<Self> {
        Self::within(Ipv4Net::new(choice.first, choice.prefix_len).ok()?).ok()
    }

    /// Returns the stored form of these pools.
    #[must_use]
    pub fn to_choice(&self, since: Wall, is_requested: bool) -> PoolChoice {
        let range = self.range();
        PoolChoice { first: range.network(), prefix_len: range.prefix_len(), since, is_requested }
    }

    /// The range that contains both pools.
    #[must_use]
    pub fn range(&self) -> Ipv4Net {
        self.containers.supernet().unwrap_or(self.containers)
    }

    /// The first of a host's routes that overlaps one of the pools.
    #[must_use]
    pub fn overlapping_route(&self, routes: &[Ipv4Net]) -> Option<Ipv4Net> {
        overlapping_route(self.containers, routes).or_else(|| overlapping_route(self.services, routes))
    }

    /// True if `subnet` is a valid host subnet of the container pool.
    #[must_use]
    pub fn has_subnet(&self, subnet: Ipv4Net) -> bool {
        subnet == subnet_of(subnet.addr()) && self.containers.contains(&subnet)
    }

    /// The number of subnets in the container pool.
    #[must_use]
    pub fn subnet_count(&self) -> u32 {
        1 << SUBNET_PREFIX.saturating_sub(self.containers.prefix_len())
    }

    /// All subnets, in an order that depends on the hash.
    pub fn subnets_in_order(&self, hash: u64) -> impl Iterator<Item = Ipv4Net> + use<> {
        let first = self.containers.network().to_bits();
        let subnet = move |index: u32| subnet_of(Ipv4Addr::from_bits(first | index << (32 - SUBNET_PREFIX)));
        shuffled(self.subnet_count(), hash).map(subnet)
    }

    /// All virtual addresses, in an order that depends on the hash. Addresses that end in 0 or 255 are skipped, because
    /// some programs reject them.
    pub fn virtual_addresses_in_order(&self, hash: u64) -> impl Iterator<Item = Ipv4Addr> + use<> {
        let first = self.services.network().to_bits();
        let count = self.services.hostmask().to_bits().saturating_add(1);
        let all = shuffled(count, hash).map(move |index| Ipv4Addr::from_bits(first | index));
        all.filter(|address| !matches!(address.octets(), [.., 0 | 255]))
    }
}

/// Picks the winner among concurrent choices: the latest choice of an operator, or else the earliest automatic one.
pub fn winning_choice(choices: impl IntoIterator<Item = PoolChoice>) -> Option<PoolChoice> {
    choices.into_iter().max_by_key(|choice| {
        (choice.is_requested.then_some(choice.since), Reverse(choice.since), choice.first, choice.prefix_len)
    })
}

/// The subnet of a container's address.
#[must_use]
pub fn subnet_of(address: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(address, SUBNET_PREFIX).trunc()
}

/// The first of a host's routes that overlaps a range. Default routes do not count.
#[must_use]
pub fn overlapping_route(range: Ipv4Net, routes: &[Ipv4Net]) -> Option<Ipv4Net> {
    let overlaps = |route: &Ipv4Net| route.contains(&range) || range.contains(route);
    routes.iter().copied().find(|route| route.prefix_len() >= SHORTEST_ROUTE && overlaps(route))
}

/// Yields each number below `count` once, in an order that depends on the hash. `count` is a power of two, so any odd
/// step size visits every number.
fn shuffled(count: u32, hash: u64) -> impl Iterator<Item = u32> {
    let [a, b, c, d, e, f, g, h] = hash.to_le_bytes();
    let start = u32::from_le_bytes([a, b, c, d]);
    let step = u32::from_le_bytes([e, f, g, h]) | 1;
    (0..count).map(move |index| start.wrapping_add(index.wrapping_mul(step)) % count)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use core::assert_matches;

    use super::*;

    fn cidr(text: &str) -> Ipv4Net {
        text.parse().expect("a range")
    }

    #[test]
    fn default_pools_have_4096_subnets_and_a_slash_16() {
        let pools = Pools::avoiding(&[cidr("0.0.0.0/0"), cidr("0.0.0.0/1"), cidr("10.0.0.0/24")]).expect("pools");
        assert_eq!(pools, Pools { containers: cidr("10.64.0.0/12"), services: cidr("10.80.0.0/16") });
        assert_eq!(pools.subnet_count(), 4_096);
        assert_eq!(Pools::from_choice(&pools.to_choice(Wall(1), false)), Some(pools));
    }

    #[test]
    fn default_pools_avoid_the_routes_of_the_host() {
        let range = |routes: &[Ipv4Net]| Pools::avoiding(routes).map(|pools| pools.range());
        assert_eq!(range(&[cidr("10.80.3.0/24")]), Some(cidr("10.160.0.0/11")));
        assert_eq!(range(&[cidr("10.0.0.0/8")]), Some(cidr("198.18.0.0/15")));
        assert_eq!(range(&PRIVATE), None);
    }

    #[test]
    fn range_of_tailscale_is_no_default() {
        assert_eq!(Pools::avoiding(&[cidr("10.0.0.0/8"), cidr("198.18.0.0/15")]), None);
    }

    #[test]
    fn cluster_that_has_a_former_default_range_keeps_it() {
        let stored =
            PoolChoice { first: Ipv4Addr::new(100, 96, 0, 0), prefix_len: 11, since: Wall(1), is_requested: false };
        let expected = Pools { containers: cidr("100.96.0.0/12"), services: cidr("100.112.0.0/16") };
        assert_eq!(Pools::from_choice(&stored), Some(expected));
    }

    #[test]
    fn ranges_that_cannot_hold_pools_are_refused() {
        assert_matches!(Pools::within(cidr("10.1.0.0/24")), Err(PoolError::Size(_)));
        assert_matches!(Pools::within(cidr("10.1.2.3/16")), Err(PoolError::HostBits(_)));
        assert_matches!(Pools::within(cidr("172.0.0.0/8")), Err(PoolError::Public(_)));
    }

    #[test]
    fn hash_order_visits_every_subnet_and_address_once() {
        let pools = Pools::within(cidr("10.8.0.0/21")).expect("pools");
        for hash in [0, 1, u64::MAX, 0x1234_5678_9abc_def0] {
            let subnets: BTreeSet<Ipv4Net> = pools.subnets_in_order(hash).collect();
            assert_eq!(subnets, pools.containers.subnets(24).expect("subnets").collect());
            let addresses: BTreeSet<Ipv4Addr> = pools.virtual_addresses_in_order(hash).collect();
            assert_eq!(addresses.len(), 4 * 254);
            assert!(addresses.iter().all(|address| pools.services.contains(address)));
        }
    }

    #[test]
    fn latest_operator_choice_wins_or_else_earliest_automatic_choice() {
        let pools = Pools::avoiding(&[]).expect("pools");
        let [first, second] = [1, 2].map(|at| pools.to_choice(Wall(at), false));
        let [asked, asked_again] = [3, 4].map(|at| pools.to_choice(Wall(at), true));
        assert_eq!(winning_choice([second, first]), Some(first));
        assert_eq!(winning_choice([first, asked_again, asked]), Some(asked_again));
    }
}
