//! Which addresses a server of ours answers at, as the sockets say that it has. Never: a socket.

use std::net::SocketAddr;

pub(crate) use dunlin_dns::covers;

use crate::host;

/// Whether who asks there from this host is answered by a server of it that listens at these.
pub(crate) fn is_ours(listens: &[SocketAddr], at: SocketAddr) -> bool {
    listens.contains(&at) || covers(listens, at) && host::has_address(at.ip())
}

/// Without those that another one has already: a port of an address can be had once.
pub(crate) fn apart(mut listens: Vec<SocketAddr>) -> Vec<SocketAddr> {
    // Who has the most comes first.
    listens.sort_by_key(|at| (!at.ip().is_unspecified(), at.is_ipv4()));
    let mut found = Vec::new();
    for at in listens {
        // Port 0 is another one each time.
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
    fn a_server_of_all_addresses_is_there_for_each_of_them() {
        let listens = |own: &str, at: &str| covers(&[own.parse().unwrap()], at.parse().unwrap());
        assert!(listens("127.0.0.53:53", "127.0.0.53:53") && listens("0.0.0.0:53", "192.0.2.1:53"));
        assert!(listens("[::]:53", "192.0.2.1:53") && listens("[::]:53", "[::1]:53"));
        assert!(!listens("0.0.0.0:53", "[::1]:53") && !listens("0.0.0.0:53", "192.0.2.1:54"));
        assert!(!listens("127.0.0.1:53", "127.0.0.53:53"));
    }

    #[test]
    fn a_port_is_taken_once_however_often_it_is_named() {
        let apart = |listens: &[&str]| apart(listens.iter().map(|at| at.parse().unwrap()).collect());
        let all = ["127.0.0.53:53", "0.0.0.0:53", "192.0.2.1:5353", "[::]:53", "[::1]:53"];
        assert_eq!(apart(&all), ["[::]:53".parse().unwrap(), "192.0.2.1:5353".parse().unwrap()]);
        assert_eq!(apart(&all[..2]), ["0.0.0.0:53".parse().unwrap()]);
        assert_eq!(apart(&["127.0.0.1:0", "127.0.0.1:0"]).len(), 2);
    }
}
