//! What led to broken promises: who came to know what of the replicas and hosts that they are about, who did what, and by which messages
//! they were told.
//!
//! No run keeps this for later: it would be nearly all that is said in a flock. But a seed takes the same course each time. So a run that
//! broke promises is had once more, and what to look for is known by then. How much is kept depends on that alone, and neither on the
//! size of the flock nor on how long after its cause a promise was judged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_core::contract::{Event as CoreEvent, EventReason, Output};
use dunlin_gossip::contract::MemberReason;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, Slot};
use dunlin_gossip::rng::Seed;
use dunlin_names::NameChange;

use crate::check::answers::Answers;
use crate::check::truth::Truth;
use crate::scenario::{Scenario, Target};
use crate::trace::chronicle::{Kind, Message, Note, Past};
use crate::trace::concern::Concern;
use crate::trace::progress::Watch;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// The last news of each replica or host are kept: ten from each of 10,000 hosts.
const MAX_NEWS: usize = 100_000;
/// So many hosts are looked at.
const MAX_HOSTS: usize = 64;
/// Of so many messages it is known when they were sent: those of some seconds.
const MAX_SENT: usize = 1 << 18;
/// So much is drawn: hosts, of these such as the promise is about, messages, and things that hosts did or came to know.
const LANES: usize = 8;
const CONCERNED: usize = 5;
const MESSAGES: usize = 30;
const NOTES: usize = 30;
/// and so many things that were done to them.
const STRIKES: usize = 10;
/// Who finds a host silent has asked it in vain so often, and not longer ago than this.
const ASKED: usize = 2;
const PATIENCE: Nanos = 3 * SECOND;

/// What a host did or came to know.
#[derive(Clone, Debug)]
struct News {
    at: Nanos,
    host: HostNo,
    text: String,
    /// The message that told it, or those that it had sent in vain.
    messages: Vec<Message>,
}

/// What happened to a replica or a host, by all who heard of it.
#[derive(Clone, Debug, Default)]
struct Tale {
    news: VecDeque<News>,
    /// Of a replica: on which hosts it was, and when something was heard of it there last.
    homes: BTreeMap<HostNo, Nanos>,
}

impl Tale {
    fn tell(&mut self, news: News) {
        if self.news.len() == MAX_NEWS {
            self.news.pop_front();
        }
        self.news.push_back(news);
    }

    /// Where a replica was: where it was lost, then the last that had it since.
    fn homes(&self, lost: Nanos) -> Vec<HostNo> {
        let mut homes: Vec<(Nanos, HostNo)> = self.homes.iter().map(|(host, at)| (*at, *host)).collect();
        homes.sort_unstable();
        let before = homes.partition_point(|(at, _)| *at <= lost);
        let since = homes.split_off(before);
        homes.last().into_iter().chain(since.iter().rev()).map(|(_, host)| *host).collect()
    }
}

/// All that is looked for, in a run that is had again.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trails {
    /// What was before led to nothing.
    since: Nanos,
    names: HostNames,
    replicas: BTreeMap<ReplicaKey, Tale>,
    hosts: BTreeMap<HostNo, Tale>,
    /// What was sent last, each with a hash of what it says.
    sent: VecDeque<(u64, Message)>,
    /// What arrives just now: from whom, unless its link is gone, for whom, and that hash.
    arriving: Option<(Option<HostNo>, HostNo, u64)>,
}

/// What led to each of the promises that a run broke, by having that run again up to the last of them.
pub(crate) fn look_back(scenario: Arc<Scenario>, seed: Seed, mut concerns: Vec<Concern>, watch: &Watch) -> Vec<Past> {
    let Some(last) = concerns.iter().map(|concern| concern.at).max() else { return Vec::new() };
    concerns.sort_by_key(|concern| concern.at);
    watch.begins(last);
    let mut world = World::new(scenario, seed);
    world.follow(&concerns);
    let mut pasts = Vec::new();
    for concern in &concerns {
        while world.now < concern.at {
            let before = world.now;
            world.advance((concern.at - before).min(SECOND));
            watch.reaches(before, world.now);
        }
        pasts.extend(world.led_to(concern));
    }
    pasts.sort_by_key(|past| past.violation);
    pasts
}

impl World {
    /// From now on it is noted what these are about.
    fn follow(&mut self, concerns: &[Concern]) {
        let mut trails = Trails {
            since: concerns.iter().map(|concern| concern.since).min().unwrap_or(0),
            names: HostNames::new(&self.hosts),
            replicas: concerns.iter().flat_map(|of| &of.replicas).map(|of| (of.clone(), Tale::default())).collect(),
            hosts: concerns.iter().flat_map(|of| &of.hosts).map(|of| (*of, Tale::default())).collect(),
            ..Trails::default()
        };
        trails.find(self.now, &self.truth);
        self.checks.trails = Some(Box::new(trails));
    }

    /// Something happens. If a message arrives, what its agent says next is what it was told.
    pub(crate) fn follow_event(&mut self, event: &Event) {
        let Self { checks, net, truth, now, .. } = self;
        let Some(trails) = &mut checks.trails else { return };
        trails.arriving = match event {
            Event::Packet { from, to, bytes, .. } => Some((Some(*from), *to, hash64(bytes))),
            Event::Frame { link, to, frame } => {
                let from = net.links.get(*link).map(|link| link.ends[1 - link.end_of(*to)]);
                Some((from, *to, hash64(frame.bytes())))
            }
            _ => None,
        };
        // Whatever is struck now had them until now.
        if matches!(event, Event::Step(_)) {
            trails.find(*now, truth);
        }
    }

    /// A core says something.
    pub(crate) fn follow_output(&mut self, by: HostNo, output: &Output) {
        let Self { checks, by_id, answers, now, .. } = self;
        let Some(trails) = &mut checks.trails else { return };
        match output {
            Output::Event(event) => {
                let about = event.node.and_then(|node| by_id.get(&node).copied());
                trails.event(*now, by, about, event);
            }
            Output::Names(change) => {
                let replicas: Vec<ReplicaKey> = trails.replicas.keys().cloned().collect();
                for replica in replicas {
                    for (node, is_told) in changed(answers, by, &replica, change) {
                        let on =
                            by_id.get(&node).map_or_else(String::new, |on| format!(" on {}", trails.names.of(*on)));
                        let word = if is_told { "answers" } else { "answers no more" };
                        let (text, messages) = (format!("{word} with {replica}{on}"), trails.told(by));
                        trails.tell_of(&replica, News { at: *now, host: by, text, messages });
                    }
                }
            }
            Output::Gossip(_) | Output::Reply(..) | Output::Driver(_) | Output::NetworkChanged => {}
        }
    }

    /// A message leaves.
    pub(crate) fn on_its_way(&mut self, bytes: &[u8], message: Message) {
        let Some(trails) = &mut self.checks.trails else { return };
        if trails.sent.len() == MAX_SENT {
            trails.sent.pop_front();
        }
        trails.sent.push_back((hash64(bytes), message));
    }

    /// What arrives just now is taken at this moment, or by nobody, whatever was expected when it left.
    pub(crate) fn arrives(&mut self, at: Option<Nanos>) {
        let now = self.now;
        self.checks.trails.iter_mut().for_each(|trails| trails.arrives(now, at));
    }

    /// What has led to a promise's being broken, now that it has come to that.
    fn led_to(&self, concern: &Concern) -> Option<Past> {
        let mut past = self.checks.trails.as_ref()?.past(concern);
        let mut struck: Vec<Note> = Vec::new();
        for step in self.faults.script.iter().filter(|step| (concern.since..=concern.at).contains(&step.at)) {
            let mut action = step.action.clone();
            let text = action.word().to_owned();
            let Some(Target::Hosts(hosts)) = action.target() else { continue };
            let drawn = hosts.iter().filter(|host| past.hosts.contains(host));
            struck.extend(drawn.map(|host| Note { at: step.at, host: *host, text: text.clone() }));
        }
        let first = struck.len().saturating_sub(STRIKES);
        past.notes.extend(struck.drain(first..));
        past.notes.sort_by_key(|note| note.at);
        past.messages.sort_by_key(|message| message.sent);
        let Past { hosts, messages, notes, .. } = &mut past;
        let ends = |host: &HostNo| messages.iter().any(|message| message.from == *host || message.to == *host);
        hosts.retain(|host| ends(host) || notes.iter().any(|note| note.host == *host));
        hosts.sort_unstable();
        (!past.hosts.is_empty()).then_some(past)
    }
}

/// Where a node answers otherwise with a replica than before: on which nodes, and whether it answers with it there now.
fn changed(answers: &Answers, by: HostNo, replica: &ReplicaKey, change: &NameChange) -> Vec<(NodeId, bool)> {
    let (service, instances, places) = match change {
        NameChange::Service { service, instances, .. } => (service, instances.as_slice(), None),
        NameChange::Places { service, places, instances } => (service, instances.as_slice(), Some(places)),
        NameChange::ServiceGone(service) => (service, &[][..], None),
        NameChange::Node { .. } | NameChange::NodeGone(_) => return Vec::new(),
    };
    if *service != replica.service {
        return Vec::new();
    }
    // With what is on a suspect node it answers only while it knows of nobody else.
    let has_others = instances.iter().any(|of| !of.doubtful)
        || answers.by(by, service, ..).any(|place| places.is_some_and(|told| !told.contains(place)));
    let answered = instances.iter().filter(|of| of.slot == replica.slot && !(of.doubtful && has_others));
    let now: BTreeSet<NodeId> = answered.map(|of| of.node).collect();
    let of_slot = |(slot, node): &(Slot, NodeId)| (*slot == replica.slot).then_some(*node);
    let mut nodes: BTreeSet<NodeId> = match places {
        Some(places) => places.iter().filter_map(of_slot).collect(),
        None => answers.by(by, service, ..).filter_map(of_slot).collect(),
    };
    nodes.extend(&now);
    let told = nodes.into_iter().map(|node| (node, now.contains(&node)));
    let has = |node| answers.has(by, service, &(replica.slot, node));
    told.filter(|(node, is_told)| has(*node) != *is_told).collect()
}

impl Trails {
    /// Sees where replicas run.
    fn find(&mut self, at: Nanos, truth: &Truth) {
        let replicas: Vec<ReplicaKey> = self.replicas.keys().cloned().collect();
        for replica in replicas {
            let on = truth.runs.get(&replica).into_iter().flatten();
            on.for_each(|run| self.is_on(at, &replica, run.host));
        }
    }

    /// A replica is on a host, which is looked at from now on.
    fn is_on(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo) {
        let Some(tale) = self.replicas.get_mut(replica) else { return };
        tale.homes.insert(host, at);
        if self.hosts.len() < MAX_HOSTS {
            self.hosts.entry(host).or_default();
        }
    }

    fn tell_of(&mut self, replica: &ReplicaKey, news: News) {
        if let Some(tale) = self.replicas.get_mut(replica).filter(|_| news.at >= self.since) {
            tale.tell(news);
        }
    }

    /// The message that arrives just now, by its place among those that were sent: of equal ones the last that can be.
    fn arriving(&self, can_be: impl Fn(&Message) -> bool) -> Option<usize> {
        let (from, to, says) = self.arriving?;
        let is_meant = |message: &Message| message.to == to && from.is_none_or(|from| message.from == from);
        self.sent.iter().rposition(|(hash, message)| *hash == says && is_meant(message) && can_be(message))
    }

    fn arrives(&mut self, now: Nanos, at: Option<Nanos>) {
        // What was expected by now; or what a cut held up, which counted as not taken until it comes.
        let place = self.arriving(|message| message.arrives.map_or_else(|| at.is_some(), |due| due <= now));
        let Some((_, message)) = place.and_then(|place| self.sent.get_mut(place)) else { return };
        let before = *message;
        message.arrives = at;
        // Who had asked a silent host remembers it already.
        let news = self.hosts.get_mut(&before.to).into_iter().flat_map(|tale| tale.news.iter_mut().rev());
        let since = news.take_while(|news| news.at + PATIENCE >= before.sent);
        since.flat_map(|news| &mut news.messages).filter(|of| **of == before).for_each(|of| of.arrives = at);
    }

    /// The message that a host takes just now.
    fn told(&self, by: HostNo) -> Vec<Message> {
        let place = self.arriving.filter(|(_, to, _)| *to == by).and_then(|_| self.arriving(|_| true));
        place.and_then(|place| self.sent.get(place)).map(|(_, message)| *message).into_iter().collect()
    }

    /// What a host has sent of late to one that it finds silent.
    fn asked(&self, at: Nanos, by: HostNo, whom: HostNo) -> Vec<Message> {
        let sent = self.sent.iter().rev().map(|(_, message)| *message);
        let of_late = sent.take_while(|message| message.sent + PATIENCE >= at);
        of_late.filter(|message| (message.from, message.to) == (by, whom)).take(ASKED).collect()
    }

    /// A core says something; `about` is the host that it names.
    fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        let is_own = about == Some(by);
        let news = |text: String, messages: Vec<Message>| News { at, host: by, text, messages };
        if let Some(replica) = event.replica.as_ref().filter(|replica| self.replicas.contains_key(*replica)) {
            if is_own {
                self.is_on(at, replica, by);
                return self.tell_of(replica, news(format!("{replica} {}", event.reason), Vec::new()));
            }
            let on = about.map_or_else(String::new, |on| format!(" on {}", self.names.of(on)));
            let told = self.told(by);
            return self.tell_of(replica, news(format!("{replica}{on}: {}", event.reason), told));
        }
        if let Some(service) = event.service.as_ref().filter(|_| event.replica.is_none()) {
            let of_service = self.replicas.keys().filter(|replica| replica.service == *service).cloned();
            for replica in of_service.collect::<Vec<_>>() {
                let told = self.told(by);
                self.tell_of(&replica, news(format!("{service} {}", event.reason), told));
            }
        }
        let Some(host) = about.filter(|host| at >= self.since && self.hosts.contains_key(host)) else { return };
        let messages = match event.member().map(|change| change.reason) {
            Some(MemberReason::Silence | MemberReason::Refusal) => self.asked(at, by, host),
            Some(
                MemberReason::Joined
                | MemberReason::Refuted
                | MemberReason::Gossip
                | MemberReason::Left
                | MemberReason::Forgotten
                | MemberReason::Removed,
            ) => self.told(by),
            None if is_own && matches!(event.reason, EventReason::Node(_)) => Vec::new(),
            None => return,
        };
        let whom = if is_own { String::new() } else { format!("{} ", self.names.of(host)) };
        let news = news(format!("{whom}{}", event.reason), messages);
        self.hosts.entry(host).or_default().tell(news);
    }
}

impl Trails {
    /// The hosts that a promise is about: those that its text names, those that had its replicas, else who found one of them silent.
    fn concerned(&self, concern: &Concern) -> Vec<HostNo> {
        let replicas = concern.replicas.iter().filter_map(|replica| self.replicas.get(replica));
        let homes = replicas.flat_map(|tale| tale.homes(concern.since));
        let tales =
            concern.hosts.iter().filter(|_| concern.replicas.is_empty()).filter_map(|host| self.hosts.get(host));
        let found_out = |news: &&News| news.messages.iter().any(|message| message.from == news.host);
        let accusers = tales.flat_map(|tale| tale.news.iter().rev().filter(found_out)).map(|news| news.host);
        let mut all: Vec<HostNo> = Vec::new();
        for host in concern.hosts.iter().copied().chain(homes).chain(accusers) {
            if all.len() < CONCERNED && !all.contains(&host) {
                all.push(host);
            }
        }
        all
    }

    /// From the end backwards: what the hosts did and came to know that a promise is about, who had told them, and who had told those.
    fn past(&self, concern: &Concern) -> Past {
        let concerned = self.concerned(concern);
        let replicas = concern.replicas.iter().filter_map(|replica| self.replicas.get(replica));
        let tales = replicas.chain(concerned.iter().filter_map(|host| self.hosts.get(host))).enumerate();
        let all = tales.flat_map(|(number, tale)| tale.news.iter().map(move |news| (number, news)));
        let mut all: Vec<_> = all.filter(|(_, news)| (concern.since..=concern.at).contains(&news.at)).collect();
        all.sort_by_key(|(_, news)| news.at);
        let (violation, at) = (concern.violation, concern.at);
        let mut past = Past { violation, at, hosts: concerned.clone(), messages: Vec::new(), notes: Vec::new() };
        // Who told something counts for that alone, and only until he told it.
        let mut tellers: BTreeMap<(usize, HostNo), Nanos> = BTreeMap::new();
        for (tale, news) in all.into_iter().rev() {
            let until = tellers.get(&(tale, news.host)).copied();
            let counts = concerned.contains(&news.host) || until.is_some_and(|until| news.at <= until);
            if !counts || past.notes.len() == NOTES {
                continue;
            }
            past.notes.push(Note { at: news.at, host: news.host, text: self.names.said(&news.text) });
            for message in &news.messages {
                if draw(&mut past, *message) && message.to == news.host {
                    tellers.entry((tale, message.from)).or_insert(message.sent);
                }
            }
        }
        if concern.replicas.is_empty() || past.messages.is_empty() {
            for message in self.last_to(&concerned, concern) {
                draw(&mut past, message);
            }
        }
        past
    }

    /// The last messages to some hosts: those that carry records, if there were any.
    fn last_to(&self, hosts: &[HostNo], concern: &Concern) -> Vec<Message> {
        let last = |has_records: bool| -> Vec<Message> {
            let sent = self.sent.iter().rev().map(|(_, message)| *message);
            let to_them = sent.filter(|message| {
                matches!(message.kind, Kind::Push | Kind::Sync) == has_records
                    && hosts.contains(&message.to)
                    && (concern.since..=concern.at).contains(&message.sent)
            });
            to_them.take(MESSAGES / 2).collect()
        };
        let records = last(true);
        if records.is_empty() { last(false) } else { records }
    }
}

/// Draws a message, if there is room for it and for its ends.
fn draw(past: &mut Past, message: Message) -> bool {
    let ends = [message.from, message.to].into_iter().filter(|end| !past.hosts.contains(end));
    let ends: Vec<HostNo> = ends.collect();
    if past.messages.len() == MESSAGES || past.hosts.len() + ends.len() > LANES {
        return false;
    }
    past.hosts.extend(ends);
    if !past.messages.contains(&message) {
        past.messages.push(message);
    }
    true
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::operators::stack;
    use crate::scenario::parse;
    use crate::world::queue::MS;
    use dunlin_gossip::model::{ServiceKey, ServiceName};

    #[test]
    fn what_led_to_a_claim_is_who_told_of_the_death_and_who_had_told_him() {
        let message = |from, to, sent| Message { from, to, sent, arrives: Some(sent + 1), kind: Kind::Probes };
        let news = |at, host, text: &str, told| News { at, host, text: text.to_owned(), messages: vec![told] };
        let service = ServiceKey { stack: stack(), service: ServiceName::new("web").expect("a name") };
        let replica = ReplicaKey { service, slot: Slot::Number(1) };
        let mut trails = Trails::default();
        let claimed = News { at: 15, host: 1, text: "claimed".to_owned(), messages: Vec::new() };
        let homes = BTreeMap::from([(8, 3), (7, 10), (1, 15)]);
        trails.replicas.insert(replica.clone(), Tale { news: VecDeque::from([claimed]), homes });
        let death = [
            news(5, 1, "n7 suspect", message(6, 1, 4)),   // of an earlier time
            news(11, 3, "n7 suspect", message(3, 7, 10)), // who found out
            news(12, 2, "n7 suspect", message(3, 2, 11)),
            news(13, 4, "n7 suspect", message(3, 4, 12)), // who told nobody that matters
            news(14, 1, "n7 suspect", message(2, 1, 13)),
            news(16, 2, "n7 down", message(5, 2, 15)), // when it had told already
        ];
        trails.hosts.insert(7, Tale { news: VecDeque::from(death), homes: BTreeMap::new() });
        let concern = Concern { violation: 0, since: 10, at: 20, hosts: Vec::new(), replicas: vec![replica] };
        let past = trails.past(&concern);
        assert_eq!(past.hosts, [7, 1, 2, 3], "where it was lost, who has it, who told");
        assert_eq!(past.messages, [message(2, 1, 13), message(3, 2, 11), message(3, 7, 10)]);
        assert_eq!(
            past.notes.iter().map(|note| (note.at, note.host)).collect::<Vec<_>>(),
            [(15, 1), (14, 1), (12, 2), (11, 3)]
        );
    }

    #[test]
    fn the_dead_receive_nothing_and_who_was_cut_off_does_so_late() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 4\nstart: joined\nservices: [{name: web, replicas: 9}]\ntimeline:\n  \
                    - {at: 10s, crash-hosts: [0]}\n  - {at: 20s, clog: [1]}\n  - {at: 20100ms, deploy: {at: [2]}}\n  \
                    - {at: 21s, heal: }\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.follow(&[Concern { violation: 0, since: 0, at: 0, hosts: vec![0, 1], replicas: Vec::new() }]);
        // When that came which was sent to a host meanwhile, also as those remember it who found that host silent.
        let came = |world: &World, to: HostNo, sent: Range<Nanos>| -> Vec<Option<Nanos>> {
            let trails = world.checks.trails.as_deref();
            let all = trails.into_iter().flat_map(|trails| trails.sent.iter().map(|(_, message)| message));
            let news = trails.and_then(|trails| trails.hosts.get(&to)).into_iter().flat_map(|tale| &tale.news);
            let all = all.chain(news.flat_map(|news| &news.messages)).filter(|message| message.to == to);
            all.filter(|message| sent.contains(&(message.sent / MS))).map(|message| message.arrives).collect()
        };
        world.advance(15 * SECOND);
        assert!(came(&world, 0, 5_000..9_000).iter().any(Option::is_some));
        let dead = came(&world, 0, 10_000..14_000);
        assert!(!dead.is_empty() && dead.iter().all(Option::is_none), "{dead:?}");
        world.advance(20_900 * MS - world.now);
        let cut_off = came(&world, 1, 20_000..20_700);
        assert!(!cut_off.is_empty() && cut_off.iter().all(Option::is_none), "{cut_off:?}");
        world.advance(2 * SECOND);
        let late = came(&world, 1, 20_000..20_700).into_iter().flatten().min();
        assert!(late.is_some_and(|at| at >= 21 * SECOND), "{late:?}");
        Ok(())
    }

    #[test]
    fn where_nobody_learnt_anything_the_last_messages_are_drawn_and_records_before_probes() {
        let message = |from, to, sent, kind| Message { from, to, sent, arrives: Some(sent + 1), kind };
        let sent = [message(1, 2, 5, Kind::Sync), message(1, 2, 6, Kind::Probes), message(2, 1, 7, Kind::Push)];
        let trails = Trails { sent: sent.into_iter().map(|message| (0, message)).collect(), ..Trails::default() };
        let of = |host| {
            let concern = Concern { violation: 0, since: 0, at: 20, hosts: vec![host], replicas: Vec::new() };
            trails.past(&concern).messages
        };
        assert_eq!((of(2), of(1)), (vec![sent[0]], vec![sent[2]]));
    }
}
