//! Answers for the members of the service network. [`MemberNames`] resolves their names; the zone answers the rest.

use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::rng::Rng;
use dunlin_names::{Answer, Asker, Data, Fqdn, MemberNames, QueryType, Record, Resolved, Zone, address_of_reverse};
use hickory_proto::rr::Name;

use crate::reply::Client;

/// The TTL of the service network's answers, in seconds.
pub(crate) const TTL: u32 = 1;

/// The server's view of the service network.
#[derive(Debug)]
pub(crate) struct ServiceNetwork {
    pub(crate) names: Box<dyn MemberNames>,
    /// The addresses that this host's processes and host-network containers send queries to.
    pub(crate) host_listeners: Vec<IpAddr>,
    /// The port at which workloads ask.
    pub(crate) workload_port: u16,
}

/// The outcome of a member's query.
pub(crate) enum Outcome {
    /// The network has the answer.
    Answer(Answer),
    /// The name is outside the network. The zone answers it, or the upstream resolvers do if `may_forward`.
    Other { may_forward: bool },
    /// This node does not know the querying container yet. SERVFAIL makes musl use the container's own node instead.
    UnknownAsker,
}

impl ServiceNetwork {
    /// True if the answer may depend on the client.
    pub(crate) fn is_member(&self, client: Client) -> bool {
        self.container_address(client).is_some() || self.host_listeners.contains(&client.listener)
    }

    /// True if the client may be a process or host-network container of another node, which asks its second server.
    pub(crate) fn may_be_peer_s_member(&self, client: Client) -> bool {
        client.port == self.workload_port && self.names.peer_members(client.address).is_some()
    }

    /// True if the address lies in the cluster's pools, which may be outside the private ranges.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        matches!(address.to_canonical(), IpAddr::V4(address) if self.names.is_in_pools(address))
    }

    /// The node of a container on another host, and that node's pool address.
    pub(crate) fn find_other_host(&self, client: Client) -> Option<(NodeId, Ipv4Addr)> {
        let asker = self.names.container(self.container_address(client)?)?;
        Some((asker.node, self.names.find_peer_server(asker)?))
    }

    pub(crate) fn container_address(&self, client: Client) -> Option<Ipv4Addr> {
        let IpAddr::V4(address) = client.address.to_canonical() else { return None };
        self.names.is_container_address(address).then_some(address)
    }

    pub(crate) fn answer(&self, zone: &Zone, client: Client, name: &Fqdn, wanted: QueryType, rng: &mut Rng) -> Outcome {
        let in_zone = name.within(zone.origin());
        let (asker, may_forward) = match self.container_address(client) {
            Some(address) => match self.names.container(address) {
                Some(asker) => (Some(asker), !self.names.is_internal(asker)),
                None => return Outcome::UnknownAsker,
            },
            // Members on the host's network share one address, so the name's search domain identifies their stack.
            None if self.is_member(client) => (in_zone.and_then(|labels| self.host_members(labels)), true),
            // Other programs on that host cannot reach a virtual address, so the zone's addresses come first.
            None if self.may_be_peer_s_member(client)
                && !matches!(zone.answer(name, QueryType::A, rng), Answer::Found { .. }) =>
            {
                (in_zone.and_then(|labels| self.names.peer_members(client.address)?.get(labels.last()?)), true)
            }
            None => (None, true),
        };
        let answer = asker.and_then(|asker| match address_of_reverse(name) {
            Some(address) => self.answer_reverse(zone, asker, name, address, wanted),
            None => Some(answer_addresses(zone, name, wanted, self.resolve(asker, name, in_zone)?, rng)),
        });
        answer.map_or(Outcome::Other { may_forward }, Outcome::Answer)
    }

    /// True if a container's resolver may have made the name from a service's name and a search domain, as `db.lan`.
    pub(crate) fn begins_with_service(&self, client: Client, name: &Fqdn) -> bool {
        let asker = self.container_address(client).and_then(|address| self.names.container(address));
        asker.zip(name.labels().first()).is_some_and(|(asker, first)| self.names.resolve(asker, first).is_some())
    }

    /// The address at which a member reaches the HTTP route with this name.
    pub(crate) fn find_route_address(&self, client: Client, name: &Name) -> Option<Ipv4Addr> {
        if !self.is_member(client) {
            return None;
        }
        let container = self.container_address(client).and_then(|address| self.names.container(address));
        self.names.find_route_address(container, &Fqdn::from_labels(name.iter()).labels().join("."))
    }

    fn host_members(&self, labels: &[String]) -> Option<&Asker> {
        self.names.host_members(labels.last()?)
    }

    fn resolve(&self, asker: &Asker, name: &Fqdn, in_zone: Option<&[String]>) -> Option<Resolved> {
        // musl and nginx query dotted names without the search path.
        let Some(labels) = in_zone else { return self.names.resolve(asker, &name.labels().join(".")) };
        let (stack, front) = labels.split_last().filter(|(_, front)| !front.is_empty())?;
        let searched = || self.names.resolve(asker, &front.join("."));
        (*stack == asker.stack()).then(searched).flatten().or_else(|| self.names.resolve(asker, &labels.join(".")))
    }

    fn answer_reverse(&self, zone: &Zone, asker: &Asker, name: &Fqdn, of: IpAddr, wanted: QueryType) -> Option<Answer> {
        let IpAddr::V4(address) = of else { return None };
        let soa = Record { name: name.clone(), ..zone.soa() };
        Some(match self.names.is_in_pools(address).then(|| self.names.name_of(asker, address))? {
            Some(target) if matches!(wanted, QueryType::Ptr | QueryType::Any) => {
                let record = Record { name: name.clone(), ttl: TTL, data: Data::Ptr(absolute(zone, &target)) };
                Answer::Found { answers: vec![record], additional: Vec::new() }
            }
            Some(_) => Answer::NoData(soa),
            None => Answer::NoName(soa),
        })
    }
}

fn answer_addresses(zone: &Zone, name: &Fqdn, wanted: QueryType, resolved: Resolved, rng: &mut Rng) -> Answer {
    let is_for_addresses = matches!(wanted, QueryType::A | QueryType::Aaaa | QueryType::Any);
    // Records of other types describe published ports, which only the zone knows.
    let zone_name =
        if is_for_addresses { resolved.zone_name.map(|name| absolute(zone, &name)) } else { Some(name.clone()) };
    if let Some(found @ Answer::Found { .. }) = zone_name.map(|name| zone.answer(&name, wanted, rng)) {
        return found;
    }
    let mut addresses = resolved.addresses;
    addresses.retain(|address| is_for_addresses && address.is_ipv6() == (wanted == QueryType::Aaaa));
    if addresses.is_empty() {
        return Answer::NoData(zone.soa());
    }
    rng.shuffle(&mut addresses);
    let record = |address| Record { name: name.clone(), ttl: TTL, data: Data::Address(address) };
    Answer::Found { answers: addresses.into_iter().map(record).collect(), additional: Vec::new() }
}

fn absolute(zone: &Zone, name: &str) -> Fqdn {
    zone.origin().prefixed(&name.to_ascii_lowercase().split('.').collect::<Vec<_>>())
}
