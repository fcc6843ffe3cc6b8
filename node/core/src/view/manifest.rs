//! Merges manifests of one deploy that were written concurrently.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{ServiceName, StackManifest};

/// Merges the concurrent manifests of the newest deploy. Returns a manifest with the services that all of them name,
/// and the services that only some name.
pub(crate) fn merged(
    siblings: Vec<(Hlc, StackManifest)>,
) -> Option<((Hlc, StackManifest), BTreeMap<ServiceName, Hlc>)> {
    let newest = siblings.iter().map(|(_, manifest)| manifest.deployed).max()?;
    let mut same = siblings.into_iter().filter(|(_, manifest)| manifest.deployed == newest);
    let (mut hlc, mut base) = same.next()?;
    let mut added = BTreeMap::new();
    for (other, manifest) in same {
        let mut theirs = manifest.services;
        let mut both = BTreeMap::new();
        let mut extra = core::mem::take(&mut added);
        for (name, stamp) in core::mem::take(&mut base.services) {
            match theirs.remove(&name) {
                Some(stamp_there) => both.insert(name, stamp.max(stamp_there)),
                None => extra.insert(name, stamp),
            };
        }
        for (name, stamp) in theirs {
            let known: &mut Hlc = extra.entry(name).or_insert(stamp);
            *known = stamp.max(*known);
        }
        base.services = both;
        added = extra;
        if other > hlc {
            hlc = other;
            base.rollouts = manifest.rollouts;
        }
    }
    Some(((hlc, base), added))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;

    use super::*;
    use crate::view::manifest::merged;

    fn manifest(deployed: u64, services: &[(&str, u64)]) -> StackManifest {
        let name = |text: &str| ServiceName::new(text).expect("a name");
        let services = services.iter().map(|(service, stamp)| (name(service), Hlc(*stamp))).collect();
        StackManifest { deployed: Hlc(deployed), services, ..StackManifest::default() }
    }

    #[test]
    fn concurrently_added_services_are_all_kept() {
        let both = [manifest(1, &[("a", 1), ("b", 5)]), manifest(1, &[("a", 3), ("c", 6)])];
        let siblings = |order: [usize; 2]| order.map(|n| (Hlc(n as u64 + 5), both[n].clone())).to_vec();
        let (base, added) = merged(siblings([0, 1])).expect("two");
        assert_eq!(base, (Hlc(6), manifest(1, &[("a", 3)])));
        assert_eq!(added, manifest(1, &[("b", 5), ("c", 6)]).services);
        assert_eq!(merged(siblings([1, 0])), Some((base, added)), "in whatever order");
    }

    #[test]
    fn later_deploy_wins_over_concurrent_manifest() {
        let siblings = Vec::from([(Hlc(9), manifest(1, &[("a", 1)])), (Hlc(8), manifest(2, &[("b", 8)]))]);
        assert_eq!(merged(siblings), Some(((Hlc(8), manifest(2, &[("b", 8)])), BTreeMap::new())));
        assert_eq!(merged(Vec::new()), None);
    }
}
