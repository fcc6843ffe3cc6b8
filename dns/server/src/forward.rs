//! Names of other zones: asked of resolvers that others run, once for all who ask at the same time, and kept.
//!
//! It forwards, it does not resolve: no delegation is followed and nothing is validated. Our own zone is never asked
//! elsewhere. A resolver that asks us what we ask it is found by a probe and left out: the loop would feed itself.

use std::collections::HashMap;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::Fqdn;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, Record, RecordType};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::cache::{Cache, Kept, Key, STALE_TTL};
use crate::gate::{Place, Places};
use crate::mmsg::{Peer, send_one};
use crate::reply::{Asker, Sections};
use crate::resolver::{Resolver, Upstream};
use crate::tally::{Forwarded, Tally, add};
use crate::tcp::Room;

/// Questions under way, askers of all of them, and those from one client: names whose servers are silent take seconds each.
const MOST_FLIGHTS: usize = 1_024;
const MOST_WAITING: usize = 4_096;
const MOST_OF_ONE: usize = 512;
/// How long clients wait for a better answer than an old one (the client response timer of RFC 8767 section 5): less than
/// the second after which impatient ones ask their next server.
const CLIENTS_WAIT: Duration = Duration::from_millis(800);
/// How often resolvers are asked for one question.
const TRIES: usize = 3;
/// The next one is asked too if those before said nothing for so long: who asks us has a patience of its own, often of a second.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// Between two looks for loops, and for a loop to show.
const PROBE_EVERY: Duration = Duration::from_secs(300);
const PROBE_PATIENCE: Duration = Duration::from_secs(2);
/// Stands in the zone that a resolver is asked for, where no such name exists; that we are asked for it at all says who asks.
const PROBE: &str = "dunlin-loop-probe";

/// How an answer gets to who asked.
pub(crate) enum Way {
    Udp(Arc<UdpSocket>, Box<Peer>),
    Tcp(Room),
}

impl Way {
    fn fits(&mut self, length: usize) -> bool {
        match self {
            // What the client takes is known, and was kept to.
            Self::Udp(..) => true,
            Self::Tcp(room) => room.fits(length),
        }
    }

    fn send(self, bytes: Vec<u8>) {
        match self {
            Self::Udp(socket, peer) => {
                if let Err(error) = send_one(&socket, &bytes, &peer) {
                    tracing::debug!(%error, to = %peer.ip(), "a DNS answer could not be sent");
                }
            }
            Self::Tcp(room) => {
                let _unless_it_is_gone = room.send(bytes);
            }
        }
    }
}

/// A resolver as it is asked for one zone: it may ask us back for some zones, and not for others.
#[derive(Debug)]
struct Member {
    resolver: Arc<Resolver>,
    /// What it was last asked to tell a loop by.
    probe: AtomicU64,
    /// It asks us what we ask it.
    loops: AtomicBool,
    is_fallback: bool,
}

impl Member {
    fn is_healthy(&self, now: Instant) -> bool {
        !self.loops.load(Ordering::Relaxed) && self.resolver.is_healthy(now)
    }
}

/// Resolvers for a zone, or for all that no other group takes.
#[derive(Debug)]
struct Group {
    zone: Option<Fqdn>,
    members: Vec<Arc<Member>>,
}

impl Group {
    /// The resolvers to ask: those that do not loop, and fallbacks only if there are no others.
    fn usable(&self) -> Vec<&Arc<Resolver>> {
        let members = self.members.iter().filter(|member| !member.loops.load(Ordering::Relaxed));
        let (fallbacks, others): (Vec<_>, Vec<_>) = members.partition(|member| member.is_fallback);
        if others.is_empty() { fallbacks } else { others }.into_iter().map(|member| &member.resolver).collect()
    }

    /// The name by which a loop is told.
    fn probe(&self, number: u64) -> Option<Name> {
        let zone = self.zone.as_ref().map_or_else(String::new, ToString::to_string);
        Name::from_ascii(format!("{number:x}.{PROBE}.{zone}")).ok()
    }
}

#[derive(Default)]
struct State {
    cache: Cache,
    /// Who waits for what, and since when.
    flights: HashMap<Key, Vec<(Asker, Way, Instant, Place)>>,
}

/// Resolvers by zone, the longest zones first; who was asked before keeps how it fared.
fn grouped(upstreams: &[Upstream], known: &[Group]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for upstream in upstreams {
        let zone = upstream.zone.as_deref().map(Fqdn::parse);
        let held =
            |group: &Group| group.members.iter().find(|member| member.resolver.address == upstream.address).cloned();
        let is_fallback = upstream.is_fallback;
        let member = known.iter().filter(|group| group.zone == zone).find_map(held);
        let member = member.filter(|member| member.is_fallback == is_fallback).unwrap_or_else(|| {
            let resolver = known.iter().find_map(held).map(|member| Arc::clone(&member.resolver));
            let resolver = resolver.unwrap_or_else(|| Arc::new(Resolver::new(upstream.address)));
            Arc::new(Member { resolver, probe: AtomicU64::new(0), loops: AtomicBool::new(false), is_fallback })
        });
        match groups.iter_mut().find(|group| group.zone == zone) {
            Some(group) => group.members.push(member),
            None => groups.push(Group { zone, members: vec![member] }),
        }
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.zone.as_ref().map_or(0, |zone| zone.labels().len())));
    groups
}

/// The resolvers for a name; none if all are for other zones.
fn group_of<'a>(groups: &'a [Group], name: &Fqdn) -> Option<&'a Group> {
    groups.iter().find(|group| group.zone.as_ref().is_none_or(|zone| name.within(zone).is_some()))
}

/// The forwarder.
pub(crate) struct Forwarder {
    /// The longest zones first.
    groups: ArcSwap<Vec<Group>>,
    /// There are resolvers that were not looked at for loops yet.
    has_new: Arc<Notify>,
    state: Mutex<State>,
    waiting: Arc<Places>,
    rng: Mutex<Rng>,
    runtime: Handle,
    tally: Arc<Tally>,
    hits: AtomicU64,
    misses: AtomicU64,
    stale: AtomicU64,
    failed: AtomicU64,
}

impl Forwarder {
    /// Begins to forward, and to look for loops. Only within a tokio runtime.
    pub(crate) fn start(upstreams: &[Upstream], seed: Seed, tally: Arc<Tally>) -> Arc<Self> {
        let forwarder = Arc::new(Self {
            groups: ArcSwap::from_pointee(grouped(upstreams, &[])),
            has_new: Arc::default(),
            state: Mutex::default(),
            waiting: Places::new(MOST_WAITING, MOST_OF_ONE),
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

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn draw(&self) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    /// Asks these from now on, and no others. What those before said is forgotten: another network has other names.
    pub(crate) fn ask_others(&self, upstreams: &[Upstream]) {
        self.groups.store(Arc::new(grouped(upstreams, &self.groups.load())));
        self.state().cache = Cache::default();
        self.has_new.notify_one();
    }

    /// There is somebody to ask for this name.
    pub(crate) fn takes(&self, name: &Fqdn) -> bool {
        group_of(&self.groups.load(), name).is_some()
    }

    /// There is somebody to ask for all names.
    pub(crate) fn takes_all(&self) -> bool {
        self.groups.load().iter().any(|group| group.zone.is_none())
    }

    /// What was done so far.
    pub(crate) fn sum(&self) -> Forwarded {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (now, groups) = (Instant::now(), self.groups.load());
        let members = || groups.iter().flat_map(|group| &group.members);
        Forwarded {
            hits: read(&self.hits),
            misses: read(&self.misses),
            stale: read(&self.stale),
            failed: read(&self.failed),
            cached: self.state().cache.len() as u64,
            healthy: members().filter(|member| member.is_healthy(now)).count() as u64,
            resolvers: members().count() as u64,
        }
    }

    /// Takes a question; its answer goes the given way, at once or later.
    pub(crate) fn ask(self: &Arc<Self>, mut asker: Asker, way: Way) {
        let Some(query) = &asker.query else { return };
        let key = Key {
            name: query.name().to_lowercase(),
            kind: query.query_type(),
            wants_dnssec: asker.wants_dnssec(),
            checking_disabled: asker.head.checking_disabled,
        };
        let now = Instant::now();
        if self.is_own_probe(&key.name) || !self.takes(&Fqdn::from_labels(key.name.iter())) {
            return self.tell(&asker, way, Sections::error(ResponseCode::Refused), now);
        }
        // For this name there is, whoever is asked for others.
        asker.offers_recursion = true;
        let mut state = self.state();
        if let Some(kept) = state.cache.fresh(&key, now) {
            drop(state);
            add(&self.hits);
            let sections = told(&kept, &asker, now, None);
            return self.tell(&asker, way, sections, now);
        }
        if let Some(kept) = state.cache.excused(&key, now) {
            drop(state);
            add(&self.stale);
            let sections = told(&kept, &asker, now, Some(STALE_TTL));
            return self.tell(&asker, way, sections, now);
        }
        let is_new = !state.flights.contains_key(&key);
        let has_room = !is_new || state.flights.len() < MOST_FLIGHTS;
        let Some(place) = Place::take(&self.waiting, asker.address).filter(|_| has_room) else {
            let stale = state.cache.stale(&key, now);
            drop(state);
            add(if stale.is_some() { &self.stale } else { &self.failed });
            let failure = || Sections::error(ResponseCode::ServFail);
            let sections = stale.map_or_else(failure, |stale| told(&stale, &asker, now, Some(STALE_TTL)));
            return self.tell(&asker, way, sections, now);
        };
        state.flights.entry(key.clone()).or_default().push((asker, way, now, place));
        drop(state);
        if is_new {
            add(&self.misses);
            let mut flight = Flight { forwarder: Arc::clone(self), key, has_ended: false };
            self.runtime.spawn(async move { flight.run().await });
        }
    }

    fn tell(&self, asker: &Asker, mut way: Way, sections: Sections, since: Instant) {
        let whole = asker.finish(sections, &self.tally).filter(|bytes| way.fits(bytes.len()));
        // Who leaves long answers unread gets a short one: each question has room for that.
        let failure = || asker.finish(Sections::error(ResponseCode::ServFail), &self.tally);
        if let Some(bytes) = whole.or_else(failure) {
            way.send(bytes);
            self.tally.forwarded_times.add(since.elapsed(), 1);
        }
    }

    /// The name is one that we asked a resolver to tell a loop by.
    fn is_own_probe(&self, name: &Name) -> bool {
        let mut labels = name.iter();
        let (number, mark) = (labels.next().unwrap_or_default(), labels.next().unwrap_or_default());
        let number = std::str::from_utf8(number).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        let Some(number) = number.filter(|number| mark == PROBE.as_bytes() && *number != 0) else { return false };
        let (zone, groups) = (Fqdn::from_labels(labels), self.groups.load());
        let is_zone = |group: &&Group| group.zone.as_ref().map_or(&[][..], Fqdn::labels) == zone.labels();
        let members = || groups.iter().filter(is_zone).flat_map(|group| &group.members);
        let asked = members().find(|member| member.probe.load(Ordering::Relaxed) == number);
        if let Some(member) = asked
            && !member.loops.swap(true, Ordering::Relaxed)
        {
            let resolver = member.resolver.address;
            if !member.is_fallback && members().any(|other| other.is_fallback) {
                tracing::debug!(%resolver, %zone, "this resolver forwards back to us; its fallbacks are asked");
            } else {
                tracing::error!(%resolver, %zone,
                    "this resolver asks us what we ask it for this zone: it is left out there; make it forward only our zone to us");
            }
        }
        asked.is_some()
    }

    /// Asks the resolvers for a name, the healthy ones first; the first answer, a failure that one of them told, or none. Who is
    /// silent may still answer while the next is asked; nobody is asked twice before all have failed.
    async fn fetch(&self, groups: &[Group], key: &Key) -> Option<Kept> {
        let group = group_of(groups, &Fqdn::from_labels(key.name.iter()))?;
        let now = Instant::now();
        let mut order = group.usable();
        order.sort_by_key(|resolver| !resolver.is_healthy(now));
        let most = TRIES.min(order.len() * 2);
        let (mut asked, mut under_way, mut failure) = (0, JoinSet::new(), None);
        loop {
            if asked < most && (asked < order.len() || under_way.is_empty()) {
                let (resolver, key) = (Arc::clone(order[asked % order.len()]), key.clone());
                let id = u16::try_from(self.draw() & 0xffff).unwrap_or(0);
                under_way.spawn(async move { resolver.ask(&key, id).await });
                asked += 1;
            }
            let ended = tokio::select! {
                ended = under_way.join_next() => ended,
                () = tokio::time::sleep(NEXT_AFTER), if asked < most.min(order.len()) => continue,
            };
            let Some(ended) = ended else { return failure };
            let Some((message, bytes)) = ended.ok().flatten() else { continue };
            let kept = Kept::new(message, bytes, Instant::now());
            if kept.is_answer() {
                // How the others fare is still of interest.
                under_way.detach_all();
                return Some(kept);
            }
            failure = Some(kept);
        }
    }
}

/// A question under way. Whatever happens, its askers are answered and its place is free afterwards.
struct Flight {
    forwarder: Arc<Forwarder>,
    key: Key,
    /// It has given its place back: who waits there now waits for another.
    has_ended: bool,
}

impl Flight {
    async fn run(&mut self) {
        let forwarder = &self.forwarder;
        let groups = forwarder.groups.load_full();
        let mut fetch = std::pin::pin!(forwarder.fetch(&groups, &self.key));
        let kept = match tokio::time::timeout(CLIENTS_WAIT, &mut fetch).await {
            Ok(kept) => kept,
            Err(_) => {
                self.tell_old();
                fetch.await
            }
        };
        let kept = kept.map(Arc::new);
        let now = Instant::now();
        let mut state = forwarder.state();
        let stale = match kept.as_deref() {
            Some(kept) if kept.is_answer() => None,
            _ => state.cache.stale(&self.key, now),
        };
        if stale.is_some() {
            state.cache.failed(&self.key, now);
        }
        // What was asked of others than are asked now is told, and not kept.
        if let Some(kept) = kept.as_ref().filter(|_| Arc::ptr_eq(&groups, &forwarder.groups.load())) {
            state.cache.put(self.key.clone(), Arc::clone(kept));
        }
        let waiting = state.flights.remove(&self.key).unwrap_or_default();
        self.has_ended = true;
        drop(state);
        for (asker, way, since, _place) in waiting {
            let sections = match (&stale, &kept) {
                (Some(stale), _) => {
                    add(&forwarder.stale);
                    told(stale, &asker, now, Some(STALE_TTL))
                }
                (None, Some(kept)) => told(kept, &asker, now, None),
                (None, None) => {
                    add(&forwarder.failed);
                    Sections::error(ResponseCode::ServFail)
                }
            };
            forwarder.tell(&asker, way, sections, since);
        }
    }

    /// Whoever waits gets the old answer, if there is one, and who comes later too: the resolvers take their time.
    fn tell_old(&self) {
        let (forwarder, now) = (&self.forwarder, Instant::now());
        let mut state = forwarder.state();
        let Some(stale) = state.cache.stale(&self.key, now) else { return };
        state.cache.failed(&self.key, now);
        let waiting = state.flights.get_mut(&self.key).map(std::mem::take).unwrap_or_default();
        drop(state);
        for (asker, way, since, _place) in waiting {
            add(&forwarder.stale);
            let sections = told(&stale, &asker, now, Some(STALE_TTL));
            forwarder.tell(&asker, way, sections, since);
        }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        if !self.has_ended {
            self.forwarder.state().flights.remove(&self.key);
        }
    }
}

/// What is told of a kept answer: as much less to live as it was kept.
fn told(kept: &Kept, asker: &Asker, now: Instant, ttl: Option<u32>) -> Sections {
    let age = u32::try_from(now.saturating_duration_since(kept.at).as_secs()).unwrap_or(u32::MAX);
    let question = asker.query.as_ref().map(|query| query.name());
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
    let message = &kept.message;
    Sections {
        code: message.response_code,
        authoritative: false,
        // Who wants to know whether it was validated says so (RFC 6840 section 5.7).
        authentic: message.authentic_data && (asker.head.authentic_data || asker.wants_dnssec()),
        answers: aged(&message.answers),
        authorities: aged(&message.authorities),
        additionals: aged(&message.additionals),
    }
}

/// Asks each resolver for a name that only a loop would ask us for, now and then, as long as there is a forwarder.
async fn watch_for_loops(forwarder: Weak<Forwarder>) {
    loop {
        let Some(held) = forwarder.upgrade() else { return };
        let (mut probes, groups) = (Vec::new(), held.groups.load_full());
        for (group, member) in groups.iter().flat_map(|group| group.members.iter().map(move |member| (group, member))) {
            let number = held.draw() | 1;
            let id = u16::try_from(held.draw() & 0xffff).unwrap_or(0);
            let Some(name) = group.probe(number) else { continue };
            member.probe.store(number, Ordering::Relaxed);
            let did_loop = member.loops.swap(false, Ordering::Relaxed);
            let key = Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false };
            let member = Arc::clone(member);
            probes.push(tokio::spawn(async move {
                let _whatever_it_says = tokio::time::timeout(PROBE_PATIENCE, member.resolver.ask(&key, id)).await;
                if did_loop && !member.loops.load(Ordering::Relaxed) {
                    tracing::info!(resolver = %member.resolver.address, "this resolver asks us no more what we ask it");
                }
            }));
        }
        let has_new = Arc::clone(&held.has_new);
        drop(held);
        for probe in probes {
            let _ended = probe.await;
        }
        let _either = tokio::time::timeout(PROBE_EVERY, has_new.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::{Client, Reply, Shared, reply};
    use dunlin_names::Zone;
    use hickory_proto::op::{Message, MessageType, OpCode, Query};
    use hickory_proto::rr::{RData, rdata};
    use std::net::SocketAddr;
    use tokio::sync::{Semaphore, mpsc};

    fn key(name: &str) -> Key {
        let name = Name::from_ascii(name).unwrap();
        Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false }
    }

    /// A forwarder to this resolver, and what its server shares.
    fn forwarding(address: SocketAddr, rng: &mut Rng) -> (Arc<Forwarder>, Shared) {
        let forwarder =
            Forwarder::start(&[Upstream { zone: None, address, is_fallback: false }], Seed(1), Arc::default());
        let shared = crate::tests::shared(Zone::new("dunlin.internal", "c", 1), rng);
        assert!(shared.forwarder.set(Arc::clone(&forwarder)).is_ok());
        (forwarder, shared)
    }

    fn asker(shared: &Shared, rng: &mut Rng, name: &str, from: usize) -> Asker {
        let mut message = Message::new(1, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        let client = Client {
            address: [10, 0, 0, u8::try_from(from).unwrap()].into(),
            listener: crate::tests::LOOPBACK,
            is_tcp: true,
        };
        match reply(shared, &message.to_vec().unwrap(), client, rng, &Tally::default()) {
            Reply::Ask(asker) => *asker,
            Reply::Send(_) | Reply::Nothing => panic!("{name} is not asked elsewhere"),
        }
    }

    #[tokio::test]
    async fn who_asks_when_the_same_question_has_just_ended_is_answered() {
        // It says that there is nothing, and not for how long: that is not kept.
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
        let (answers, mut told) = mpsc::channel(1);
        let room = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let way = Way::Tcp(Room::take(&room, &answers).await.unwrap());
        drop(answers);
        let mut flight = Flight { forwarder: Arc::clone(&forwarder), key: key("a.example."), has_ended: false };
        flight.run().await;
        forwarder.ask(asker(&shared, &mut rng, "a.example.", 1), way);
        drop(flight);
        let (bytes, _room) = told.recv().await.expect("an answer");
        assert_eq!(Message::from_vec(&bytes).unwrap().response_code, ResponseCode::NoError);
    }

    /// Without a pause in between: no question under way comes to its end.
    #[tokio::test]
    async fn who_comes_when_too_many_wait_is_told_the_old_answer() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut rng = Seed(2).rng();
        let (forwarder, shared) = forwarding(silent.local_addr().unwrap(), &mut rng);
        let (answers, mut told) = mpsc::channel(1);
        let room = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let mut ways = Vec::new();
        for _ in 0..MOST_WAITING + 2 {
            ways.push(Way::Tcp(Room::take(&room, &answers).await.unwrap()));
        }
        let mut old = Message::new(1, MessageType::Response, OpCode::Query);
        let address = RData::A(rdata::A::new(192, 0, 2, 1));
        old.add_answer(Record::from_rdata(Name::from_ascii("old.example.").unwrap(), 1, address.clone()));
        let old = Arc::new(Kept::new(old, 50, Instant::now() - Duration::from_secs(10)));
        forwarder.state().cache.put(key("old.example."), old);
        let clients = MOST_WAITING / MOST_OF_ONE;
        for from in 0..clients {
            for way in ways.drain(..MOST_OF_ONE) {
                forwarder.ask(asker(&shared, &mut rng, "new.example.", from), way);
            }
            assert!(told.try_recv().is_err(), "all of them wait");
            // At first one client has all that it may have, in the end there is no room for anybody.
            let late = if from == 0 { 0 } else { clients };
            if from == 0 || from + 1 == clients {
                forwarder.ask(asker(&shared, &mut rng, "old.example.", late), ways.pop().unwrap());
                let (bytes, _room) = told.try_recv().unwrap();
                assert_eq!(Message::from_vec(&bytes).unwrap().answers[0].data, address);
            }
        }
    }
}
