//! Answers for the public zone, which is all that clients on the internet get.
//!
//! Every name in the zone exists and has the same addresses. So no answer is NXDOMAIN, which would end the search of a
//! resolver that minimises its queries (RFC 9156).

use std::net::{IpAddr, SocketAddr};

use dunlin_gossip::rng::Rng;
use dunlin_names::{Fqdn, SOA_TIMERS};
use hickory_proto::op::Query;
use hickory_proto::rr::rdata::{A, AAAA, NS, SOA};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use ipnet::IpNet;

use crate::records;
use crate::reply::{Client, Sections};

/// The TTL of addresses and of negative answers. Resolvers forget a dead entry this many seconds after the server.
const TTL: u32 = 5;
/// The TTL of NS records. They change only when entries are added or removed.
const NS_TTL: u32 = 300;
/// The most addresses in an answer. That bounds the traffic which a spoofed query causes, and fits into 512 bytes.
const MAX_ADDRESSES: usize = 8;
/// No secondary server transfers the zone, so its serial number never changes.
const SERIAL: u32 = 1;

/// A zone that the server answers for, whoever asks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicZone {
    /// The zone's name.
    pub origin: Fqdn,
    /// The addresses of every name in the zone.
    pub addresses: Vec<IpAddr>,
    /// The host names of its name servers, which lie outside the zone.
    pub servers: Vec<Fqdn>,
    /// The local addresses at which the server answers for it.
    pub listeners: Vec<SocketAddr>,
    /// The only parts of the allowed networks that stay allowed, because a router or a load balancer that masquerades
    /// gives strangers a private address.
    pub trusted: Vec<IpNet>,
}

impl PublicZone {
    /// True if this zone answers the query. Zone transfers and other classes get the server's usual refusal.
    pub(crate) fn handles(&self, client: Client, query: &Query) -> bool {
        self.listeners.contains(&SocketAddr::new(client.listener, client.port))
            && query.query_class() == DNSClass::IN
            && !matches!(query.query_type(), RecordType::OPT | RecordType::AXFR | RecordType::IXFR)
            && Fqdn::from_labels(query.name().iter()).within(&self.origin).is_some()
    }

    /// Answers a query that [`Self::handles`] accepts.
    pub(crate) fn answer(&self, query: &Query, rng: &mut Rng) -> Sections {
        let is_apex = Fqdn::from_labels(query.name().iter()) == self.origin;
        let (ttl, data) = match query.query_type() {
            RecordType::A => (TTL, self.pick_addresses(true, rng)),
            RecordType::AAAA => (TTL, self.pick_addresses(false, rng)),
            // One type is enough (RFC 8482 section 4.1).
            RecordType::ANY => (TTL, self.pick_addresses(self.addresses.iter().any(IpAddr::is_ipv4), rng)),
            RecordType::SOA if is_apex => (TTL, self.build_soa().into_iter().collect()),
            RecordType::NS if is_apex => {
                (NS_TTL, self.servers.iter().filter_map(records::name).map(|name| RData::NS(NS(name))).collect())
            }
            _ => (TTL, Vec::new()),
        };

        // The owner has the letter case of the query, which resolvers compare.
        let answers: Vec<Record> =
            data.into_iter().map(|data| Record::from_rdata(query.name().clone(), ttl, data)).collect();
        let mut authorities = Vec::new();
        if answers.is_empty()
            && let (Some(origin), Some(soa)) = (records::name(&self.origin), self.build_soa())
        {
            authorities.push(Record::from_rdata(origin, TTL, soa));
        }
        Sections { authoritative: true, answers, authorities, ..Sections::default() }
    }

    /// The addresses of one IP family, in random order.
    fn pick_addresses(&self, is_ipv4: bool, rng: &mut Rng) -> Vec<RData> {
        let mut addresses: Vec<IpAddr> = self.addresses.iter().copied().filter(|it| it.is_ipv4() == is_ipv4).collect();
        rng.shuffle(&mut addresses);
        let to_data = |address: IpAddr| match address {
            IpAddr::V4(address) => RData::A(A(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA(address)),
        };
        addresses.into_iter().take(MAX_ADDRESSES).map(to_data).collect()
    }

    fn build_soa(&self) -> Option<RData> {
        let primary = records::name(self.servers.first().unwrap_or(&self.origin))?;
        let person = primary.base_name().prepend_label("hostmaster").ok()?;
        let [refresh, retry, expire] = SOA_TIMERS.map(u32::cast_signed);
        Some(RData::SOA(SOA::new(primary, person, SERIAL, refresh, retry, expire, TTL)))
    }
}
