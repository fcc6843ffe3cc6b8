//! Removes the redundant addresses from a list of listen addresses.

use std::net::SocketAddr;

use dunlin_dns::covers;

/// Removes the addresses that another one covers, because a port of an address can be bound only once.
pub(crate) fn without_covered(mut listens: Vec<SocketAddr>) -> Vec<SocketAddr> {
    // Sort the widest wildcard first.
    listens.sort_by_key(|at| (!at.ip().is_unspecified(), at.is_ipv4()));
    let mut found = Vec::new();
    for at in listens {
        // Each bind to port 0 gets a different port.
        if at.port() == 0 || !covers(&found, at) {
            found.push(at);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_covers_every_address_on_its_port() {
        let listens = |own: &str, at: &str| covers(&[own.parse().unwrap()], at.parse().unwrap());
        assert!(listens("127.0.0.53:53", "127.0.0.53:53") && listens("0.0.0.0:53", "192.0.2.1:53"));
        assert!(listens("[::]:53", "192.0.2.1:53") && listens("[::]:53", "[::1]:53"));
        assert!(!listens("0.0.0.0:53", "[::1]:53") && !listens("0.0.0.0:53", "192.0.2.1:54"));
        assert!(!listens("127.0.0.1:53", "127.0.0.53:53"));
    }

    #[test]
    fn covered_listen_addresses_are_removed() {
        let reduce = |listens: &[&str]| without_covered(listens.iter().map(|at| at.parse().unwrap()).collect());
        let all = ["127.0.0.53:53", "0.0.0.0:53", "192.0.2.1:5353", "[::]:53", "[::1]:53"];
        assert_eq!(reduce(&all), ["[::]:53".parse().unwrap(), "192.0.2.1:5353".parse().unwrap()]);
        assert_eq!(reduce(&all[..2]), ["0.0.0.0:53".parse().unwrap()]);
        assert_eq!(reduce(&["127.0.0.1:0", "127.0.0.1:0"]).len(), 2);
    }
}
