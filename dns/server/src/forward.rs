//! Forwards queries for names outside the zone to upstream resolvers. It merges identical queries and caches answers.
//!
//! It is not a recursive resolver: it follows no delegations and does no DNSSEC validation. Names in the zone are never
//! forwarded. A probe detects resolvers that forward back to this server, and they are skipped to prevent a loop.

use std::collections::HashMap;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::Fqdn;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, Record, RecordType};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::cache::{Cache, CachedResponse, Key, STALE_TTL};
use crate::limits::{ConcurrencyLimit, Permit};
use crate::mmsg::{Peer, send_one};
use crate::reply::{ClientQuery, Sections};
use crate::resolver::{Resolver, SocketSource, Upstream};
use crate::tally::{Forwarded, Tally, add};
use crate::tcp::Reservation;

/// Maximum upstream lookups, waiting queries, and waiting queries per client. A lookup can take seconds to time out.
const MAX_FLIGHTS: usize = 1_024;
const MAX_WAITING: usize = 4_096;
const MAX_PER_CLIENT: usize = 512;
/// How long a client waits before it gets a stale answer (the client response timer of RFC 8767 section 5). It is below
/// one second, after which some clients try their next server.
const STALE_AFTER: Duration = Duration::from_millis(800);
/// Maximum upstream attempts per lookup.
const TRIES: usize = 3;
/// The delay before the next resolver is queried in parallel. Clients often time out after one second.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// The interval between loop probes, and a probe's timeout.
const PROBE_EVERY: Duration = Duration::from_secs(300);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between probes of a resolver that loops. A node's address loops until the firewall opens a service's
/// port 53 there, and workloads may have no other resolver meanwhile.
const PROBE_LOOP_EVERY: Duration = Duration::from_secs(5);
/// The label of the nonexistent name that a loop probe queries. If that query comes back here, the resolver loops.
const PROBE: &str = "dunlin-loop-probe";

/// The channel over which an answer returns to its client.
pub(crate) enum ReplyChannel {
    Udp(Arc<UdpSocket>, Box<Peer>),
    Tcp(Reservation),
}

impl ReplyChannel {
    fn fits(&mut self, length: usize) -> bool {
        match self {
            // The answer is already truncated to the client's payload size.
            Self::Udp(..) => true,
            Self::Tcp(reservation) => reservation.fits(length),
        }
    }

    fn send(self, bytes: Vec<u8>) {
        match self {
            Self::Udp(socket, peer) => {
                if let Err(error) = send_one(&socket, &bytes, &peer) {
                    tracing::debug!(%error, to = %peer.ip(), "a DNS answer could not be sent");
                }
            }
            Self::Tcp(reservation) => {
                let _unless_closed = reservation.send(bytes);
            }
        }
    }
}

/// A resolver's state for one zone. A resolver may loop for some zones and not for others.
#[derive(Debug)]
struct Member {
    resolver: Arc<Resolver>,
    /// The random number in its last loop probe.
    probe: AtomicU64,
    /// True if it forwards this zone's queries back to this server.
    loops: AtomicBool,
    /// True if its last loop probe has come back.
    has_probe_returned: AtomicBool,
    is_fallback: bool,
}

impl Member {
    fn is_healthy(&self, now: Instant) -> bool {
        !self.loops.load(Ordering::Relaxed) && self.resolver.is_healthy(now)
    }
}

/// The resolvers of one zone, or the default resolvers if `zone` is `None`.
#[derive(Debug)]
struct Group {
    zone: Option<Fqdn>,
    members: Vec<Arc<Member>>,
}

impl Group {
    /// The resolvers to query: those that do not loop, and fallbacks only if there are no others.
    fn usable(&self) -> Vec<&Arc<Resolver>> {
        let members = self.members.iter().filter(|member| !member.loops.load(Ordering::Relaxed));
        let (fallbacks, others): (Vec<_>, Vec<_>) = members.partition(|member| member.is_fallback);
        if others.is_empty() { fallbacks } else { others }.into_iter().map(|member| &member.resolver).collect()
    }

    /// True if a member's loop is expected, because fallbacks stand in for it.
    fn has_fallback_for(&self, member: &Member) -> bool {
        !member.is_fallback && self.members.iter().any(|other| other.is_fallback)
    }

    fn count_looping(&self) -> u64 {
        let looping = self.members.iter().filter(|member| member.loops.load(Ordering::Relaxed));
        looping.filter(|member| !self.has_fallback_for(member)).count() as u64
    }

    /// The name for a loop probe.
    fn probe(&self, number: u64) -> Option<Name> {
        let zone = self.zone.as_ref().map_or_else(String::new, ToString::to_string);
        Name::from_ascii(format!("{number:x}.{PROBE}.{zone}")).ok()
    }
}

#[derive(Default)]
struct State {
    cache: Cache,
    /// The clients that wait for each lookup, with their arrival times.
    flights: HashMap<Key, Vec<(ClientQuery, ReplyChannel, Instant, Permit)>>,
}

/// Groups resolvers by zone, longest zone first. Resolvers in `known` keep their health state.
fn group_by_zone(upstreams: &[Upstream], known: &[Group], sockets: Option<&Arc<dyn SocketSource>>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for upstream in upstreams {
        let zone = upstream.zone.as_deref().map(Fqdn::parse);
        let held =
            |group: &Group| group.members.iter().find(|member| member.resolver.address == upstream.address).cloned();
        let is_fallback = upstream.is_fallback;
        let member = known.iter().filter(|group| group.zone == zone).find_map(held);
        let member = member.filter(|member| member.is_fallback == is_fallback).unwrap_or_else(|| {
            let resolver = known.iter().find_map(held).map(|member| Arc::clone(&member.resolver));
            let resolver = resolver.unwrap_or_else(|| Arc::new(Resolver::new(upstream.address, sockets.cloned())));
            Arc::new(Member {
                resolver,
                probe: AtomicU64::new(0),
                loops: AtomicBool::new(false),
                has_probe_returned: AtomicBool::new(false),
                is_fallback,
            })
        });
        match groups.iter_mut().find(|group| group.zone == zone) {
            Some(group) => group.members.push(member),
            None => groups.push(Group { zone, members: vec![member] }),
        }
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.zone.as_ref().map_or(0, |zone| zone.labels().len())));
    groups
}

/// The group with the longest zone that contains `name`, if any.
fn group_of<'a>(groups: &'a [Group], name: &Fqdn) -> Option<&'a Group> {
    groups.iter().find(|group| group.zone.as_ref().is_none_or(|zone| name.within(zone).is_some()))
}

/// Forwards queries to a set of upstream resolvers and caches their answers.
pub(crate) struct Forwarder {
    /// Sorted by zone, longest first.
    groups: ArcSwap<Vec<Group>>,
    /// Notified when new resolvers need a loop probe.
    has_new: Arc<Notify>,
    state: Mutex<State>,
    waiting: Arc<ConcurrencyLimit>,
    rng: Mutex<Rng>,
    pub(crate) runtime: Handle,
    tally: Arc<Tally>,
    hits: AtomicU64,
    misses: AtomicU64,
    stale: AtomicU64,
    failed: AtomicU64,
}

impl Forwarder {
    /// Creates the forwarder and starts its loop probes. Needs a tokio runtime.
    pub(crate) fn start(upstreams: &[Upstream], seed: Seed, tally: Arc<Tally>) -> Arc<Self> {
        Self::start_for_client(upstreams, None, seed, tally)
    }

    /// Starts the forwarder of one client, whose resolvers may need sockets of that client.
    pub(crate) fn start_for_client(
        upstreams: &[Upstream],
        sockets: Option<&Arc<dyn SocketSource>>,
        seed: Seed,
        tally: Arc<Tally>,
    ) -> Arc<Self> {
        let forwarder = Arc::new(Self {
            groups: ArcSwap::from_pointee(group_by_zone(upstreams, &[], sockets)),
            has_new: Arc::default(),
            state: Mutex::default(),
            waiting: ConcurrencyLimit::new(MAX_WAITING, MAX_PER_CLIENT),
            rng: Mutex::new(seed.rng()),
            runtime: Handle::current(),
            tally,
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            stale: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        });
        forwarder.runtime.spawn(watch_for_loops(Arc::downgrade(&forwarder)));
        forwarder
    }

    fn draw(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    /// Replaces the resolvers and clears the cache, because another network may resolve names differently.
    pub(crate) fn set_upstreams(&self, upstreams: &[Upstream]) {
        self.groups.store(Arc::new(group_by_zone(upstreams, &self.groups.load(), None)));
        self.state.lock().cache = Cache::default();
        self.has_new.notify_one();
    }

    /// True if a resolver is configured for `name`.
    pub(crate) fn handles(&self, name: &Fqdn) -> bool {
        group_of(&self.groups.load(), name).is_some()
    }

    /// True if a default resolver is configured, so that every name can be forwarded.
    pub(crate) fn has_default(&self) -> bool {
        self.groups.load().iter().any(|group| group.zone.is_none())
    }

    /// The forwarder's counters.
    pub(crate) fn sum(&self) -> Forwarded {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let now = Instant::now();
        let groups = self.groups.load();
        let members = || groups.iter().flat_map(|group| &group.members);
        Forwarded {
            hits: read(&self.hits),
            misses: read(&self.misses),
            stale: read(&self.stale),
            failed: read(&self.failed),
            cached: self.state.lock().cache.len() as u64,
            healthy: members().filter(|member| member.is_healthy(now)).count() as u64,
            resolvers: members().count() as u64,
            looping: groups.iter().map(Group::count_looping).sum(),
        }
    }

    /// Handles a query. The answer is sent over `channel`, immediately or after an upstream lookup.
    pub(crate) fn submit(self: &Arc<Self>, mut incoming: ClientQuery, channel: ReplyChannel) {
        let Some(key) = incoming.key() else { return };
        let now = Instant::now();
        if self.is_own_probe(&key.name) || !self.handles(&Fqdn::from_labels(key.name.iter())) {
            return self.respond(&incoming, channel, Sections::error(ResponseCode::Refused), now);
        }
        // Recursion is available for this name, even if it is not for others.
        incoming.offers_recursion = true;
        let mut state = self.state.lock();
        if let Some(cached) = state.cache.fresh(&key, now) {
            drop(state);
            add(&self.hits);
            let sections = cached_sections(&cached, &incoming, now, None);
            return self.respond(&incoming, channel, sections, now);
        }
        if let Some(cached) = state.cache.stale_after_failure(&key, now) {
            drop(state);
            add(&self.stale);
            let sections = cached_sections(&cached, &incoming, now, Some(STALE_TTL));
            return self.respond(&incoming, channel, sections, now);
        }
        let is_new = !state.flights.contains_key(&key);
        let has_room = !is_new || state.flights.len() < MAX_FLIGHTS;
        let Some(permit) = Permit::take(&self.waiting, incoming.address).filter(|_| has_room) else {
            let stale = state.cache.stale(&key, now);
            drop(state);
            add(if stale.is_some() { &self.stale } else { &self.failed });
            let failure = || Sections::error(ResponseCode::ServFail);
            let sections = stale.map_or_else(failure, |stale| cached_sections(&stale, &incoming, now, Some(STALE_TTL)));
            return self.respond(&incoming, channel, sections, now);
        };
        state.flights.entry(key.clone()).or_default().push((incoming, channel, now, permit));
        drop(state);
        if is_new {
            add(&self.misses);
            let mut flight = Flight { forwarder: Arc::clone(self), key, has_ended: false };
            self.runtime.spawn(async move { flight.run().await });
        }
    }

    /// Encodes and sends the answer to a query that arrived at `since`.
    pub(crate) fn respond(
        &self,
        incoming: &ClientQuery,
        mut channel: ReplyChannel,
        sections: Sections,
        since: Instant,
    ) {
        let sections = incoming.fall_back_to_route(sections);
        let whole = incoming.finish(sections, &self.tally).filter(|bytes| channel.fits(bytes.len()));
        // A TCP client with a full backlog gets SERVFAIL, which always fits the space reserved for its query.
        let failure = || incoming.finish(Sections::error(ResponseCode::ServFail), &self.tally);
        if let Some(bytes) = whole.or_else(failure) {
            channel.send(bytes);
            self.tally.forwarded_times.add(since.elapsed(), 1);
        }
    }

    /// True if `name` is one of this forwarder's loop probes. If so, marks the probed resolver as looping.
    fn is_own_probe(&self, name: &Name) -> bool {
        let mut labels = name.iter();
        let number = labels.next().unwrap_or_default();
        let mark = labels.next().unwrap_or_default();
        let number = std::str::from_utf8(number).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        let Some(number) = number.filter(|number| mark == PROBE.as_bytes() && *number != 0) else { return false };
        let zone = Fqdn::from_labels(labels);
        let groups = self.groups.load();
        let is_zone = |group: &&Group| group.zone.as_ref().map_or(&[][..], Fqdn::labels) == zone.labels();
        let Some(group) = groups.iter().find(is_zone) else { return false };
        let asked = group.members.iter().find(|member| member.probe.load(Ordering::Relaxed) == number);
        let Some(member) = asked else { return false };
        member.has_probe_returned.store(true, Ordering::Relaxed);
        if !member.loops.swap(true, Ordering::Relaxed) {
            let resolver = member.resolver.address;
            if group.has_fallback_for(member) {
                tracing::debug!(%resolver, %zone, "resolver forwards back to this node; using its fallbacks");
            } else {
                tracing::error!(%resolver, %zone, "forwarding loop: skipping this resolver; see `dunlin doctor`");
            }
        }
        true
    }

    /// Queries the resolvers, healthy ones first. Returns the first answer, or else the last error response, if any. A
    /// slow resolver may still answer while the next is queried. None is retried until all have failed.
    async fn fetch(&self, groups: &[Group], key: &Key) -> Option<CachedResponse> {
        let group = group_of(groups, &Fqdn::from_labels(key.name.iter()))?;
        let now = Instant::now();
        let mut order = group.usable();
        order.sort_by_key(|resolver| !resolver.is_healthy(now));
        let most = TRIES.min(order.len() * 2);
        let mut asked = 0;
        let mut under_way = JoinSet::new();
        let mut failure = None;
        loop {
            if asked < most && (asked < order.len() || under_way.is_empty()) {
                let resolver = Arc::clone(order[asked % order.len()]);
                let key = key.clone();
                let id = u16::try_from(self.draw() & 0xffff).unwrap_or(0);
                under_way.spawn(async move { resolver.query(&key, id).await });
                asked += 1;
            }
            let ended = tokio::select! {
                ended = under_way.join_next() => ended,
                () = tokio::time::sleep(NEXT_AFTER), if asked < most.min(order.len()) => continue,
            };
            let Some(ended) = ended else { return failure };
            let Some((message, bytes)) = ended.ok().flatten() else { continue };
            let cached = CachedResponse::new(message, bytes, Instant::now());
            if cached.is_answer() {
                // Let the other attempts finish, so that they update their resolvers' health.
                under_way.detach_all();
                return Some(cached);
            }
            failure = Some(cached);
        }
    }
}

/// An upstream lookup in progress. Its entry in `flights` is removed even if the task is dropped.
struct Flight {
    forwarder: Arc<Forwarder>,
    key: Key,
    /// True once its entry is removed. A later entry with the same key belongs to another lookup.
    has_ended: bool,
}

impl Flight {
    async fn run(&mut self) {
        let forwarder = &self.forwarder;
        let groups = forwarder.groups.load_full();
        let mut fetch = std::pin::pin!(forwarder.fetch(&groups, &self.key));
        let cached = match tokio::time::timeout(STALE_AFTER, &mut fetch).await {
            Ok(cached) => cached,
            Err(_) => {
                self.serve_stale();
                fetch.await
            }
        };
        let cached = cached.map(Arc::new);
        let now = Instant::now();
        let mut state = forwarder.state.lock();
        let stale = match cached.as_deref() {
            Some(cached) if cached.is_answer() => None,
            _ => state.cache.stale(&self.key, now),
        };
        if stale.is_some() {
            state.cache.record_failure(&self.key, now);
        }
        // If the resolvers changed in the meantime, the response is served but not cached.
        if let Some(cached) = cached.as_ref().filter(|_| Arc::ptr_eq(&groups, &forwarder.groups.load())) {
            state.cache.put(self.key.clone(), Arc::clone(cached));
        }
        let waiting = state.flights.remove(&self.key).unwrap_or_default();
        self.has_ended = true;
        drop(state);
        for (incoming, channel, since, _permit) in waiting {
            let sections = match (&stale, &cached) {
                (Some(stale), _) => {
                    add(&forwarder.stale);
                    cached_sections(stale, &incoming, now, Some(STALE_TTL))
                }
                (None, Some(cached)) => cached_sections(cached, &incoming, now, None),
                (None, None) => {
                    add(&forwarder.failed);
                    Sections::error(ResponseCode::ServFail)
                }
            };
            forwarder.respond(&incoming, channel, sections, since);
        }
    }

    /// Serves the stale answer, if there is one, to the waiting clients and to later ones, because the lookup is slow.
    fn serve_stale(&self) {
        let forwarder = &self.forwarder;
        let now = Instant::now();
        let mut state = forwarder.state.lock();
        let Some(stale) = state.cache.stale(&self.key, now) else { return };
        state.cache.record_failure(&self.key, now);
        let waiting = state.flights.get_mut(&self.key).map(std::mem::take).unwrap_or_default();
        drop(state);
        for (incoming, channel, since, _permit) in waiting {
            add(&forwarder.stale);
            let sections = cached_sections(&stale, &incoming, now, Some(STALE_TTL));
            forwarder.respond(&incoming, channel, sections, since);
        }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        if !self.has_ended {
            self.forwarder.state.lock().flights.remove(&self.key);
        }
    }
}

/// Builds an answer from a cached response. Its TTLs are reduced by its age, or replaced by `ttl`.
pub(crate) fn cached_sections(
    cached: &CachedResponse,
    incoming: &ClientQuery,
    now: Instant,
    ttl: Option<u32>,
) -> Sections {
    let age = u32::try_from(now.saturating_duration_since(cached.at).as_secs()).unwrap_or(u32::MAX);
    let question = incoming.query.as_ref().map(|query| query.name());
    let aged = |records: &[Record]| {
        let aged = records.iter().filter(|record| record.record_type() != RecordType::OPT).map(|record| {
            let mut record = record.clone();
            record.ttl = ttl.unwrap_or_else(|| record.ttl.saturating_sub(age));
            if let Some(name) = question.filter(|name| **name == record.name) {
                record.name = name.clone();
            }
            record
        });
        aged.collect()
    };
    let message = &cached.message;
    Sections {
        code: message.response_code,
        authoritative: false,
        // Set AD only for clients that set AD or DO (RFC 6840 section 5.7).
        authentic: message.authentic_data && (incoming.head.authentic_data || incoming.wants_dnssec()),
        answers: aged(&message.answers),
        authorities: aged(&message.authorities),
        additionals: aged(&message.additionals),
    }
}

/// Periodically sends each resolver a loop probe, until the forwarder is dropped.
async fn watch_for_loops(forwarder: Weak<Forwarder>) {
    let mut probe_all_at = Instant::now();
    loop {
        let Some(held) = forwarder.upgrade() else { return };
        let probes_all = Instant::now() >= probe_all_at;
        if probes_all {
            probe_all_at = Instant::now() + PROBE_EVERY;
        }
        let mut probes = Vec::new();
        let groups = held.groups.load_full();
        for (group, member) in groups.iter().flat_map(|group| group.members.iter().map(move |member| (group, member))) {
            if !probes_all && !member.loops.load(Ordering::Relaxed) {
                continue;
            }
            let number = held.draw() | 1;
            let id = u16::try_from(held.draw() & 0xffff).unwrap_or(0);
            let Some(name) = group.probe(number) else { continue };
            member.probe.store(number, Ordering::Relaxed);
            member.has_probe_returned.store(false, Ordering::Relaxed);
            let key = Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false };
            let member = Arc::clone(member);
            probes.push(tokio::spawn(async move {
                let _ignored = tokio::time::timeout(PROBE_TIMEOUT, member.resolver.query(&key, id)).await;
                if !member.has_probe_returned.load(Ordering::Relaxed) && member.loops.swap(false, Ordering::Relaxed) {
                    tracing::info!(resolver = %member.resolver.address, "resolver no longer forwards back here");
                }
            }));
        }
        let has_new = Arc::clone(&held.has_new);
        drop(held);
        for probe in probes {
            let _ended = probe.await;
        }
        if tokio::time::timeout(PROBE_LOOP_EVERY, has_new.notified()).await.is_ok() {
            probe_all_at = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use dunlin_names::Zone;
    use hickory_proto::op::{Message, MessageType, OpCode, Query};
    use hickory_proto::rr::{RData, rdata};
    use tokio::sync::{Semaphore, mpsc};

    use super::*;
    use crate::reply::{Client, Reply, Shared, reply};

    fn key(name: &str) -> Key {
        let name = Name::from_ascii(name).unwrap();
        Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false }
    }

    /// A forwarder to one resolver, and the server state that uses it.
    fn forwarding(address: SocketAddr, rng: &mut Rng) -> (Arc<Forwarder>, Shared) {
        let forwarder =
            Forwarder::start(&[Upstream { zone: None, address, is_fallback: false }], Seed(1), Arc::default());
        let shared = crate::tests::paths::shared(Zone::new("dunlin.internal", "c", 1), rng);
        assert!(shared.forwarder.set(Arc::clone(&forwarder)).is_ok());
        (forwarder, shared)
    }

    fn asker(shared: &Shared, rng: &mut Rng, name: &str, from: usize) -> ClientQuery {
        let mut message = Message::new(1, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        let client = Client {
            address: [10, 0, 0, u8::try_from(from).unwrap()].into(),
            listener: crate::tests::paths::LOOPBACK,
            port: 53,
            is_tcp: true,
        };
        match reply(shared, &message.to_vec().unwrap(), client, rng, &Tally::default()) {
            Reply::Forward(incoming) => *incoming,
            Reply::Send(_) | Reply::Nothing => panic!("{name} is not forwarded"),
        }
    }

    #[tokio::test]
    async fn query_arriving_just_after_an_identical_lookup_is_answered() {
        // The resolver sends a negative answer without an SOA, which is not cached.
        let resolver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut rng = Seed(2).rng();
        let (forwarder, shared) = forwarding(resolver.local_addr().unwrap(), &mut rng);
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = resolver.recv_from(&mut buffer).await {
                buffer[2] |= 0x80;
                let _gone = resolver.send_to(&buffer[..length], from).await;
            }
        });
        let (answers, mut replies) = mpsc::channel(1);
        let backlog = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let channel = ReplyChannel::Tcp(Reservation::take(&backlog, &answers).await.unwrap());
        drop(answers);
        let mut flight = Flight { forwarder: Arc::clone(&forwarder), key: key("a.example."), has_ended: false };
        flight.run().await;
        forwarder.submit(asker(&shared, &mut rng, "a.example.", 1), channel);
        drop(flight);
        let (bytes, _room) = replies.recv().await.expect("an answer");
        assert_eq!(Message::from_vec(&bytes).unwrap().response_code, ResponseCode::NoError);
    }

    /// The test does not yield between queries, so no lookup completes.
    #[tokio::test]
    async fn stale_answer_is_served_when_too_many_queries_wait() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut rng = Seed(2).rng();
        let (forwarder, shared) = forwarding(silent.local_addr().unwrap(), &mut rng);
        let (answers, mut replies) = mpsc::channel(1);
        let backlog = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let mut channels = Vec::new();
        for _ in 0..MAX_WAITING + 2 {
            channels.push(ReplyChannel::Tcp(Reservation::take(&backlog, &answers).await.unwrap()));
        }
        let mut old = Message::new(1, MessageType::Response, OpCode::Query);
        let address = RData::A(rdata::A::new(192, 0, 2, 1));
        old.add_answer(Record::from_rdata(Name::from_ascii("old.example.").unwrap(), 1, address.clone()));
        let old = Arc::new(CachedResponse::new(old, 50, Instant::now() - Duration::from_secs(10)));
        forwarder.state.lock().cache.put(key("old.example."), old);
        let clients = MAX_WAITING / MAX_PER_CLIENT;
        for from in 0..clients {
            for channel in channels.drain(..MAX_PER_CLIENT) {
                forwarder.submit(asker(&shared, &mut rng, "new.example.", from), channel);
            }
            assert!(replies.try_recv().is_err(), "all of them wait");
            // The first round reaches the per-client limit, and the last one the global limit.
            let late = if from == 0 { 0 } else { clients };
            if from == 0 || from + 1 == clients {
                forwarder.submit(asker(&shared, &mut rng, "old.example.", late), channels.pop().unwrap());
                let (bytes, _room) = replies.try_recv().unwrap();
                assert_eq!(Message::from_vec(&bytes).unwrap().answers[0].data, address);
            }
        }
    }
}
