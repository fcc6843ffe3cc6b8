//! Remembers the private clients that a server refuses because it serves the public zone, so that the operator learns
//! which machines have lost their resolver.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a client is remembered after its last query.
const KEPT_FOR: Duration = Duration::from_hours(1);
/// The most clients that are remembered at once.
const MAX_CLIENTS: usize = 64;

/// The private clients that have recently been treated as strangers.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    clients: Mutex<BTreeMap<IpAddr, Seen>>,
}

#[derive(Debug)]
struct Seen {
    at: Instant,
    /// True if a resolver's query for the zone has come from this address. It then masquerades strangers, so the
    /// operator must not be told to allow it.
    is_entrance: bool,
}

impl Refusals {
    /// Records a query that was refused, or else that was a resolver's for the public zone.
    pub(crate) fn record(&self, client: IpAddr, is_from_resolver: bool, now: Instant) {
        let mut clients = self.clients.lock();
        if clients.len() < MAX_CLIENTS || clients.contains_key(&client) {
            let seen = clients.entry(client).or_insert(Seen { at: now, is_entrance: false });
            seen.at = now;
            seen.is_entrance |= is_from_resolver;
        }
    }

    /// Lists the clients that have been refused within the last hour, and forgets older ones.
    pub(crate) fn list(&self, now: Instant) -> Vec<IpAddr> {
        let mut clients = self.clients.lock();
        clients.retain(|_, seen| now < seen.at + KEPT_FOR);
        clients.iter().filter(|(_, seen)| !seen.is_entrance).map(|(client, _)| *client).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_client_is_listed_for_an_hour() {
        let refusals = Refusals::default();
        let client = IpAddr::from([10, 0, 0, 7]);
        let now = Instant::now();
        refusals.record(client, false, now);
        assert_eq!(refusals.list(now + KEPT_FOR / 2), [client]);
        assert_eq!(refusals.list(now + KEPT_FOR), [] as [IpAddr; 0]);
    }
}
