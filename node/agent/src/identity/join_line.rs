//! The addresses in a printed join command, and the advice for those that another site cannot reach.

use std::net::SocketAddr;

use dunlin_core::exposure::is_private;
use dunlin_core::view::View;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, is_public};
use dunlin_transport::JoinError;

/// The value of `--join` that names these addresses, as one word for a shell.
#[must_use]
pub fn format_seeds(seeds: impl IntoIterator<Item = SocketAddr>) -> String {
    let text = seeds.into_iter().map(|seed| seed.to_string()).collect::<Vec<_>>().join(",");
    // A shell reads brackets as a pattern.
    if text.contains('[') { format!("'{text}'") } else { text }
}

/// The addresses through which a new host joins a running node at `at`, best first. If the internet does not reach the
/// node, they end with a live member that it does reach, because any member can admit a host.
pub(crate) fn list_seeds(view: &View, at: SocketAddr) -> Vec<SocketAddr> {
    let header_of = |node: NodeId| view.nodes().get(&node).and_then(|known| known.stated());
    let mut seeds = Vec::from_iter(header_of(view.me()).and_then(NodeHeader::reached_address));
    seeds.push(at);
    let sites = view.sites();
    if !sites.accepts_peers(view.me()) && !at.ip().is_loopback() {
        let open = sites.iter().map(|(node, _)| node).filter(|node| sites.accepts_peers(*node) && view.is_up(*node));
        let mut headers = open.filter_map(header_of);
        seeds.extend(headers.find_map(|header| header.reached_address().or_else(|| header.addresses.first().copied())));
    }
    seeds
}

/// Says what to type at another site, if the text of [`format_seeds`] has only private addresses in its first family.
#[must_use]
pub fn advise_other_sites(seeds: &str) -> Option<String> {
    let seeds: Vec<SocketAddr> = seeds.trim_matches('\'').split(',').filter_map(|seed| seed.parse().ok()).collect();
    let first = seeds.first()?.ip();
    let has_public = seeds.iter().any(|seed| seed.is_ipv4() == first.is_ipv4() && is_public(seed.ip()));
    if has_public || !is_private(first) {
        return None;
    }
    Some(format!("at another site, replace {first} with the public address that leads to this host"))
}

/// Adds to the error of a join which of its silent seeds are private addresses outside this host's networks.
pub(super) fn explain_private_seeds(error: JoinError) -> JoinError {
    let JoinError::Unreachable(mut reasons) = error else { return error };
    for (seed, why) in &mut reasons {
        let Ok(address) = seed.parse::<SocketAddr>() else { continue };
        if is_private(address.ip())
            && let Ok(Some(route)) = dunlin_tunnel::look_up_route(address.ip())
            && route.has_gateway
        {
            why.push_str("; a private address outside this host's networks, so name that host's public one");
        }
    }
    JoinError::Unreachable(reasons)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(seeds: &[&str]) -> String {
        format_seeds(seeds.iter().map(|seed| seed.parse::<SocketAddr>().unwrap()))
    }

    #[test]
    fn seeds_are_one_word_that_is_quoted_if_it_has_ipv6() {
        assert_eq!(format(&["192.0.2.1:7400", "10.0.0.11:7400"]), "192.0.2.1:7400,10.0.0.11:7400");
        assert_eq!(format(&["192.0.2.1:7400", "[2001:db8::1]:7400"]), "'192.0.2.1:7400,[2001:db8::1]:7400'");
    }

    #[test]
    fn advice_is_given_only_if_the_first_family_is_all_private() {
        assert!(advise_other_sites("10.0.0.11:7400").unwrap().contains("replace 10.0.0.11 with"));
        assert!(advise_other_sites("'10.0.0.11:7400,[2001:db8::1]:7400'").is_some());
        for seeds in ["192.0.2.1:7400", "10.0.0.11:7400,192.0.2.1:7400", "100.64.0.1:7400", "127.0.0.1:7400"] {
            assert_eq!(advise_other_sites(seeds), None, "{seeds}");
        }
    }
}
