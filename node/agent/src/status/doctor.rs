//! `dunlin doctor`: what goes wrong in practice, each with a verdict, what was seen, and the remedy. It looks and never
//! changes anything; what needs waiting (a question to our own DNS server) is done outside the loop.

mod network;
mod space;
mod zone;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_core::query::{self, AllocationRow, NodeRow};
use dunlin_core::text::register_text;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::time::Instant;

use crate::api::types::{CheckRow, Verdict};
use crate::host;
use crate::host::clock;
use crate::network::Checkup;
use crate::run::Agent;
use crate::status::snapshot::Sight;

pub(crate) use network::check_network;
pub(crate) use space::add_free_space;
pub(crate) use zone::{Serves, ask_for_cluster, dns, resolved_conf, resolver};

/// A clock this far off is worth a word; transit and a busy machine stay below.
const CLOCK_WARN_MS: u64 = 1_000;
/// From here on the node accepts no writes.
const CLOCK_FAIL_MS: u64 = 300_000;
/// A commit that takes longer holds every write up.
const SLOW_COMMIT_US: u64 = 500_000;
/// Alive peers speak several times a second, all together.
const SILENCE_MS: u64 = 10_000;
/// A member's turn to be probed comes once in half a second for each that there is; twice that, as packets get lost.
const TURN_MS: u64 = 1_000;
/// That others held this node for dead is worth a word for so long.
const DOUBTED_MS: u64 = 600_000;
/// States differ for moments only.
const DIFFERS_MS: u64 = 60_000;
const DAY_S: u64 = 86_400;
/// The name of the check of the data directory's disk.
const DISK: &str = "disk";

/// What the loop found, and whom to ask besides.
#[derive(Debug)]
pub(crate) struct Examined {
    pub(crate) checks: Vec<CheckRow>,
    pub(crate) dns: Vec<SocketAddr>,
    pub(crate) zone: String,
    pub(crate) cluster: String,
    pub(crate) network: Option<Checkup>,
}

fn check(check: &str, verdict: Verdict, seen: impl Into<String>, remedy: &str) -> CheckRow {
    let remedy = if verdict == Verdict::Ok { String::new() } else { remedy.to_owned() };
    CheckRow { check: check.to_owned(), verdict, seen: seen.into(), remedy }
}

impl Agent {
    pub(crate) fn examine(&self) -> Examined {
        let sight = self.sight();
        let (listens, zone) = self.names.served();
        let cluster = self.names.cluster().to_owned();
        let nodes = query::nodes(&self.node);
        let alive = sight.peers.iter().filter(|peer| peer.state == MemberState::Alive);
        let offsets: Vec<(&str, i64)> =
            alive.filter_map(|peer| Some((peer.node.as_str(), peer.clock_offset_ms?))).collect();
        let mut checks = vec![
            own_clock(sight.clock_offset_ms),
            peer_clocks(sight.clock_offset_ms.unwrap_or(0), &offsets),
            disk(&sight),
            port(&sight, doubted(self.watch.renewed, clock::now())),
            certificate(sight.trust.certificate_until_ms, self.custody.lifetime),
        ];
        let lives = |row: &&NodeRow| matches!(row.state, Some(MemberState::Alive | MemberState::Suspect));
        let named = names(nodes.iter().filter(lives).map(|row| row.name.as_str()));
        checks.extend([members(&sight), voters(&sight), named, versions(&nodes), state(&sight), conflicts(&sight)]);
        checks.push(records(&sight, &self.node.view().damaged().map(register_text).collect::<Vec<_>>()));
        checks.extend([replicas(&query::allocations(&self.node)), writers(&sight), room(&sight)]);
        checks.push(network::check_participation(&self.network));
        let network = self.network.checkup(self.me);
        Examined { checks, dns: listens.to_vec(), zone: zone.to_owned(), cluster, network }
    }
}

/// By how much the median of all clocks is ahead of ours.
fn own_clock(offset: Option<i64>) -> CheckRow {
    let Some(offset) = offset else {
        return check("clock", Verdict::Ok, "no peer was heard to compare with", "");
    };
    let (by, side) = (offset.unsigned_abs(), if offset < 0 { "ahead of" } else { "behind" });
    let verdict = match by {
        0..CLOCK_WARN_MS => Verdict::Ok,
        CLOCK_WARN_MS..CLOCK_FAIL_MS => Verdict::Warn,
        CLOCK_FAIL_MS.. => Verdict::Fail,
    };
    let refuses = if verdict == Verdict::Fail { "; this node accepts no writes" } else { "" };
    let seen = format!("{} s {side} the median of all clocks{refuses}", seconds(by));
    check("clock", verdict, seen, "set this host's clock (chrony or another NTP client)")
}

/// Peers whose clocks stand apart from the median of all, ours included. Of two, nobody knows which is right.
fn peer_clocks(median: i64, offsets: &[(&str, i64)]) -> CheckRow {
    let off = |(_, offset): &&(&str, i64)| offset.abs_diff(median) >= CLOCK_WARN_MS;
    let told = |(name, offset): &(&str, i64)| {
        let side = if *offset < median { "behind" } else { "ahead" };
        format!("{name} is {} s {side}", seconds(offset.abs_diff(median)))
    };
    let names: Vec<String> = offsets.iter().filter(off).map(told).collect();
    let verdict = if names.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = if names.is_empty() { "all peers' clocks agree".to_owned() } else { names.join(", ") };
    let whose = if offsets.len() == 1 { "both hosts" } else { "those hosts" };
    check("peers' clocks", verdict, seen, &format!("set the clocks of {whose}"))
}

fn disk(sight: &Sight) -> CheckRow {
    let disk = &sight.disk;
    let mean = disk.spent_us / disk.commits.max(1);
    let ms = |us: u64| format!("{}.{} ms", us / 1_000, us % 1_000 / 100);
    let seen = format!("{} commits, {} each, the last {}", disk.commits, ms(mean), ms(disk.last_us));
    let (verdict, remedy) = match (sight.node.failed, mean.max(disk.last_us)) {
        (true, _) => (Verdict::Fail, "it failed; look at the agent's log, mend the disk, start the agent again"),
        (false, SLOW_COMMIT_US..) => (Verdict::Warn, "writes wait for it; find out what else uses this disk"),
        (false, _) => (Verdict::Ok, ""),
    };
    check(DISK, verdict, seen, remedy)
}

/// How many milliseconds ago others held this node for dead, if that was of late.
fn doubted(renewed: Option<Instant>, now: Instant) -> Option<u64> {
    let ago = now.since(renewed?).as_millis();
    u64::try_from(ago).ok().filter(|ago| *ago < DOUBTED_MS)
}

/// Whether peers reach our port, as far as that shows here.
fn port(sight: &Sight, doubted: Option<u64>) -> CheckRow {
    let alive = || sight.peers.iter().filter(|peer| peer.state == MemberState::Alive);
    let newest = alive().filter_map(|peer| peer.view_age_ms).min();
    let there = sight.peers.iter().filter(|peer| peer.state != MemberState::Left);
    let ages: Vec<Option<u64>> = there.map(|peer| peer.view_age_ms).collect();
    if sight.peers.is_empty() {
        return check("port", Verdict::Ok, "there are no other members", "");
    }
    let remedy = "let UDP to this node's port through on both hosts and on what lies between; see --advertise";
    let renewed =
        doubted.map_or_else(String::new, |ago| format!("; others held this node for dead {} s ago", seconds(ago)));
    match newest {
        Some(age) if age < SILENCE_MS => {
            let (heard, within) = heard(&ages);
            let (verdict, remedy) = match doubted {
                _ if heard * 2 < ages.len() => (Verdict::Warn, "look at the silent hosts, and at the network between"),
                None => (Verdict::Ok, ""),
                Some(_) => (Verdict::Warn, "packets get lost or the host stalls: compare `dunlin status` of its peers"),
            };
            let (of, within, age) = (ages.len(), within / 1_000, seconds(age));
            let seen = format!("{heard} of {of} members were heard within {within} s, the last {age} s ago{renewed}");
            check("port", verdict, seen, remedy)
        }
        Some(age) => {
            check("port", Verdict::Fail, format!("no packet for {} s, from whomever{renewed}", seconds(age)), remedy)
        }
        None => {
            let last = sight.peers.iter().filter_map(|peer| peer.view_age_ms).min();
            let last = last.map_or_else(String::new, |age| format!("; the last packet came {} s ago", seconds(age)));
            check("port", Verdict::Fail, format!("no other member is alive here{last}"), remedy)
        }
    }
}

/// How many of the members were heard of late, by how long ago each spoke; and which time that is.
fn heard(ages: &[Option<u64>]) -> (usize, u64) {
    let within = SILENCE_MS.max(TURN_MS * ages.len() as u64);
    (ages.iter().flatten().filter(|age| **age < within).count(), within)
}

/// It is renewed in its last third: one that is in its last sixth was not.
fn certificate(until_ms: u64, lifetime: Duration) -> CheckRow {
    let left = Duration::from_millis(until_ms.saturating_sub(clock::wall().0));
    let verdict = if left.is_zero() {
        Verdict::Fail
    } else if left < lifetime / 6 {
        Verdict::Warn
    } else {
        Verdict::Ok
    };
    let seen = match left.as_secs() {
        seconds @ 0..DAY_S => format!("good for {seconds} s"),
        seconds => format!("good for {} days", seconds / DAY_S),
    };
    check("certificate", verdict, seen, "see `dunlin events` for why it was not renewed")
}

fn members(sight: &Sight) -> CheckRow {
    let gone: Vec<String> = sight
        .peers
        .iter()
        .filter(|peer| matches!(peer.state, MemberState::Down | MemberState::Suspect))
        .map(|peer| match peer.since_ms {
            Some(since) => {
                let ago = clock::wall().0.saturating_sub(since) / 1_000;
                format!("{} is {} for {ago} s", peer.node, peer.state)
            }
            None => format!("{} is {} since before this agent's start", peer.node, peer.state),
        })
        .collect();
    let verdict = if gone.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = if gone.is_empty() { format!("{} members, all here", sight.peers.len() + 1) } else { gone.join(", ") };
    check("members", verdict, seen, "look at those hosts; `dunlin events` says why they are held for gone")
}

/// Without most of them nothing runs that has `partition: majority`.
fn voters(sight: &Sight) -> CheckRow {
    let remedy = "bring them back with their disks; if they are lost for good, remove each with `dunlin node rm`, \
                  then name others with `dunlin node new-voters`";
    match &sight.node.voters_trouble {
        Some(trouble) => check("voters", Verdict::Warn, trouble.as_str(), remedy),
        None => check("voters", Verdict::Ok, sight.node.voters.join(", "), ""),
    }
}

/// Admission keeps newcomers from a name that is in use, and nothing keeps an agent from starting with one.
fn names<'a>(living: impl Iterator<Item = &'a str>) -> CheckRow {
    let mut all = BTreeSet::new();
    // One without a name is one whose header is still on its way.
    let shared: BTreeSet<&str> = living.filter(|name| !name.is_empty() && !all.insert(*name)).collect();
    let verdict = if shared.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = if shared.is_empty() {
        "every node has its own".to_owned()
    } else {
        format!("more than one node is named {}", shared.into_iter().collect::<Vec<_>>().join(", "))
    };
    check("names", verdict, seen, "start the agents of all but one with another --name")
}

fn versions(nodes: &[NodeRow]) -> CheckRow {
    let mut found: Vec<&str> = nodes.iter().map(|n| n.version.as_str()).filter(|v| !v.is_empty()).collect();
    found.sort_unstable();
    found.dedup();
    let verdict = if found.len() > 1 { Verdict::Warn } else { Verdict::Ok };
    check("versions", verdict, found.join(", "), "finish the upgrade: run the same dunlin everywhere")
}

fn state(sight: &Sight) -> CheckRow {
    let hash = &sight.node.state_hash;
    if !sight.node.synced {
        let seen = "this boot does not know yet whether peers hold more, and answers SERVFAIL for names of the zone";
        return check("state", Verdict::Warn, seen, "wait: this takes 10 s at most, unless there is much to copy");
    }
    match sight.differs_ms {
        Some(since @ DIFFERS_MS..) => {
            let seen = format!("peers hold another state than {hash} for {} s", seconds(since));
            check("state", Verdict::Warn, seen, "compare `state_hash` in `dunlin status --json` of all nodes")
        }
        Some(_) | None => check("state", Verdict::Ok, format!("{hash}, as peers have it"), ""),
    }
}

fn conflicts(sight: &Sight) -> CheckRow {
    let verdict = if sight.conflicts > 0 { Verdict::Warn } else { Verdict::Ok };
    check("conflicts", verdict, sight.conflicts.to_string(), "dunlin conflicts")
}

fn replicas(rows: &[AllocationRow]) -> CheckRow {
    let waiting: Vec<&AllocationRow> = rows.iter().filter(|row| row.phase == "waiting").collect();
    let verdict = if waiting.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = match waiting.first() {
        Some(row) => format!("{} wait for a node; {}: {}", waiting.len(), row.replica, row.detail),
        None => "every replica has its node".to_owned(),
    };
    check("replicas", verdict, seen, "dunlin ps says why; make room, change the constraints, or bring nodes back")
}

/// Records that are damaged on this node's disk, or that make its handlers panic.
fn records(sight: &Sight, damaged: &[String]) -> CheckRow {
    if !damaged.is_empty() {
        let seen = format!("damaged on this node's disk: {}; what runs goes on", damaged.join(", "));
        return check("records", Verdict::Fail, seen, "deploy that stack again, and check the disk");
    }
    let left_out = &sight.node.left_out;
    let verdict = if left_out.is_empty() { Verdict::Ok } else { Verdict::Fail };
    let seen = if left_out.is_empty() {
        "all are understood".to_owned()
    } else {
        format!("{} made this agent panic; what they mean is left out here, what runs goes on", left_out.join(", "))
    };
    check("records", verdict, seen, "deploy it as it was before, report the log's panic, or run another version here")
}

/// Who writes more than its share.
fn writers(sight: &Sight) -> CheckRow {
    let flow = &sight.flow;
    match (&flow.held_back_of, flow.refused_of_late) {
        (_, true) => {
            let seen =
                format!("this node is asked for more writes than it may spread; {} were refused", flow.writes_refused);
            check(
                "writers",
                Verdict::Warn,
                seen,
                "find out what writes in a loop: `dunlin events` tells who deploys what",
            )
        }
        (Some(origin), false) => {
            let seen = format!("{origin} writes more than is passed on of one node; its changes arrive late");
            check("writers", Verdict::Warn, seen, "look at that node: an older dunlin or a fault")
        }
        (None, false) => check("writers", Verdict::Ok, "all keep to their share", ""),
    }
}

/// What was lost or waits here.
fn room(sight: &Sight) -> CheckRow {
    let queued = sight.queues.links_bytes + sight.queues.quic_bytes;
    let dropped = sight.flow.dropped.control + sight.flow.dropped.push + sight.flow.dropped.sync;
    let bad = sight.network.lost > 0 || dropped > 0 || queued > 1 << 20;
    let verdict = if bad { Verdict::Warn } else { Verdict::Ok };
    let lost = sight.network.lost;
    let seen = format!("{lost} packets lost here, {dropped} frames dropped, {queued} bytes wait for peers");
    check("queues", verdict, seen, "this host or a peer is too slow: look at its load")
}

/// Whether this host still is where names and peers have it since this agent's start; `now` is where another one would be.
pub(crate) fn address(at: IpAddr, now: IpAddr) -> CheckRow {
    // Of several addresses of a host, the one towards the seeds may change without harm.
    if at == now || !at.is_loopback() && host::has_address(at) {
        return check("address", Verdict::Ok, at.to_string(), "");
    }
    let seen = format!("names lead to {at}, and this host is at {now} now");
    check("address", Verdict::Fail, seen, "correct --advertise and --bind if they name it, and restart the agent")
}

fn seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1_000, ms % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_two_nodes_is_told() {
        assert_eq!(names(["n1", "", "n2", ""].into_iter()).verdict, Verdict::Ok);
        let shared = names(["n1", "n2", "n1", "n1"].into_iter());
        assert_eq!((shared.verdict, shared.seen.as_str()), (Verdict::Warn, "more than one node is named n1"));
    }

    #[test]
    fn who_fell_silent_is_not_counted_as_heard() {
        assert_eq!(heard(&[Some(200), Some(13_000), Some(13_000), None]), (1, 10_000));
        assert_eq!(heard(&[Some(13_000); 100]), (100, 100_000), "of many each has its turn more rarely");
    }

    #[test]
    fn a_doubt_of_long_ago_is_no_warning() {
        let after = |ms| Instant::ZERO + Duration::from_millis(ms);
        assert_eq!(doubted(None, after(9)), None);
        assert_eq!(doubted(Some(after(9)), after(10)), Some(1));
        assert_eq!(doubted(Some(after(9)), after(9 + DOUBTED_MS)), None);
    }

    #[test]
    fn an_address_that_the_host_has_lost_is_told() {
        let verdict = |at: &str, now: &str| address(at.parse().expect("one"), now.parse().expect("one")).verdict;
        // No host has an address of RFC 5737.
        assert_eq!(verdict("192.0.2.1", "127.0.0.1"), Verdict::Fail);
        assert_eq!(verdict("127.0.0.1", "192.0.2.1"), Verdict::Fail, "there was no network at the start");
        assert_eq!(verdict("192.0.2.1", "192.0.2.1"), Verdict::Ok, "as --advertise says");
    }

    #[test]
    fn a_clock_that_is_off_is_found_on_every_node() {
        let verdicts = |offset| own_clock(Some(offset)).verdict;
        assert_eq!([0, -999, 1_000].map(verdicts), [Verdict::Ok, Verdict::Ok, Verdict::Warn]);
        assert!(
            own_clock(Some(-301_000)).seen.contains("301.0 s ahead of the median of all clocks; this node accepts")
        );
        assert_eq!(verdicts(300_000), Verdict::Fail);
        let on_a_good_one = peer_clocks(0, &[("n2", 3), ("n3", -400_000)]);
        assert_eq!(on_a_good_one.seen, "n3 is 400.0 s behind");
        let on_the_one = peer_clocks(400_000, &[("n1", 400_000), ("n2", 400_003)]);
        assert_eq!(on_the_one.verdict, Verdict::Ok, "the others agree");
        let of_two = peer_clocks(0, &[("n2", 400_000)]);
        assert_eq!((of_two.verdict, of_two.remedy.as_str()), (Verdict::Warn, "set the clocks of both hosts"));
    }

    #[test]
    fn a_remedy_is_given_only_where_one_is_needed() {
        let lifetime = Duration::from_secs(90 * DAY_S);
        assert_eq!(certificate(u64::MAX, lifetime).remedy, "");
        let late = certificate(clock::wall().0 + 10 * DAY_S * 1_000, lifetime);
        assert_eq!(late.verdict, Verdict::Warn, "it should have been renewed 20 days ago");
        let ended = certificate(1, lifetime);
        assert!(ended.verdict == Verdict::Fail && ended.remedy.contains("dunlin events"));
    }
}
