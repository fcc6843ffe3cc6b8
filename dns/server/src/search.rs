//! Keeps a client's search path from turning a service's name into a foreign host.
//!
//! If `db.shop.dunlin.internal` has no address, resolvers go on to the next search domain and ask
//! for `db.lan`. No reply stops all of them. The server therefore remembers the miss, and denies that next query too. A
//! client that asks for `db.lan` without such a miss gets the foreign host.

use std::time::Instant;

use dunlin_names::{Fqdn, QuickAnswer};
use hickory_proto::op::ResponseCode;

use crate::reply::{Client, Sections, Shared};

impl Shared {
    /// True if the full path must answer in place of the quick path, to record a miss. Most services have no AAAA
    /// records, so those queries are examined only for containers.
    pub(crate) fn is_miss(&self, client: Client, quick: QuickAnswer, reply: &[u8]) -> bool {
        reply.get(6..8) == Some(&[0, 0]) && (!quick.is_v6 || self.is_from_container(client))
    }

    /// Records whether a client goes on in its search after its query for `<service>.<stack>`.
    pub(crate) fn record_search(&self, client: Client, service: &str, lacks_address: bool) {
        let now = Instant::now();
        let key = (client.address, service);
        // Until the zone is ready, only the service network tells a container's services from other names.
        let is_unknown = !self.may_answer(false, now) && !self.is_from_pool(client);
        if is_unknown || lacks_address {
            self.misses.insert(key, now);
        } else {
            self.misses.remove(key);
        }
    }

    /// The reply for a name outside the zone, if the client has probably made it from a service's name.
    pub(crate) fn stop_search(&self, client: Client, name: &Fqdn) -> Option<Sections> {
        let (first, domain) = name.labels().split_first()?;
        let now = Instant::now();
        let has_missed = self.misses.contains((client.address, first.as_str()), now);
        let is_ready = self.may_answer(false, now);
        if has_missed && (domain.is_empty() || self.clients.table.is_search_domain(&domain.join("."))) {
            return Some(Sections::error(if is_ready { ResponseCode::NoError } else { ResponseCode::ServFail }));
        }

        // glibc tries the next search domain after the SERVFAIL of a zone that is not ready.
        let network = self.network.load();
        let is_early = !is_ready && network.as_ref().is_some_and(|network| network.begins_with_service(client, name));
        // Another host may have search domains that this one does not know.
        let is_suspect = has_missed && self.is_from_other_host(client);
        (is_early || is_suspect).then(|| Sections::error(ResponseCode::ServFail))
    }
}
