//! The full path: decides whether a name exists, and selects the records for each section of the answer.
//!
//! NXDOMAIN means that neither the name nor any name below it exists. NODATA means that the name exists without records
//! of the requested type (RFC 2308, RFC 8020). Both carry the SOA.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::rng::Rng;

use crate::find::{Found, Order};
use crate::instances::{MAX_TARGETS, is_shown};
use crate::name::{Fqdn, address_of_reverse};
use crate::quick::SOA_MINIMUM;
use crate::zone::{Host, Zone};

/// Maximum NS records. More would not fit into a datagram together with their addresses.
const MAX_SERVERS: usize = 13;
/// This name and all names below it resolve to loopback (RFC 6761 section 6.3).
const LOCALHOST: &str = "localhost";

/// The record type that a query requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum QueryType {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Service locations: target and port.
    Srv,
    /// Start of authority.
    Soa,
    /// Name servers.
    Ns,
    /// Node labels, the cluster id, or a description of a service or instance.
    Txt,
    /// Reverse lookups.
    Ptr,
    /// Service bindings for HTTPS ports (RFC 9460).
    Https,
    /// Service bindings for any port (RFC 9460).
    Svcb,
    /// Any type. The answer holds one of the available types (RFC 8482 section 4.1).
    Any,
    /// Any other type. The zone has no such records.
    Other,
}

/// The types that the zone has records of, in the order in which an ANY query tries them.
pub(crate) const TYPES: [QueryType; 9] = [
    QueryType::Soa,
    QueryType::A,
    QueryType::Aaaa,
    QueryType::Srv,
    QueryType::Https,
    QueryType::Svcb,
    QueryType::Txt,
    QueryType::Ptr,
    QueryType::Ns,
];

/// A record's content.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Data {
    /// An address, A or AAAA by its family.
    Address(IpAddr),
    /// An SRV record (RFC 2782).
    Srv {
        /// The label `dns-priority`, or 0. For `nearest` names it is the distance.
        priority: u16,
        /// The product of the node's and the service's `dns-weight` labels. A missing label counts as 1.
        weight: u16,
        /// The port on the target.
        port: u16,
        /// A name in this zone that resolves.
        target: Fqdn,
    },
    /// HTTPS or SVCB (RFC 9460), in service mode.
    Service {
        /// True for HTTPS, false for SVCB.
        is_https: bool,
        /// The SRV priority plus 1, because 0 would select alias mode.
        priority: u16,
        /// The protocols from the label `dns-alpn`. If it is empty, clients use the default of the URL's scheme.
        alpn: Vec<String>,
        /// The port on the target.
        port: u16,
        /// A name in this zone that resolves.
        target: Fqdn,
        /// The target's addresses, IPv4 first.
        hints: Vec<IpAddr>,
    },
    /// The zone's start of authority.
    Soa {
        /// Primary server.
        primary: Fqdn,
        /// Grows with every change.
        serial: u32,
    },
    /// A name server.
    Ns(Fqdn),
    /// The strings of a TXT record.
    Txt(Vec<String>),
    /// The target of a PTR record.
    Ptr(Fqdn),
}

/// One record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Record {
    /// The owner name.
    pub name: Fqdn,
    /// The time to live in seconds.
    pub ttl: u32,
    /// The type and content.
    pub data: Data,
}

impl Record {
    /// The name that the record points to, if any.
    fn target(&self) -> Option<&Fqdn> {
        match &self.data {
            Data::Srv { target, .. } | Data::Service { target, .. } | Data::Ns(target) | Data::Ptr(target) => {
                Some(target)
            }
            Data::Address(_) | Data::Soa { .. } | Data::Txt(_) => None,
        }
    }

    /// True if the record's names fit the DNS length limits. Names built from 63-character parts may not.
    fn fits(&self) -> bool {
        self.name.fits() && self.target().is_none_or(Fqdn::fits)
    }
}

/// The answer to a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Matching records exist.
    Found {
        /// For the answer section.
        answers: Vec<Record>,
        /// For the additional section.
        additional: Vec<Record>,
    },
    /// The name exists, records of this type do not; the SOA goes into the authority section.
    NoData(Record),
    /// The name does not exist; the SOA goes into the authority section.
    NoName(Record),
    /// The name is outside the zone. The server forwards or refuses the query.
    NotOurs,
}

impl Zone {
    /// Answers a query. `rng` shuffles the records; the same generator state gives the same order.
    #[must_use]
    pub fn answer(&self, name: &Fqdn, wanted: QueryType, rng: &mut Rng) -> Answer {
        let Some(labels) = name.within(&self.origin) else { return self.answer_outside(name, wanted) };
        let mut found = self.find(labels);
        if matches!(found, Found::Nothing) {
            return Answer::NoName(self.soa());
        }
        if let Found::Service(selection) = &mut found
            && selection.instances.len() > MAX_TARGETS
        {
            // No message can hold all instances, and building every record would delay other queries.
            rng.shuffle(&mut selection.instances);
            selection.limit = MAX_TARGETS;
        }
        let (mut answers, mut additional) = match wanted {
            QueryType::Any => {
                let of = TYPES.iter().map(|wanted| (self.records(name, &found, *wanted).0, vec![]));
                of.into_iter().find(|(answers, _)| !answers.is_empty()).unwrap_or_default()
            }
            wanted => self.records(name, &found, wanted),
        };
        if answers.is_empty() {
            return Answer::NoData(self.soa());
        }
        rng.shuffle(&mut answers);
        if let Found::Service(selection) = &found
            && selection.order == Order::One
        {
            answers.truncate(1);
            additional.retain(|record| answers.iter().any(|answer| answer.target() == Some(&record.name)));
        }
        Answer::Found { answers, additional }
    }

    /// The zone's SOA for negative answers. Its TTL limits how long they are cached (RFC 2308 section 5).
    #[must_use]
    pub fn soa(&self) -> Record {
        self.soa_of(&self.origin)
    }

    fn soa_of(&self, apex: &Fqdn) -> Record {
        let data = Data::Soa { primary: self.origin.prefixed(&["ns"]), serial: self.serial };
        Record { name: apex.clone(), ttl: SOA_MINIMUM, data }
    }

    /// The answer and additional records of one type at a name, unshuffled. Drops records with overlong names.
    pub(crate) fn records(&self, name: &Fqdn, found: &Found<'_>, wanted: QueryType) -> (Vec<Record>, Vec<Record>) {
        let (mut answers, mut additional) = match found {
            Found::Apex => self.apex(wanted),
            Found::Empty | Found::Nothing => (vec![], vec![]),
            Found::Here => {
                let host = self.here.and_then(|here| self.nodes.get(&here));
                (host.map(|host| self.addresses(name, host, wanted)).unwrap_or_default(), vec![])
            }
            Found::Host(host) => (self.host(name, host, wanted), vec![]),
            Found::Service(selection) => self.service_records(name, selection, wanted),
        };
        answers.retain(Record::fits);
        additional.retain(Record::fits);
        (answers, additional)
    }

    fn apex(&self, wanted: QueryType) -> (Vec<Record>, Vec<Record>) {
        match wanted {
            QueryType::Txt => {
                let texts = vec![alloc::format!("cluster={}", self.cluster)];
                (vec![self.record(&self.origin, Data::Txt(texts))], vec![])
            }
            wanted => self.apex_records(&self.origin, wanted),
        }
    }

    /// The SOA or NS records at an apex (RFC 2181 section 6.1), for this zone, `localhost` or a reverse name.
    fn apex_records(&self, apex: &Fqdn, wanted: QueryType) -> (Vec<Record>, Vec<Record>) {
        match wanted {
            QueryType::Soa => (vec![self.soa_of(apex)], vec![]),
            QueryType::Ns => {
                let servers = self.servers();
                let names = servers.iter().map(|(name, _)| self.record(apex, Data::Ns(name.clone())));
                let glue = servers.iter().flat_map(|(name, at)| at.iter().map(move |at| (name, *at)));
                (names.collect(), glue.map(|(name, at)| self.record(name, Data::Address(at))).collect())
            }
            QueryType::A
            | QueryType::Aaaa
            | QueryType::Srv
            | QueryType::Txt
            | QueryType::Ptr
            | QueryType::Https
            | QueryType::Svcb
            | QueryType::Any
            | QueryType::Other => (vec![], vec![]),
        }
    }

    /// The zone's name servers and their addresses: the nodes that were seen to answer on port 53, this node first.
    /// Resolvers use only that port. If there is none, this node is listed anyway, because a zone needs an NS record.
    fn servers(&self) -> Vec<(Fqdn, Vec<IpAddr>)> {
        // Start from the few addresses instead of all nodes, so that the cost depends on the answer's size.
        let answering: BTreeSet<NodeId> = self.answering.iter().flat_map(|at| self.nodes_at(*at)).collect();
        let others = answering.into_iter().filter(|id| Some(*id) != self.here);
        let server = |id: NodeId| {
            // If two nodes share a name, only the one that the name resolves to qualifies.
            let host = self.nodes.get(&id).filter(|host| self.node_names.get(&host.name) == Some(&id))?;
            let answers: Vec<IpAddr> = host.addresses().filter(|at| self.answering.contains(at)).collect();
            Some((self.node_fqdn(&host.name), answers)).filter(|(name, answers)| name.fits() && !answers.is_empty())
        };
        let found: Vec<_> = self.here.into_iter().chain(others).filter_map(server).take(MAX_SERVERS).collect();
        if found.is_empty() { vec![(self.origin.prefixed(&["ns"]), self.own_addresses().collect())] } else { found }
    }

    fn host(&self, name: &Fqdn, host: &Host, wanted: QueryType) -> Vec<Record> {
        let mut out = self.addresses(name, host, wanted);
        if wanted == QueryType::Txt {
            let shown = host.labels.iter().filter(|(key, _)| is_shown(key));
            let texts: Vec<String> = shown.map(|(key, value)| alloc::format!("{key}={value}")).collect();
            if !texts.is_empty() {
                out.push(self.record(name, Data::Txt(texts)));
            }
        }
        out
    }

    fn addresses(&self, name: &Fqdn, host: &Host, wanted: QueryType) -> Vec<Record> {
        let fits = host.addresses().filter(|address| is_of_family(*address, wanted));
        fits.map(|address| self.record(name, Data::Address(address))).collect()
    }

    /// Answers names outside the main zone: `localhost` and its subdomains, which are never forwarded, and the reverse
    /// names of known addresses. All other names are `NotOurs`.
    pub(crate) fn answer_outside(&self, name: &Fqdn, wanted: QueryType) -> Answer {
        let (apex, own) = if name.labels().last().is_some_and(|label| label == LOCALHOST) {
            (Fqdn::parse(LOCALHOST), self.localhost(name, wanted))
        } else {
            let pointers = self.pointers(name);
            if pointers.is_empty() {
                return Answer::NotOurs;
            }
            (name.clone(), if matches!(wanted, QueryType::Ptr | QueryType::Any) { pointers } else { vec![] })
        };
        let (answers, additional) =
            if own.is_empty() && *name == apex { self.apex_records(&apex, wanted) } else { (own, vec![]) };
        match answers.is_empty() {
            true => Answer::NoData(self.soa_of(&apex)),
            false => Answer::Found { answers, additional },
        }
    }

    /// The loopback address records for `name`.
    fn localhost(&self, name: &Fqdn, wanted: QueryType) -> Vec<Record> {
        let addresses = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        // One type is enough for an ANY query.
        let wanted = if wanted == QueryType::Any { QueryType::A } else { wanted };
        let fits = addresses.into_iter().filter(|address| is_of_family(*address, wanted));
        fits.map(|address| self.record(name, Data::Address(address))).collect()
    }

    /// The PTR records of a reverse name.
    fn pointers(&self, name: &Fqdn) -> Vec<Record> {
        let (names, ttl) = address_of_reverse(name).map(|address| self.names_of(address)).unwrap_or_default();
        let pointers = names.into_iter().map(|target| Record { name: name.clone(), ttl, data: Data::Ptr(target) });
        pointers.filter(Record::fits).collect()
    }

    pub(crate) fn node_fqdn(&self, name: &str) -> Fqdn {
        self.origin.prefixed(&[name, "node"])
    }

    /// Builds a record with the zone's default TTL, for the apex or a node.
    pub(crate) fn record(&self, name: &Fqdn, data: Data) -> Record {
        Record { name: name.clone(), ttl: self.ttl, data }
    }
}

pub(crate) fn is_of_family(address: IpAddr, wanted: QueryType) -> bool {
    match address {
        IpAddr::V4(_) => wanted == QueryType::A,
        IpAddr::V6(_) => wanted == QueryType::Aaaa,
    }
}
