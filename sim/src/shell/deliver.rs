//! The simulated shell around a core: it performs every output and returns each result as an event.

use dunlin_core::contract::{DriverCommand, Event as CoreEvent, Input, Output, ProbeRequest};
use dunlin_gossip::contract::{Frame, GossipEvent, GossipInput, GossipOutput, LinkId, MemberState, REMOVED};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::SEAL_OVERHEAD;
use dunlin_gossip::model::{AllocId, ReplicaKey, ServiceKey};
use dunlin_names::NameChange;

use super::RESTART_DELAY;
use crate::check::answers::{Place, Reported};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::{p2_disk_first, p2_unknown_kinds, p8_honest_names, p12_data, p17_ready_replicas};
use crate::trace::run_log::{Kind, Message};
use crate::world::World;
use crate::world::event::{Event, Seal};
use crate::world::host::RECOVERY;
use crate::world::net::{CREDIT_PORTION, HostNo, IDLE_TIMEOUT};
use crate::world::queue::{MS, Nanos};
use crate::world::workload::Effect;

/// IP and UDP headers.
const DATAGRAM_HEADERS: u64 = 28;
/// QUIC's short header and tag, IP and UDP headers, and half an acknowledgement (every second frame causes one).
const FRAME_OVERHEAD: u64 = 80;
/// Bytes that each end sends to establish a link, with headers. Measured on two agents, one of which was killed and
/// restarted: 3.3 and 3.6 kB, including greetings and a few keep-alives.
const HANDSHAKE: u64 = 3_300;
/// The first datagram of a dial is padded to 1,200 bytes. Without a reply it is sent four times before the timeout.
const DIAL_DATAGRAM: u64 = 1_200 + DATAGRAM_HEADERS;
const DIAL_ATTEMPTS: u64 = 4;

/// The size of a packet on the wire.
const fn datagram_size(bytes: &[u8]) -> u64 {
    (bytes.len() + SEAL_OVERHEAD) as u64 + DATAGRAM_HEADERS
}

/// The size of a frame on the wire.
fn frame_size(frame: &Frame) -> u64 {
    frame.bytes().len() as u64 + FRAME_OVERHEAD
}

impl World {
    /// Performs one output of a core.
    pub(crate) fn perform(&mut self, no: HostNo, output: Output) {
        self.track_output(no, &output);
        match output {
            Output::Gossip(output) => self.perform_gossip(no, output),
            Output::Reply(id, reply) => self.handle_reply(no, id, reply),
            Output::Driver(DriverCommand::Probe { alloc, token, trial }) => self.probe(no, alloc, token, &trial),
            Output::Driver(command) => {
                if let DriverCommand::Start(spec) = &command {
                    p2_disk_first::check_start(self, no, spec.alloc);
                    p12_data::check_not_stale(self, no, self.data.volumes_for(spec));
                    self.checks.epochs.record_command(spec);
                }
                self.drive(no, command);
            }
            Output::Move(command) => self.carry_out_move(no, *command),
            Output::Copy(command) => self.carry_out_copy(no, *command),
            // No scenario has a notification target.
            Output::Notify(_) => {}
            Output::Names(change) => self.names(no, *change),
            Output::NetworkChanged => {
                let host = &mut self.hosts[no as usize];
                host.network.apply_map(host.power);
            }
            Output::Event(event) => {
                p17_ready_replicas::check(self, no, &event);
                self.core_event(no, &event);
            }
        }
    }

    fn perform_gossip(&mut self, no: HostNo, output: GossipOutput) {
        match output {
            GossipOutput::Packet { to, bytes } => self.send_packet(no, to, bytes),
            GossipOutput::Frame { link, frame, class } => self.send_frame(no, link.0, frame, Kind::of(class)),
            GossipOutput::Dial { peer } => self.dial(no, peer),
            GossipOutput::Hangup { link, reason } => self.hang_up(no, link.0, reason),
            GossipOutput::Persist { seq, ops } => {
                p2_disk_first::check_persist(self, no, &ops);
                p12_data::record_homes(self, no);
                let host = &mut self.hosts[no as usize];
                // After a failed commit, all later commits fail too.
                if host.disk.failed {
                    let event = GossipInput::PersistFailed("input/output error".to_owned());
                    self.feed_later(no, Input::Gossip(event));
                } else if host.disk.take(seq, ops) {
                    if host.disk.slower > 0 {
                        self.faults.count_effect("slow-disks");
                    }
                    let (sync, after) = host.disk.start(&mut host.rng);
                    self.queue.push(self.now + self.lag + after, Event::Synced { host: no, sync });
                }
            }
            GossipOutput::Event(GossipEvent::DiskIsStale { newest }) => {
                self.faults.count_effect("old-disk-noticed");
                self.hosts[no as usize].disk.settle();
                self.hosts[no as usize].disk.image.raise_generation(newest);
                self.stop_agent(no);
                self.count_holders();
                let power = self.hosts[no as usize].power;
                self.queue.push(self.now + 50 * MS, Event::AgentStarts { host: no, power });
            }
            GossipOutput::Event(GossipEvent::Fatal(text)) => {
                let host = &mut self.hosts[no as usize];
                let for_its_disk = std::mem::take(&mut host.disk.failed);
                let power = host.power;
                let is_removed = host.is_removed;
                if !for_its_disk && !is_removed {
                    self.violation("fatal", Subjects::of_hosts([no]), format!("host {no} must exit: {text}"));
                }
                self.stop_agent(no);
                // A removed node would only exit again, so only the scenario restarts it.
                if !is_removed {
                    // It rebalances if it loses replicas meanwhile.
                    self.truth.arrivals.entry(no).or_default();
                    self.queue.push(self.now + RESTART_DELAY, Event::AgentStarts { host: no, power });
                }
            }
            GossipOutput::Event(
                GossipEvent::Changed(_)
                | GossipEvent::DiskStall(_)
                | GossipEvent::Member { .. }
                | GossipEvent::Durable { .. }
                | GossipEvent::Stored { .. }
                | GossipEvent::Direct { .. }
                | GossipEvent::Synced { .. }
                | GossipEvent::TooOld { .. }
                | GossipEvent::Peer(_)
                | GossipEvent::Notice(_),
            ) => {}
        }
    }

    /// Probes the health of a process. Probes bypass the host's driver, so driver faults do not affect them.
    fn probe(&mut self, no: HostNo, alloc: AllocId, token: u64, trial: &ProbeRequest) {
        let host = &mut self.hosts[no as usize];
        let (after, event) = host.processes.probe(alloc, token, trial, self.now, &mut host.rng);
        self.queue.push(self.now + self.lag + after, Event::Report { host: no, boot: host.boot, event });
    }

    /// Passes a command to a host's driver. A hung driver runs it after it recovers.
    fn drive(&mut self, no: HostNo, command: DriverCommand) {
        let host = &mut self.hosts[no as usize];
        if host.drops_commands_until > self.now {
            return self.faults.count_effect("lose-commands");
        }
        let hangs = host.hung_until > self.now;
        let wait = if hangs { host.hung_until - self.now } else { 0 };
        if hangs {
            self.faults.count_effect("hang-drivers");
        }
        if let DriverCommand::Stop { alloc, .. } = &command {
            self.check_stop_signal(no, *alloc);
            p12_data::check_stop(self, no, *alloc);
        }
        let refusal = self.refuse_data(no, &command);
        let host = &mut self.hosts[no as usize];
        if let Some(event) = host.refuse_start(&command).or(refusal) {
            return self.effects(no, wait, vec![Effect::Report { after: MS, event }]);
        }
        let effects = host.processes.command(command, self.now + wait, host.clock, &mut host.rng);
        self.effects(no, wait, effects);
    }

    /// Defers an input to a later event, because a core must not get inputs while its outputs are being performed.
    fn feed_later(&mut self, no: HostNo, input: Input) {
        let event = Event::Deferred { host: no, boot: self.hosts[no as usize].boot, input: Box::new(input) };
        self.queue.push(self.now + self.lag + 1_000, event);
    }

    fn sent(&mut self, no: HostNo, bytes: u64, kind: Kind) {
        if let Some(run_log) = &mut self.run_log {
            run_log.sent(kind, bytes);
        }
        let host = &mut self.hosts[no as usize];
        host.bytes_sent += bytes;
        host.messages_sent += 1;
    }

    fn send_packet(&mut self, from: HostNo, to: NodeId, bytes: Vec<u8>) {
        let Some(to) = self.by_id.get(&to).copied() else { return };
        let size = datagram_size(&bytes);
        self.sent(from, size, Kind::Probes);
        let leaves = self.now + self.lag;
        if self.net.is_firewalled(from, to) {
            let after = 2 * self.net.latency(from, to);
            self.queue.push(leaves + after, Event::Refused { to: from, about: to });
            return;
        }
        let seal = Seal { by: self.hosts[from as usize].id, keys: self.faults.keys };
        let [first, second] = self.net.packet(leaves, from, to, size);
        let arrives = first.or(second).map(|after| leaves + after);
        self.track_send(&bytes, Message { from, to, sent: leaves, arrives, kind: Kind::Probes });
        if let Some(after) = second {
            self.queue.push(leaves + after, Event::Packet { from, to, seal, bytes: bytes.clone() });
        }
        if let Some(after) = first {
            self.queue.push(leaves + after, Event::Packet { from, to, seal, bytes });
        }
    }

    /// Delivers a packet, unless either end has a new key. A reinstalled host thus gets no packets for its old node.
    pub(crate) fn packet_arrives(&mut self, from: HostNo, to: HostNo, seal: Seal, bytes: Vec<u8>) {
        let host = &mut self.hosts[to as usize];
        if !host.is_on {
            self.net.counters.black_holed += 1;
        } else if host.is_up() {
            host.bytes_received += datagram_size(&bytes);
            let has_key = |end: HostNo| self.hosts[end as usize].key <= seal.keys;
            // Usually no key has changed, which saves looking up the sender.
            if self.faults.keys == seal.keys || has_key(from) && has_key(to) {
                self.hear_peer(to, from);
                return self.feed(to, Input::Gossip(GossipInput::Packet { from: seal.by, bytes }));
            }
        } else if !self.net.is_cut(to, from) && !self.net.are_apart(from, to) {
            self.net.counters.refused += 1;
            let after = self.net.latency(to, from);
            self.queue.push(self.now + after, Event::Refused { to: from, about: to });
        }
        self.track_arrival(None);
    }

    fn dial(&mut self, from: HostNo, peer: NodeId) {
        let boot = self.hosts[from as usize].boot;
        let Some(to) = self.by_id.get(&peer).copied() else {
            let reason = "no address is known".to_owned();
            self.feed_later(from, Input::Gossip(GossipInput::LinkDown { link: None, peer, reason }));
            return;
        };
        let time = self.net.handshake(from, to);
        let after = time.unwrap_or(IDLE_TIMEOUT);
        let host = &self.hosts[to as usize];
        let is_silent = !host.is_on || !host.is_up() && self.net.are_apart(from, to);
        let reachable = !self.net.is_partitioned(from, to) && !is_silent;
        let answers = reachable || self.net.is_firewalled(from, to);
        let (after, in_time) = if answers { (after, time.is_some()) } else { (IDLE_TIMEOUT, false) };
        self.queue.push(self.now + self.lag + after, Event::DialEnds { from, boot, to, in_time });
    }

    pub(crate) fn dial_ends(&mut self, from: HostNo, boot: u32, to: HostNo, in_time: bool) {
        if self.hosts[from as usize].boot != boot || !self.hosts[from as usize].is_up() {
            return;
        }
        let awake = self.hosts[to as usize].paused_until;
        if awake > self.now {
            self.queue.push(awake, Event::DialEnds { from, boot, to, in_time });
            return;
        }
        let dialler = self.hosts[from as usize].id;
        let dialled = self.hosts[to as usize].id;
        let is_connected = in_time && self.hosts[to as usize].is_up() && !self.net.is_partitioned(from, to);
        if !is_connected {
            self.hosts[from as usize].bytes_sent += if in_time { DIAL_DATAGRAM } else { DIAL_DATAGRAM * DIAL_ATTEMPTS };
            let reason = if in_time { "refused" } else { "timed out" }.to_owned();
            self.feed(from, Input::Gossip(GossipInput::LinkDown { link: None, peer: dialled, reason }));
            return;
        }
        for end in [from, to] {
            self.hosts[end as usize].bytes_sent += HANDSHAKE;
            self.hosts[end as usize].bytes_received += HANDSHAKE;
        }
        let number = self.net.join([from, to], self.now);
        for end in [from, to] {
            self.hosts[end as usize].links(self.checks.last_check).insert(number);
        }
        self.hear_peer(from, to);
        self.hear_peer(to, from);
        let link = LinkId(number);
        self.feed(to, Input::Gossip(GossipInput::LinkUp { link, peer: dialler, inbound: true }));
        self.feed(from, Input::Gossip(GossipInput::LinkUp { link, peer: dialled, inbound: false }));
    }

    fn send_frame(&mut self, from: HostNo, number: u64, frame: Frame, kind: Kind) {
        let size = frame_size(&frame);
        self.sent(from, size, kind);
        let Some(to) = self.net.links.get(number).map(|link| link.ends[1 - link.end_of(from)]) else { return };
        let leaves = self.now + self.lag;
        let delay = self.net.frame(leaves, from, to, size);
        let Some(link) = self.net.links.get_mut(number) else { return };
        let end = link.end_of(to);
        let at = (leaves + delay).max(link.last[end]);
        link.last[end] = at;
        self.track_send(frame.bytes(), Message { from, to, sent: leaves, arrives: Some(at), kind });
        self.queue.push(at, Event::Frame { link: number, to, frame });
    }

    pub(crate) fn frame_arrives(&mut self, number: u64, to: HostNo, frame: Frame) {
        let Some(link) = self.net.links.get(number) else { return self.track_arrival(None) };
        let end = link.end_of(to);
        let from = link.ends[1 - end];
        let open = link.open[end];
        let was_cut = link.cut > 0;
        let cut = self.net.is_partitioned(from, to);
        if !open || !self.hosts[to as usize].is_on {
            return self.track_arrival(None);
        }
        if cut || !link.held[end].is_empty() {
            if let Some(link) = self.net.links.get_mut(number) {
                link.held[end].push_back(frame);
            }
            return self.track_arrival(None);
        }
        // A cut may have delayed the frame.
        if was_cut {
            self.track_arrival(Some(self.now));
        }
        self.hosts[to as usize].bytes_received += frame_size(&frame);
        self.consume_credit(number, end, frame.bytes().len() as u64);
        self.feed(to, Input::Gossip(GossipInput::Frame { link: LinkId(number), frame }));
        p2_unknown_kinds::check_frame(self, from, to);
    }

    /// Delivers the frames that a cut held back, ahead of the host's backlog. Does nothing if another cut has started.
    pub(crate) fn released(&mut self, number: u64, to: HostNo, cut: u32) {
        let Some(link) = self.net.links.get_mut(number).filter(|link| link.cut == cut) else { return };
        let end = link.end_of(to);
        let held = std::mem::take(&mut link.held[end]);
        self.prepend_backlog(to, held.into_iter().map(|frame| Event::Frame { link: number, to, frame }));
    }

    /// Counts bytes that one end has read. At `CREDIT_PORTION` it returns them to the sender as credit.
    fn consume_credit(&mut self, number: u64, end: usize, bytes: u64) {
        let Some(link) = self.net.links.get_mut(number) else { return };
        link.taken[end] += bytes;
        if link.taken[end] < CREDIT_PORTION {
            return;
        }
        let [from, to] = [link.ends[end], link.ends[1 - end]];
        let bytes = std::mem::take(&mut link.taken[end]);
        let after = self.net.latency(from, to);
        self.queue.push(self.now + after, Event::Credit { link: number, to, bytes });
    }

    pub(crate) fn credit_arrives(&mut self, number: u64, to: HostNo, bytes: u64) {
        let open = self.net.links.get(number).is_some_and(|link| link.open[link.end_of(to)]);
        if open {
            self.feed(to, Input::Gossip(GossipInput::Credit { link: LinkId(number), bytes }));
        }
    }

    fn hang_up(&mut self, no: HostNo, number: u64, reason: &'static str) {
        let Some(peer) = self.net.links.get(number).map(|link| link.ends[1 - link.end_of(no)]) else { return };
        let after = self.lag + self.net.latency(no, peer);
        let Some(link) = self.net.links.get_mut(number) else { return };
        let end = link.end_of(no);
        link.open[end] = false;
        let at = (self.now + after).max(link.last[1 - end]);
        self.hosts[no as usize].links(self.checks.last_check).remove(&number);
        self.queue.push(at, Event::LinkLost { link: number, to: peer, reason });
    }

    /// Closes an exited agent's links. Peers at its site that its host reaches notice at once, and others after the
    /// idle timeout.
    pub(crate) fn drop_links(&mut self, no: HostNo) {
        for number in std::mem::take(self.hosts[no as usize].links(self.checks.last_check)) {
            let Some(peer) = self.net.links.get(number).map(|link| link.ends[1 - link.end_of(no)]) else { continue };
            let is_noticed = self.hosts[no as usize].is_on && !self.net.are_apart(no, peer);
            let after = if is_noticed { self.net.latency(no, peer) } else { IDLE_TIMEOUT };
            let Some(link) = self.net.links.get_mut(number) else { continue };
            let end = link.end_of(no);
            link.open[end] = false;
            let partitioned = self.net.is_partitioned(no, peer);
            let after = if partitioned { IDLE_TIMEOUT } else { after };
            self.queue.push(self.now + after, Event::LinkLost { link: number, to: peer, reason: "lost" });
        }
    }

    pub(crate) fn link_lost(&mut self, number: u64, to: HostNo, reason: &'static str) {
        let Some(link) = self.net.links.get_mut(number) else { return };
        let end = link.end_of(to);
        let was_open = std::mem::replace(&mut link.open[end], false);
        let other = link.ends[1 - end];
        if link.open == [false, false] {
            self.net.links.remove(number);
        }
        if was_open && self.hosts[to as usize].links(self.checks.last_check).remove(&number) {
            let peer = self.hosts[other as usize].id;
            // The close reason tells the other end that it was removed from the cluster.
            if reason == REMOVED {
                self.feed(to, Input::Gossip(GossipInput::Expelled { by: peer }));
            }
            let reason = reason.to_owned();
            self.feed(to, Input::Gossip(GossipInput::LinkDown { link: Some(LinkId(number)), peer, reason }));
        }
    }

    pub(crate) fn link_idle(&mut self, number: u64, cut: u32) {
        let Some(link) = self.net.links.get(number).filter(|link| link.cut == cut) else { return };
        let ends = link.ends;
        for to in ends {
            let reason = "timed out";
            if self.hosts[to as usize].paused_until > self.now {
                // The event waits in the agent's backlog.
                self.queue.push(self.now, Event::LinkLost { link: number, to, reason });
            } else {
                self.link_lost(number, to, reason);
            }
        }
    }

    fn names(&mut self, no: HostNo, change: NameChange) {
        let host = &mut self.hosts[no as usize];
        if let Some(zone) = host.zone.as_mut() {
            zone.apply(&change);
            host.is_zone_new = true;
        }
        match change {
            NameChange::Service { service, about, instances } => {
                self.withdrawals.named(&service, about.naming);
                let dropped = self.answers.set(no, &service, &Reported::of(&instances));
                self.answers_changed(no, &service, None, &dropped);
                p8_honest_names::check(self, no, &service);
            }
            NameChange::Partial { service, places, instances } => {
                if !self.answers.knows(no, &service) {
                    let detail = format!("host {no} reports instances of {service}, which its DNS does not know");
                    return self.violation("p8-honest-names", Subjects::of_service(&service, [no]), detail);
                }
                let changes_others = self.answers.change(no, &service, &places, &Reported::of(&instances));
                self.answers_changed(no, &service, (!changes_others).then_some(&places[..]), &places);
                p8_honest_names::check_places(self, no, &service, &places);
            }
            NameChange::ServiceGone(service) => {
                let dropped = self.answers.remove(no, &service);
                self.answers_changed(no, &service, None, &dropped);
            }
            NameChange::Node { .. } | NameChange::NodeGone(_) => {}
        }
    }

    /// Records that a host's answers changed for the instances `changed`, or for any instance if `None`. `before`
    /// includes every instance that the host dropped.
    fn answers_changed(&mut self, no: HostNo, service: &ServiceKey, changed: Option<&[Place]>, before: &[Place]) {
        let Self { truth, withdrawals, hosts, answers, now, run_log, by_id, .. } = self;
        let has = |slot, host: HostNo| answers.has(no, service, &(slot, hosts[host as usize].id));
        let numbered = |place: &Place| Some((place.0, *by_id.get(&place.1)?));
        // Usually no changed instance is being tracked, so the host numbers are looked up lazily.
        let changed = || changed.map(|places| places.iter().filter_map(numbered));
        truth.names_changed(*now, no, service, changed(), |(slot, host)| has(slot, host));
        withdrawals.changed(*now, no, service, changed(), |(slot, host)| has(slot, host));
        // An agent that has not adopted its processes yet answers with none of them. That is not a withdrawal.
        let host = &hosts[no as usize];
        let is_own = |(slot, at): &&Place| *at == host.id && host.adopted == host.boot && !has(*slot, no);
        for place in before.iter().filter(is_own) {
            let replica = ReplicaKey { service: service.clone(), slot: place.0 };
            let run = truth.runs.get(&replica).into_iter().flatten().find(|run| run.host == no);
            if let Some(is_healthy) = run.map(|run| run.ready) {
                let answering = answers.answering(service, place).cloned().unwrap_or_default();
                if !is_healthy {
                    truth.stale_names(*now, &replica, no, answering.clone());
                }
                withdrawals.begins(*now, service, (place.0, no), answering);
            }
        }
        if let Some(run_log) = run_log {
            let all = || hosts.iter().filter(|host| host.is_up()).count();
            let changed: Option<Vec<_>> = changed().map(Iterator::collect);
            run_log.failovers.record_dns_change(*now, no, service, changed.as_deref(), all, has);
        }
    }

    /// Checks whether a core is right to declare a member down, and records the detection time.
    fn core_event(&mut self, no: HostNo, event: &CoreEvent) {
        self.record_event(no, event);
        let (Some(_), Some(about)) = (event.member(), event.node) else { return };
        let Some(about) = self.by_id.get(&about).copied() else { return };
        let host = &self.hosts[no as usize];
        let Some(node) = host.node.get() else { return };
        match node_view::member(node, self.hosts[about as usize].id) {
            Some(MemberState::Down) => {}
            Some(MemberState::Suspect) => return self.count_false_suspicion(no, about),
            _ => return,
        }
        // It is correct to declare an earlier boot down, even when the next boot already runs.
        let is_of_this_boot =
            node_view::boot_of(node, self.hosts[about as usize].id) == self.hosts[about as usize].running();
        if is_of_this_boot
            && self.is_healthy(about, RECOVERY)
            && self.is_healthy(no, 0)
            && self.checks.is_calm(self.now)
            && self.checks.is_heard(about, self.now)
        {
            let now = self.now;
            let both = Subjects::of_hosts([no, about]);
            self.truth.figures.false_positives += 1;
            self.truth.figures.record_case("false-positives", now, both, format!("host {no} saw host {about} down"));
            if let Some(run_log) = &mut self.run_log {
                run_log.record_false_positive(now, no, about);
            }
        }
        if let Some(after) = self.faults.detected(no, about, self.now) {
            self.truth.figures.detect.add(self.now, after);
        }
    }

    /// Counts that host `by` suspects host `about`, if both are healthy and the scenario has a limit for that.
    fn count_false_suspicion(&mut self, by: HostNo, about: HostNo) {
        let is_limited = self.scenario.limits.false_suspicions.is_some();
        if is_limited && self.is_healthy(about, RECOVERY) && self.is_healthy(by, 0) {
            let figures = &mut self.truth.figures;
            figures.false_suspicions += 1;
            let what = format!("host {by} suspected host {about}");
            figures.record_case("false-suspicions", self.now, Subjects::of_hosts([by, about]), what);
        }
    }

    /// True if a host runs, is [awake](crate::world::host::Host::is_awake), and can talk both ways with at least half
    /// of the others. Two healthy hosts must not mark each other down, even if the path between them is cut.
    pub(crate) fn is_healthy(&mut self, no: HostNo, awake: Nanos) -> bool {
        let host = &self.hosts[no as usize];
        host.is_up() && host.is_awake(self.now, awake) && self.net.is_connected(no)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::host::Host;
    use crate::world::queue::SECOND;

    /// The bytes that an idle cluster sends and receives in a minute.
    fn traffic_in_a_minute(network: &str) -> Result<(u64, u64), String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 5\nstart: joined\nnetwork: {{{network}}}\ntimeline: []\nsettle: 1s\nend: 100s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        let all = |world: &World, of: fn(&Host, Nanos) -> u64| {
            world.hosts.iter().map(|host| of(host, world.checks.last_check)).sum::<u64>()
        };
        world.advance(20 * SECOND);
        let before = (all(&world, Host::sent), all(&world, Host::received));
        world.advance(60 * SECOND);
        Ok((all(&world, Host::sent) - before.0, all(&world, Host::received) - before.1))
    }

    #[test]
    fn host_stays_healthy_during_short_pause_but_not_long_one() -> Result<(), String> {
        let pause = |at: &str, time: &str| format!("{{at: {at}, pause: {{hosts: [1], time: {time}}}}}");
        let text = format!(
            "name: x\nabout: y\nhosts: 3\nstart: joined\ntimeline: [{}, {}]\nsettle: 1s\nend: 60s\n",
            pause("10s", "1s"),
            pause("20s", "1100ms")
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        // During and after each pause, and once all other hosts have heard that it is over.
        let healthy = [10_500, 12_000, 20_500, 22_000, 27_000].map(|at| {
            world.advance(at * MS - world.now);
            world.is_healthy(1, RECOVERY)
        });
        assert_eq!(healthy, [true, true, false, false, true]);
        Ok(())
    }

    #[test]
    fn sent_bytes_are_received_unless_lost() -> Result<(), String> {
        let (sent, received) = traffic_in_a_minute("latency: lan")?;
        // A few packets are still in flight.
        assert!(sent > 50_000 && sent.abs_diff(received) < 1_000, "{sent} sent, {received} received");
        let (sent, received) = traffic_in_a_minute("latency: lan, loss: 20%")?;
        assert!(received * 100 < sent * 95, "{sent} sent, {received} received");
        Ok(())
    }
}
