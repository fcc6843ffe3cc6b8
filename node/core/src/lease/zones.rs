//! Spreads the voters over the zones, so that the loss of one zone ends no lease in the others.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;

fn count_by_zone<Z: Ord>(nodes: &[NodeId], zone_of: impl Fn(NodeId) -> Z) -> BTreeMap<Z, usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(zone_of(*node)).or_default() += 1;
    }
    counts
}

/// Puts the nodes first whose zones have the fewest voters. With fewer than three zones, one has a majority anyway.
pub(crate) fn rank_by_zone<Z: Ord>(
    voters: &[NodeId],
    mut fit: Vec<NodeId>,
    zone_of: impl Fn(NodeId) -> Z,
) -> Vec<NodeId> {
    if count_by_zone(&fit, &zone_of).len() >= 3 {
        let seats = count_by_zone(voters, &zone_of);
        fit.sort_by_cached_key(|node| seats.get(&zone_of(*node)).copied());
    }
    fit
}

/// A voter of a zone that has a majority, if all voters are fit and the fit nodes allow a list without such a zone.
pub(crate) fn find_crowded<Z: Ord>(voters: &[NodeId], fit: &[NodeId], zone_of: impl Fn(NodeId) -> Z) -> Option<NodeId> {
    let minority = voters.len() / 2;
    let possible: usize = count_by_zone(fit, &zone_of).values().map(|nodes| minority.min(*nodes)).sum();
    // The voter goes before its successor comes, and two voters survive no loss.
    if voters.len() <= 3 || possible < voters.len() || !voters.iter().all(|voter| fit.contains(voter)) {
        return None;
    }

    let seats = count_by_zone(voters, &zone_of);
    voters.iter().copied().rfind(|voter| seats.get(&zone_of(*voter)) > Some(&minority))
}

/// The voter that an even list drops: one of a zone with the most voters, and no entry if possible.
pub(crate) fn choose_surplus<Z: Ord>(
    voters: &[NodeId],
    zone_of: impl Fn(NodeId) -> Z,
    is_entry: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let seats = count_by_zone(voters, &zone_of);
    voters.iter().copied().max_by_key(|voter| (seats.get(&zone_of(*voter)).copied(), !is_entry(*voter)))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::VoterList;

    use super::*;
    use crate::lease::list::{Fitness, next_change};

    /// The zones of the final voters, if the first `size` of the nodes with these zones begin.
    fn settle(zones: &str, size: usize) -> String {
        let nodes: Vec<NodeId> = (0..zones.len() as u8).map(|n| NodeId([n; 16])).collect();
        let zone_of = |NodeId([n, ..])| char::from(zones.as_bytes()[usize::from(n)]);
        let mut list = VoterList { version: 1, voters: nodes[..size].to_vec(), previous: Vec::new() };
        for _ in 0..20 {
            let ranked = rank_by_zone(&list.voters, nodes.clone(), zone_of);
            let needed = next_change(&list, |_| Fitness::Fit, ranked.into_iter());
            match needed.or_else(|| find_crowded(&list.voters, &nodes, zone_of)) {
                Some(node) => list = list.toggled(node),
                None => return list.voters.into_iter().map(zone_of).collect(),
            }
        }
        panic!("the voters of {zones} keep changing");
    }

    #[test]
    fn even_list_drops_a_voter_of_the_fullest_zone_and_keeps_its_entries() {
        let voters = [0, 1, 2, 3].map(|n| NodeId([n; 16]));
        let is_entry = |node| node == voters[3];
        assert_eq!(choose_surplus(&voters, |NodeId([n, ..])| n.max(1), is_entry), Some(voters[1]));
        assert_eq!(choose_surplus(&voters, |node| node, is_entry), Some(voters[2]));
    }

    #[test]
    fn voters_leave_a_zone_only_if_that_takes_its_majority_away() {
        assert_eq!(settle("aaaaaaabbbccc", 7), "aaabbcc");
        assert_eq!(settle("aaaaaaabbbbbc", 7), "aaabbbc");
        assert_eq!(settle("aaabbc", 5), "aabbc");
        assert_eq!(settle("aabc", 3), "aab");
        assert_eq!(settle("aaaaaaabbbbbb", 7), "aaaaaaa");
        assert_eq!(settle("aaaaaaabc", 7), "aaaaaaa");
    }
}
