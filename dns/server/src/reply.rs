//! The full path: answers any message, using hickory's types.
//!
//! It covers the cases of RFC 8906 section 8, which `tests/rfc8906.rs` checks.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use dunlin_gossip::rng::Rng;
use dunlin_names::{Answer, Fqdn, MAX_PAYLOAD, MIN_PAYLOAD, QueryType, Zone};
use hickory_proto::ProtoError;
use hickory_proto::op::{Message, MessageType, Metadata, OpCode, Query, ResponseCode, emit_message_parts};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::cache::Key;
use crate::clients::Clients;
use crate::cookie::{CookieStatus, Cookies};
use crate::decode::{decode, opt_at};
use crate::forward::Forwarder;
use crate::limits::ConcurrencyLimit;
use crate::network::{Outcome, ServiceNetwork, TTL};
use crate::public::PublicZone;
use crate::recent::Recent;
use crate::records;
use crate::refusals::Refusals;
use crate::resolver::RELAYED;
use crate::tally::{Tally, add};

const HEADER: usize = 12;
/// A compression pointer to the query name, which follows the header.
const QUESTION: u16 = 0xc000 | 12;
/// Maximum additional records in a query (OPT and signatures). More are rejected before decoding.
const MAX_ADDITIONAL: u8 = 8;

/// The state that all threads and connections share.
pub(crate) struct Shared {
    pub(crate) zone: ArcSwap<Zone>,
    /// `None` while this node has no service network.
    pub(crate) network: ArcSwapOption<ServiceNetwork>,
    /// The zone that every client may ask for. `None` unless this node answers for one.
    pub(crate) public: ArcSwapOption<PublicZone>,
    /// The time from which negative answers are allowed. Unset while the zone is not ready.
    pub(crate) negatives_from: OnceLock<Instant>,
    /// When queries stop waiting for the zone.
    pub(crate) hold_until: Instant,
    /// The address at which only containers of the service network ask.
    pub(crate) pool_listener: Option<IpAddr>,
    pub(crate) allow: Vec<IpNet>,
    /// The clients in `allow` that count as strangers because of the public zone.
    pub(crate) refusals: Refusals,
    pub(crate) cookies: Cookies,
    pub(crate) forwarder: OnceLock<Arc<Forwarder>>,
    pub(crate) clients: Clients,
    /// The port at which workloads ask, on every node.
    pub(crate) workload_port: u16,
    /// The forwarded queries of clients that may have asked another node too.
    pub(crate) queries: Recent,
    /// The service names for which a client got no address.
    pub(crate) misses: Recent,
    /// Limits the queries that wait for an exchange with another node.
    pub(crate) relays: Arc<ConcurrencyLimit>,
    /// The addresses of other nodes at which no server answers relayed queries.
    pub(crate) silent_nodes: Mutex<BTreeSet<IpAddr>>,
    /// The number of queries that made the full path panic, which indicates a bug.
    pub(crate) panics: AtomicU64,
    /// Limits how many TCP queries run on the full path at once.
    pub(crate) full_path_permits: Arc<Semaphore>,
}

impl Shared {
    /// True if the client is in an allowed network, is a cluster node, or is in the service network's pools.
    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        covers(&self.allow, client) && self.public.load().as_ref().is_none_or(|zone| covers(&zone.trusted, client))
            || self.zone.load().has_node_at(client)
            || self.network.load().as_ref().is_some_and(|network| network.contains(client))
    }

    /// True if the quick path may answer this client: it is allowed, and its answers do not depend on its address.
    pub(crate) fn allows_quick(&self, client: Client) -> bool {
        self.allows(client.address)
            && self
                .network
                .load()
                .as_ref()
                .is_none_or(|network| !network.is_member(client) && !network.may_be_peer_s_member(client))
    }

    /// True if a name lies in the cluster's zone.
    fn is_internal(&self, name: &Name) -> bool {
        Fqdn::from_labels(name.iter()).within(self.zone.load().origin()).is_some()
    }

    /// True if the client's address lies in the service network's pools.
    pub(crate) fn is_from_pool(&self, client: Client) -> bool {
        self.network.load().as_ref().is_some_and(|network| network.contains(client.address))
    }

    /// The RA flag for answers that are not forwarded. Other nodes use it to find servers that resolve all names.
    pub(crate) fn offers_recursion(&self) -> bool {
        self.forwarder.get().is_some_and(|forwarder| forwarder.has_default())
    }

    /// True while queries stay in the kernel's queues, because the zone may be ready in a moment.
    pub(crate) fn is_holding(&self) -> bool {
        self.negatives_from.get().is_none() && Instant::now() < self.hold_until
    }

    /// True if the zone is ready to give a positive answer, or a negative one if `is_negative`.
    pub(crate) fn may_answer(&self, is_negative: bool, now: Instant) -> bool {
        self.negatives_from.get().is_some_and(|from| !is_negative || now >= *from)
    }
}

fn covers(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}

/// The source of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) address: IpAddr,
    /// The local address and port at which the message arrived.
    pub(crate) listener: IpAddr,
    pub(crate) port: u16,
    pub(crate) is_tcp: bool,
}

/// How to respond to a message.
pub(crate) enum Reply {
    /// Send this answer.
    Send(Vec<u8>),
    /// Forward the query to an upstream resolver.
    Forward(Box<ClientQuery>),
    /// Send nothing.
    Nothing,
}

/// The sections of an answer.
#[derive(Default)]
pub(crate) struct Sections {
    pub(crate) code: ResponseCode,
    pub(crate) authoritative: bool,
    pub(crate) authentic: bool,
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    pub(crate) additionals: Vec<Record>,
}

impl Sections {
    pub(crate) fn error(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    fn negative(code: ResponseCode, soa: &dunlin_names::Record) -> Self {
        let authorities = records::record(soa).into_iter().collect();
        Self { code, authoritative: true, authorities, ..Self::default() }
    }
}

/// A client's query and the constraints on its answer.
#[derive(Debug)]
pub(crate) struct ClientQuery {
    pub(crate) address: IpAddr,
    pub(crate) head: Metadata,
    pub(crate) query: Option<Query>,
    /// Set if the query had an OPT record: the DO flag, and the cookie for the answer.
    edns: Option<(bool, Option<Vec<u8>>)>,
    /// The maximum size of the answer in bytes.
    max_size: usize,
    pub(crate) offers_recursion: bool,
    /// The proxy's address, if a forwarded query asks for the name of an HTTP route.
    route_address: Option<Ipv4Addr>,
    /// True if another node has relayed the query.
    pub(crate) is_relayed: bool,
    /// True if a forwarded query is a container's.
    pub(crate) is_from_container: bool,
    /// The server that a forwarded query is relayed to, because its client runs on that node.
    pub(crate) first_server: Option<SocketAddr>,
}

/// Answers one message. A panic is caught and becomes SERVFAIL.
pub(crate) fn reply(shared: &Shared, message: &[u8], client: Client, rng: &mut Rng, tally: &Tally) -> Reply {
    let answer = std::panic::AssertUnwindSafe(|| handle(shared, message, client, rng, tally));
    std::panic::catch_unwind(answer).unwrap_or_else(|_| {
        add(&shared.panics);
        Reply::Send(header_only(message, ResponseCode::ServFail))
    })
}

fn handle(shared: &Shared, message: &[u8], client: Client, rng: &mut Rng, tally: &Tally) -> Reply {
    // Never answer a response, or two servers could loop forever.
    let Some(header) = message.get(..HEADER).filter(|header| header[2] & 0x80 == 0) else {
        add(&tally.ignored);
        return Reply::Nothing;
    };
    // Other opcodes are decoded only for their OPT record, which the reply must echo (RFC 6891 section 6.1.1).
    let is_query = header[2] & 0x78 == 0;
    let fail = |code: ResponseCode| {
        let code = if is_query { code } else { ResponseCode::NotImp };
        tally.count(0, u16::from(code));
        Reply::Send(header_only(message, code))
    };
    // Check the section counts before the decoder allocates for them: one question, no answers, a few other records.
    // UPDATE and NOTIFY may have more records, which are decoded one by one while there is data.
    let questions = u16::from_be_bytes([header[4], header[5]]);
    let has_others = header[6..9] != [0; 3] || header[9] > 1 || header[10] != 0 || header[11] > MAX_ADDITIONAL;
    if questions > 1 || is_query && has_others {
        return fail(ResponseCode::FormErr);
    }
    let Some(mut request) = decode(message) else { return fail(ResponseCode::FormErr) };
    // Only an IXFR query has an authority record: the client's SOA (RFC 1995 section 3).
    let is_ixfr = request.queries.first().is_some_and(|query| query.query_type() == RecordType::IXFR);
    if is_query && !request.authorities.is_empty() && !is_ixfr {
        return fail(ResponseCode::FormErr);
    }
    let is_allowed = shared.allows(client.address);
    let query = request.queries.pop();
    let zone = shared.public.load();
    // The cluster's zone may lie within the public one.
    let public = zone.as_deref().zip(query.as_ref()).filter(|(zone, query)| {
        is_query && zone.handles(client, query) && !(is_allowed && shared.is_internal(query.name()))
    });
    let public_answer = public.map(|(zone, query)| zone.answer(query, rng));
    let is_public = public_answer.is_some();
    // A LAN's client that asks for the public zone with recursion gets its answer, and is no resolver.
    if !is_allowed && covers(&shared.allow, client.address) && !(is_public && request.metadata.recursion_desired) {
        shared.refusals.record(client.address, is_public, Instant::now());
    }
    let (edns, max_size, early) = edns(shared, &request, client, is_allowed || is_public);
    // Resolvers distrust a name server that offers recursion, and scanners report it as open.
    let offers_recursion = shared.offers_recursion() && !is_public && (is_allowed || zone.is_none());
    let mut incoming = ClientQuery {
        address: client.address,
        head: request.metadata,
        query,
        edns,
        max_size,
        offers_recursion,
        route_address: None,
        is_relayed: request.edns.as_ref().is_some_and(|edns| edns.option(RELAYED.into()).is_some()),
        is_from_container: false,
        first_server: None,
    };
    let sections = match early {
        Some(code) => Sections::error(code),
        None if !is_query => Sections::error(ResponseCode::NotImp),
        None => match public_answer.or_else(|| sections(shared, &incoming, client, rng, tally)) {
            Some(sections) => sections,
            None => {
                if let Some(network) = shared.network.load().as_ref()
                    && let Some(query) = &incoming.query
                {
                    incoming.route_address = network.find_route_address(client, query.name());
                }
                if incoming.is_relayed {
                    // Only the queries of containers are relayed through the tunnel.
                    incoming.is_from_container = shared.is_from_pool(client);
                } else {
                    incoming.is_from_container = shared.is_from_container(client);
                    incoming.first_server = shared.find_first_server(client);
                }
                return Reply::Forward(Box::new(incoming));
            }
        },
    };
    let code = sections.code;
    match incoming.finish(sections, tally) {
        // A name that points into the header expands in the answer, which would amplify spoofed traffic.
        Some(bytes) if !is_allowed && !is_public && bytes.len() > message.len() => {
            Reply::Send(header_only(message, code))
        }
        Some(bytes) => Reply::Send(bytes),
        None => fail(ResponseCode::ServFail),
    }
}

type Edns = Option<(bool, Option<Vec<u8>>)>;

/// Processes a request's EDNS data. Returns the content of the answer's OPT record, the maximum answer size, and an
/// error that takes precedence over all others.
fn edns(shared: &Shared, request: &Message, client: Client, is_allowed: bool) -> (Edns, usize, Option<ResponseCode>) {
    let tcp = usize::from(u16::MAX);
    let Some(edns) = &request.edns else {
        return (None, if client.is_tcp { tcp } else { MIN_PAYLOAD.into() }, None);
    };
    let max_size = if client.is_tcp { tcp } else { edns.max_payload().clamp(MIN_PAYLOAD, MAX_PAYLOAD).into() };
    if edns.version() > 0 {
        return (Some((edns.flags().dnssec_ok, None)), max_size, Some(ResponseCode::BADVERS));
    }
    let cookie = match edns.option(EdnsCode::Cookie) {
        Some(EdnsOption::Unknown(_, bytes)) => match shared.cookies.verify(bytes, client.address) {
            CookieStatus::Malformed => return (Some((false, None)), max_size, Some(ResponseCode::FormErr)),
            // A disallowed client gets no cookie, so that the reply is no larger than its query.
            CookieStatus::Unverified(part) | CookieStatus::Verified(part) => is_allowed.then_some(part),
        },
        Some(_) | None => None,
    };
    let cookie = cookie.map(|part| shared.cookies.option(part, client.address));
    (Some((edns.flags().dnssec_ok, cookie)), max_size, None)
}

/// Builds the answer's sections, or returns `None` if the query must be forwarded.
fn sections(shared: &Shared, incoming: &ClientQuery, client: Client, rng: &mut Rng, tally: &Tally) -> Option<Sections> {
    let Some(query) = &incoming.query else {
        // A message without a question can only request a cookie (RFC 7873 section 5.4).
        let has_cookie = incoming.edns.as_ref().is_some_and(|(_, cookie)| cookie.is_some());
        return Some(Sections::error(if has_cookie { ResponseCode::NoError } else { ResponseCode::FormErr }));
    };
    if !shared.allows(client.address) {
        add(&tally.disallowed);
        return Some(Sections::error(ResponseCode::Refused));
    }
    match query.query_type() {
        RecordType::OPT => return Some(Sections::error(ResponseCode::FormErr)),
        // Zone transfers are not offered.
        RecordType::AXFR | RecordType::IXFR => return Some(Sections::error(ResponseCode::Refused)),
        _ => {}
    }
    if !matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) {
        return Some(Sections::error(ResponseCode::Refused));
    }
    let fqdn = Fqdn::from_labels(query.name().iter());
    let zone = shared.zone.load();
    let wanted = records::wanted(query.query_type());
    let Some((answer, may_forward)) = look_up(shared, &zone, client, &fqdn, wanted, rng) else {
        return Some(Sections::error(ResponseCode::ServFail));
    };
    let is_negative = matches!(answer, Answer::NoData(_) | Answer::NoName(_));
    if let Some(labels) = fqdn.within(zone.origin()) {
        if let [service, _stack] = labels {
            let mut lacks_ipv4 =
                || matches!(look_up(shared, &zone, client, &fqdn, QueryType::A, rng), Some((Answer::NoData(_), _)));
            shared.record_search(client, service, matches!(answer, Answer::NoData(_)) && lacks_ipv4());
        }
        if !shared.may_answer(is_negative, Instant::now()) {
            return Some(Sections::error(ResponseCode::ServFail));
        }
    }
    if matches!(answer, Answer::NotOurs)
        && !incoming.is_relayed
        && let Some(denial) = shared.stop_search(client, &fqdn)
    {
        return Some(denial);
    }
    Some(match answer {
        Answer::Found { answers, additional } => {
            let mut answers: Vec<Record> = answers.iter().filter_map(records::record).collect();
            // Use the query name in its original letter case, so that it compresses to a pointer.
            answers.iter_mut().for_each(|record| record.name = query.name().clone());
            let additionals = additional.iter().filter_map(records::record).collect();
            Sections { authoritative: true, answers, additionals, ..Sections::default() }
        }
        Answer::NoData(soa) => Sections::negative(ResponseCode::NoError, &soa),
        Answer::NoName(soa) => Sections::negative(ResponseCode::NXDomain, &soa),
        // Docker's DNS server also replies with SERVFAIL in an internal network.
        Answer::NotOurs if !may_forward => Sections::error(ResponseCode::ServFail),
        // Without RD a client gets no cached answers either, so it cannot learn what others queried.
        Answer::NotOurs if incoming.head.recursion_desired && shared.forwards_for(client) => return None,
        Answer::NotOurs => Sections::error(ResponseCode::Refused),
    })
}

/// The cluster's answer for this client, and whether its queries may be forwarded. `None` for an unknown container.
fn look_up(
    shared: &Shared,
    zone: &Zone,
    client: Client,
    name: &Fqdn,
    wanted: QueryType,
    rng: &mut Rng,
) -> Option<(Answer, bool)> {
    let outcome = match shared.network.load().as_ref() {
        Some(network) => network.answer(zone, client, name, wanted, rng),
        None if shared.pool_listener == Some(client.listener) => Outcome::UnknownAsker,
        None => Outcome::Other { may_forward: true },
    };
    match outcome {
        Outcome::Answer(answer) => Some((answer, false)),
        Outcome::Other { may_forward } => Some((zone.answer(name, wanted, rng), may_forward)),
        Outcome::UnknownAsker => None,
    }
}

impl ClientQuery {
    /// True if the client set the DO flag.
    pub(crate) fn wants_dnssec(&self) -> bool {
        self.edns.as_ref().is_some_and(|(dnssec_ok, _)| *dnssec_ok)
    }

    /// The question, and the flags that affect its answer.
    pub(crate) fn key(&self) -> Option<Key> {
        self.query.as_ref().map(|query| Key {
            name: query.name().to_lowercase(),
            kind: query.query_type(),
            wants_dnssec: self.wants_dnssec(),
            checking_disabled: self.head.checking_disabled,
        })
    }

    /// Replaces an upstream NXDOMAIN for the name of a route. A failure stays one, or a stack could take the name of a
    /// server on the LAN during each outage of DNS.
    pub(crate) fn fall_back_to_route(&self, upstream: Sections) -> Sections {
        let Some((address, query)) = self.route_address.zip(self.query.as_ref()) else { return upstream };
        if upstream.code != ResponseCode::NXDomain {
            return upstream;
        }
        // Other types get NODATA, because musl fails the whole lookup after an NXDOMAIN for AAAA.
        let mut sections = Sections { authoritative: true, ..Sections::default() };
        if matches!(query.query_type(), RecordType::A | RecordType::ANY) {
            sections.answers.push(Record::from_rdata(query.name().clone(), TTL, RData::A(A(address))));
        }
        sections
    }

    /// Encodes the answer within the client's size limit. Returns `None` if hickory cannot encode it.
    pub(crate) fn finish(&self, mut sections: Sections, tally: &Tally) -> Option<Vec<u8>> {
        let kind = self.query.as_ref().map_or(0, |query| u16::from(query.query_type()));
        tally.count(kind, u16::from(sections.code));
        let mut head = Metadata::response_from_request(&self.head);
        head.response_code = ResponseCode::from(0, sections.code.low());
        // This server knows only class IN, so it is not authoritative for class ANY (RFC 1035 section 6.2).
        let is_any_class = self.query.as_ref().is_some_and(|query| query.query_class() == DNSClass::ANY);
        head.authoritative = sections.authoritative && !is_any_class;
        head.authentic_data = sections.authentic;
        // Clear CD in authoritative answers (RFC 4035 section 3.1.6) and when recursion is not offered.
        head.checking_disabled &= self.offers_recursion && !sections.authoritative;
        head.recursion_available = self.offers_recursion;
        let opt = self.opt(sections.code);
        let max_size = u16::try_from(self.max_size.checked_sub(opt.len())?).ok()?;
        // Encode without a limit first, because hickory truncates a few bytes too early.
        let mut bytes = self.write(&head, &sections, u16::MAX)?;
        // An answer over 64 KiB is already truncated and has TC set.
        let fits = bytes.len() <= max_size.into() && bytes.get(2)? & 2 == 0;
        if !fits && !sections.additionals.is_empty() {
            // Additional records are dropped without setting TC (RFC 2181 section 9).
            sections.additionals.clear();
            bytes = self.write(&head, &sections, u16::MAX)?;
        }
        if bytes.len() > max_size.into() {
            bytes = self.write(&head, &sections, max_size)?;
        }
        if !opt.is_empty() {
            bytes.extend_from_slice(&opt);
            let count = u16::from_be_bytes([*bytes.get(10)?, *bytes.get(11)?]) + 1;
            bytes.get_mut(10..12)?.copy_from_slice(&count.to_be_bytes());
        }
        Some(bytes)
    }

    /// Encodes everything except the OPT record in at most `most` bytes. Sets TC if records do not fit.
    fn write(&self, head: &Metadata, sections: &Sections, most: u16) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(usize::from(MIN_PAYLOAD));
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(most);
        let asked = self.query.as_ref().map(Query::name).filter(|name| !name.is_root());
        let answers: Vec<_> = sections.answers.iter().map(|record| AnswerRecord { record, asked }).collect();
        let written = emit_message_parts(
            head,
            &mut self.query.iter(),
            &mut answers.iter(),
            &mut sections.authorities.iter(),
            &mut sections.additionals.iter(),
            None,
            None,
            &mut encoder,
        );
        // A record that did not fit leaves partial bytes in the buffer.
        let end = encoder.offset();
        bytes.truncate(end);
        written.ok().map(|_| bytes)
    }

    /// The answer's OPT record. It is empty if the query had none (RFC 6891 section 7).
    fn opt(&self, code: ResponseCode) -> Vec<u8> {
        let Some((dnssec_ok, cookie)) = &self.edns else { return Vec::new() };
        let mut opt = opt_head(code, *dnssec_ok).to_vec();
        let cookie = cookie.as_deref().map(|cookie| (u16::from(EdnsCode::Cookie), cookie));
        let echo = self.is_relayed.then_some((RELAYED, &[][..]));
        let length = |bytes: &[u8]| u16::try_from(bytes.len()).unwrap_or(0).to_be_bytes();
        let mut options = Vec::new();
        for (code, data) in cookie.into_iter().chain(echo) {
            options.extend_from_slice(&code.to_be_bytes());
            options.extend_from_slice(&length(data));
            options.extend_from_slice(data);
        }
        opt.extend_from_slice(&length(&options));
        opt.extend_from_slice(&options);
        opt
    }
}

/// An answer record that encodes its owner as a pointer to the query name. Hickory compresses only the first 120 names
/// of a message, so the records of a large service would not fit otherwise.
struct AnswerRecord<'a> {
    record: &'a Record,
    asked: Option<&'a Name>,
}

impl BinEncodable for AnswerRecord<'_> {
    fn emit(&self, encoder: &mut BinEncoder<'_>) -> Result<(), ProtoError> {
        let Self { record, asked } = self;
        if *asked != Some(&record.name) {
            return record.emit(encoder);
        }
        encoder.emit_u16(QUESTION)?;
        record.record_type().emit(encoder)?;
        record.dns_class.emit(encoder)?;
        encoder.emit_u32(record.ttl)?;
        let length = encoder.place::<u16>()?;
        record.data.emit(encoder)?;
        let written = u16::try_from(encoder.len_since_place(&length)).unwrap_or(u16::MAX);
        length.replace(encoder, written)
    }
}

/// The start of an OPT record, before the length of its options.
fn opt_head(code: ResponseCode, dnssec_ok: bool) -> [u8; 9] {
    let [high, low] = MAX_PAYLOAD.to_be_bytes();
    [0, 0, 41, high, low, code.high(), 0, u8::from(dnssec_ok) << 7, 0]
}

/// A header-only answer, for messages that are malformed, unsupported or from a disallowed client.
fn header_only(message: &[u8], code: ResponseCode) -> Vec<u8> {
    let mut out = vec![0; HEADER];
    if let (Some(from), [a, b, c, d, ..]) = (message.get(..4), &mut out[..]) {
        *a = from[0];
        *b = from[1];
        *c = 0x80 | (from[2] & 0x79);
        *d = code.low();
    }
    out
}

/// A truncated reply that redirects the client to TCP, or `None` unless the query has one plain question. It is never
/// larger than the query: header, question, and an empty OPT record if the query had one (RFC 6891 section 6.1.1).
pub(crate) fn redirect_to_tcp(message: &[u8]) -> Option<Vec<u8>> {
    let header = message.get(..HEADER).filter(|header| header[2] & 0xf8 == 0 && header[4..6] == [0, 1])?;
    let mut at = HEADER;
    while let label @ 1..64 = *message.get(at)? {
        at += 1 + usize::from(label);
    }
    let mut out = message.get(..at + 5).filter(|question| question[at] == 0)?.to_vec();
    out[2] = 0x82 | (header[2] & 1);
    out[3] = 0;
    out[6..HEADER].fill(0);
    if header[10..] != [0, 0]
        && let Some(opt) = opt_at(message)
    {
        let dnssec_ok = message.get(opt + 6).is_some_and(|flags| flags & 0x80 != 0);
        out.extend_from_slice(&opt_head(ResponseCode::NoError, dnssec_ok));
        out.extend_from_slice(&[0, 0]);
        out[11] = 1;
    }
    Some(out)
}

/// True if a message carries a cookie that this server issued to `from`.
pub(crate) fn has_valid_cookie(shared: &Shared, message: &[u8], from: IpAddr) -> bool {
    let is_plain = message.get(4..HEADER).is_some_and(|counts| *counts == [0, 1, 0, 0, 0, 0, 0, 1]);
    let read = || decode(message).filter(|read| read.metadata.message_type == MessageType::Query);
    let Some(read) = is_plain.then(|| std::panic::catch_unwind(read).ok().flatten()).flatten() else { return false };
    let option = read.edns.as_ref().and_then(|edns| edns.option(EdnsCode::Cookie));
    let Some(EdnsOption::Unknown(_, bytes)) = option else { return false };
    read.metadata.op_code == OpCode::Query && matches!(shared.cookies.verify(bytes, from), CookieStatus::Verified(_))
}
