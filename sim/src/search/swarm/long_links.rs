//! Puts some hosts of a swarm scenario behind a long link, such as a satellite's.

use dunlin_gossip::rng::Rng;

use super::features::pick;
use crate::scenario::{Limits, Scenario};
use crate::world::queue::MS;

/// In one of eight scenarios, gives the last zone a round trip of 0.4 to 1.5 s to all others.
pub(super) fn add(scenario: &mut Scenario, mut rng: Rng) {
    // The limits of an overloaded scenario hold only on a LAN.
    if rng.below(8) != 0 || scenario.hosts < 2 || scenario.limits != Limits::default() {
        return;
    }
    let zones = &mut scenario.zones;
    if zones.count == 1 {
        zones.count = pick(&mut rng, &[2, 3, 6]).min(scenario.hosts);
    }

    let (shortest, longest) = pick(&mut rng, &[(300, 300), (280, 350), (200, 500), (700, 750)]);
    let far = zones.count - 1;
    for near in 0..far {
        zones.between.insert((near, far), vec![shortest * MS, longest * MS]);
    }
}

#[cfg(test)]
mod tests {
    use crate::search::swarm::draw;

    #[test]
    fn some_gate_seeds_have_long_links() {
        let count = (1..=300).filter(|seed| !draw(*seed, 20).zones.between.is_empty()).count();
        assert!((20..60).contains(&count), "{count}");
    }
}
