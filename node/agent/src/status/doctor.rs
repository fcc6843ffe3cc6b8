//! The checks of `dunlin doctor`. Each has a verdict, a finding and a remedy. Checks never change anything. Those that
//! wait, such as a DNS query, run outside the loop.

mod addresses;
mod cluster_ports;
mod copies;
mod hosts;
mod network;
mod port;
mod public_zone;
mod space;
mod zone;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_api::status::StatusSnapshot;
use dunlin_api::{CheckRow, Verdict};
use dunlin_core::query::{self, AllocationRow, NodeRow};
use dunlin_core::text::register_text;
use dunlin_gossip::contract::{DiskStall, MemberState};
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
pub(crate) use public_zone::check_public_zones;
pub(crate) use space::add_free_space;
pub(crate) use zone::{Serves, ask_for_cluster, dns, resolved_conf, resolver};

use crate::network::Checkup;
use crate::run::Agent;

/// A clock offset of this size causes a warning. Network delay and a busy machine cause less.
const CLOCK_WARN_MS: u64 = 1_000;
/// From this clock offset on, the node accepts no writes.
const CLOCK_FAIL_MS: u64 = 300_000;
/// A commit that takes longer than this delays every write.
const SLOW_COMMIT_US: u64 = 500_000;
/// The longest normal silence of all peers. Together, live peers send several packets a second.
const SILENCE_MS: u64 = 10_000;
/// Times the cluster's size, the longest normal silence of one member. A probe takes 500 ms; doubled for packet loss.
const TURN_MS: u64 = 1_000;
/// How long the doctor warns after peers declared this node dead.
const DOUBTED_MS: u64 = 600_000;
/// State hashes that differ for this long cause a warning. They normally differ only briefly.
const DIFFERS_MS: u64 = 60_000;
const DAY_S: u64 = 86_400;
/// The name of the check of the data directory's disk.
const DISK: &str = "disk";
/// The name of the check of the agent's port.
const PORT: &str = "port";

/// The results of the checks inside the loop, and the inputs for the checks outside it.
#[derive(Debug)]
pub(crate) struct LoopChecks {
    pub(crate) checks: Vec<CheckRow>,
    pub(crate) dns: Vec<SocketAddr>,
    pub(crate) zone: String,
    pub(crate) cluster: String,
    pub(crate) network: NetworkChecks,
}

/// The input of [`check_network`].
#[derive(Debug)]
pub(crate) struct NetworkChecks {
    port: port::PortCheck,
    service_network: Option<Checkup>,
}

/// Checks the agent's port and the service network. Both wait for programs and packets, so this runs outside the loop.
pub(crate) async fn check_network(checks: NetworkChecks) -> Vec<CheckRow> {
    let (mut rows, port) = tokio::join!(network::check_service_network(checks.service_network), checks.port.finish());
    rows.push(port);
    rows
}

fn check(check: &str, verdict: Verdict, seen: impl Into<String>, remedy: &str) -> CheckRow {
    let remedy = if verdict == Verdict::Ok { String::new() } else { remedy.to_owned() };
    CheckRow { check: check.to_owned(), verdict, seen: seen.into(), remedy }
}

impl Agent {
    pub(crate) fn examine(&self) -> LoopChecks {
        let snapshot = self.snapshot();
        let (listens, zone) = self.names.served();
        let cluster = self.names.cluster().to_owned();
        let nodes = query::nodes(&self.node);
        let alive = snapshot.peers.iter().filter(|peer| peer.is(MemberState::Alive));
        let offsets: Vec<(&str, i64)> =
            alive.filter_map(|peer| Some((peer.node.as_str(), peer.clock_offset_ms?))).collect();
        let mut checks = vec![
            own_clock(snapshot.clock_offset_ms),
            peer_clocks(snapshot.clock_offset_ms.unwrap_or(0), &offsets),
            disk(&snapshot, self.node.gossip().disk_stall()),
            certificate(snapshot.trust.certificate_until_ms, self.certs.lifetime),
        ];
        checks.extend(self.node.gossip().overload(clock::now()).map(|lag| load(lag.as_secs())));
        let lives = |row: &&NodeRow| matches!(row.state(), Some(MemberState::Alive | MemberState::Suspect));
        let named = names(nodes.iter().filter(lives).map(|row| row.name.as_str()));
        checks.extend([
            members(&snapshot, &self.network.without_agent()),
            voters(&snapshot),
            named,
            versions(&nodes),
            state(&snapshot),
            conflicts(&snapshot),
        ]);
        checks.push(records(&snapshot, &self.node.view().damaged().map(register_text).collect::<Vec<_>>()));
        checks.extend([replicas(&query::allocations(&self.node)), writers(&snapshot), queues(&snapshot)]);
        checks.extend(self.node.view().nodes().get(&self.me).and_then(|own| own.stated()).map(hosts::check_engine));
        let own_name = nodes.iter().find(|row| row.me).map_or("", |row| row.name.as_str());
        checks.push(hosts::check_faults(&query::host_problems(&self.node), own_name));
        checks.extend(copies::check_copies(self.node.view()));
        checks.push(network::check_participation(&self.network));
        checks.push(network::check_hosts(&query::network_problems(&self.node), own_name));
        checks.extend(addresses::check_addresses(&query::addresses(&self.node), own_name));
        checks.extend(network::check_engine_rules(&self.network));
        let own_ports = query::own_ports(&self.node);
        checks.push(cluster_ports::check_cluster_ports(&own_ports, &query::port_problems(&self.node)));
        checks.extend(zone::check_loops(self.names.answers().forwarded.looping));
        let bound = self.net.local_addr();
        let header = self.node.view().nodes().get(&self.me).and_then(|own| own.stated());
        let port = port::PortCheck {
            row: port(&snapshot, doubted(self.counters.renewed, clock::now())),
            members: self.list_members(),
            own: header.map_or_else(|| bound.ip(), |header| header.service_address),
            bound,
            own_table: self.network.snapshot().device,
        };
        let network = NetworkChecks { port, service_network: self.network.checkup(self.me) };
        LoopChecks { checks, dns: listens.to_vec(), zone: zone.to_owned(), cluster, network }
    }
}

/// Checks this node's clock. `offset` is how far the median of all clocks is ahead of it.
fn own_clock(offset: Option<i64>) -> CheckRow {
    let Some(offset) = offset else {
        return check("clock", Verdict::Ok, "no peer to compare with", "");
    };
    let by = offset.unsigned_abs();
    let side = if offset < 0 { "ahead of" } else { "behind" };
    let verdict = match by {
        0..CLOCK_WARN_MS => Verdict::Ok,
        CLOCK_WARN_MS..CLOCK_FAIL_MS => Verdict::Warn,
        CLOCK_FAIL_MS.. => Verdict::Fail,
    };
    let refuses = if verdict == Verdict::Fail { "; this node accepts no writes" } else { "" };
    let seen = format!("{} s {side} the median of all clocks{refuses}", seconds(by));
    check("clock", verdict, seen, "set this host's clock (chrony or another NTP client)")
}

/// Finds peers whose clocks differ from the median of all clocks. With two nodes, either clock may be the wrong one.
fn peer_clocks(median: i64, offsets: &[(&str, i64)]) -> CheckRow {
    let off = |(_, offset): &&(&str, i64)| offset.abs_diff(median) >= CLOCK_WARN_MS;
    let describe = |(name, offset): &(&str, i64)| {
        let side = if *offset < median { "behind" } else { "ahead" };
        format!("{name} is {} s {side}", seconds(offset.abs_diff(median)))
    };
    let names: Vec<String> = offsets.iter().filter(off).map(describe).collect();
    let verdict = if names.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = if names.is_empty() { "all peers' clocks agree".to_owned() } else { names.join(", ") };
    let whose = if offsets.len() == 1 { "both hosts" } else { "those hosts" };
    check("peers' clocks", verdict, seen, &format!("set the clocks of {whose}"))
}

fn disk(snapshot: &StatusSnapshot, stall: Option<DiskStall>) -> CheckRow {
    match stall {
        Some(DiskStall::Full) => return check(DISK, Verdict::Fail, "writes find no room", "make room on that disk"),
        Some(DiskStall::Hung) => return check(DISK, Verdict::Fail, "writes do not end", "check the disk; see `dmesg`"),
        None => {}
    }
    let disk = &snapshot.disk;
    let mean = disk.spent_us / disk.commits.max(1);
    let ms = |us: u64| format!("{}.{} ms", us / 1_000, us % 1_000 / 100);
    let seen = format!("{} commits, {} each, the last {}", disk.commits, ms(mean), ms(disk.last_us));
    let (verdict, remedy) = match (snapshot.node.failed, mean.max(disk.last_us)) {
        (true, _) => (Verdict::Fail, "the disk failed; read the agent's log, repair the disk, restart the agent"),
        (false, SLOW_COMMIT_US..) => (Verdict::Warn, "slow commits delay writes; find out what else uses this disk"),
        (false, _) => (Verdict::Ok, ""),
    };
    check(DISK, verdict, seen, remedy)
}

/// Reports an overloaded host. Its late packets also look like wrong clocks and silent peers.
fn load(behind_s: u64) -> CheckRow {
    let seen = format!("this host is overloaded: it was recently {behind_s} s behind, so failovers take longer");
    check("load", Verdict::Warn, seen, "check its CPU and disk first; warnings about clocks and peers may be an effect")
}

/// How many milliseconds ago peers declared this node dead, if that was recent.
fn doubted(renewed: Option<Instant>, now: Instant) -> Option<u64> {
    let ago = now.since(renewed?).as_millis();
    u64::try_from(ago).ok().filter(|ago| *ago < DOUBTED_MS)
}

/// Checks whether peers reach this node's port, judging by the packets that arrive.
fn port(snapshot: &StatusSnapshot, doubted: Option<u64>) -> CheckRow {
    let alive = || snapshot.peers.iter().filter(|peer| peer.is(MemberState::Alive));
    let newest = alive().filter_map(|peer| peer.view_age_ms).min();
    let there = snapshot.peers.iter().filter(|peer| !peer.is(MemberState::Left));
    let ages: Vec<Option<u64>> = there.map(|peer| peer.view_age_ms).collect();
    if snapshot.peers.is_empty() {
        return check(PORT, Verdict::Ok, "there are no other members", "");
    }
    let remedy =
        "check that the other agents run and that UDP reaches their port; if all have new addresses, see --join";
    let renewed =
        doubted.map_or_else(String::new, |ago| format!("; peers declared this node dead {} s ago", seconds(ago)));
    match newest {
        Some(age) if age < SILENCE_MS => {
            let (heard, within) = heard(&ages);
            let (verdict, remedy) = match doubted {
                _ if heard * 2 < ages.len() => (Verdict::Warn, "check the silent hosts and the network to them"),
                None => (Verdict::Ok, ""),
                Some(_) => (Verdict::Warn, "packets get lost or the host stalls: compare `dunlin status` of its peers"),
            };
            let of = ages.len();
            let within = within / 1_000;
            let age = seconds(age);
            let seen = format!("{heard} of {of} members were heard within {within} s, the last {age} s ago{renewed}");
            check(PORT, verdict, seen, remedy)
        }
        Some(age) => {
            check(PORT, Verdict::Fail, format!("no packet from any peer for {} s{renewed}", seconds(age)), remedy)
        }
        None => {
            let last = snapshot.peers.iter().filter_map(|peer| peer.view_age_ms).min();
            let last = last.map_or_else(String::new, |age| format!("; the last packet came {} s ago", seconds(age)));
            check(PORT, Verdict::Fail, format!("this node sees no other live member{last}"), remedy)
        }
    }
}

/// Takes the time since each member was last heard. Returns how many were heard recently, and the window used.
fn heard(ages: &[Option<u64>]) -> (usize, u64) {
    let within = SILENCE_MS.max(TURN_MS * ages.len() as u64);
    (ages.iter().flatten().filter(|age| **age < within).count(), within)
}

/// Checks the certificate. Renewal starts in the last third of its lifetime, so by the last sixth renewal has failed.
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
        seconds @ 0..DAY_S => format!("valid for {seconds} s"),
        seconds => format!("valid for {} days", seconds / DAY_S),
    };
    check("certificate", verdict, seen, "see `dunlin events` for why it was not renewed")
}

/// Checks for absent members. `without_agent` has the ids of down nodes whose hosts still answer.
fn members(snapshot: &StatusSnapshot, without_agent: &BTreeSet<String>) -> CheckRow {
    let mut gone = Vec::new();
    for peer in snapshot.peers.iter().filter(|peer| peer.is(MemberState::Down) || peer.is(MemberState::Suspect)) {
        let since = match peer.since_ms {
            Some(since) => format!("for {} s", clock::wall().0.saturating_sub(since) / 1_000),
            None => "since before this agent started".to_owned(),
        };
        let cause = if without_agent.contains(&peer.id) { " (its host answers, but its agent does not)" } else { "" };
        gone.push(format!("{} is {} {since}{cause}", peer.node, peer.state));
    }
    let verdict = if gone.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen =
        if gone.is_empty() { format!("{} members, all present", snapshot.peers.len() + 1) } else { gone.join(", ") };
    check("members", verdict, seen, "check those hosts; `dunlin events` shows why they are suspect or down")
}

/// Checks the voters. Without a majority of them, services with `partition: majority` do not run.
fn voters(snapshot: &StatusSnapshot) -> CheckRow {
    let remedy = "bring them back with their disks; if they are permanently lost, remove each with `dunlin node rm`, \
                  then name others with `dunlin node new-voters`";
    match &snapshot.node.voters_trouble {
        Some(trouble) => check("voters", Verdict::Warn, trouble.as_str(), remedy),
        None => check("voters", Verdict::Ok, snapshot.node.voters.join(", "), ""),
    }
}

/// Checks for duplicate node names. A join refuses a name that is in use, but a member can restart with one.
fn names<'a>(living: impl Iterator<Item = &'a str>) -> CheckRow {
    let mut all = BTreeSet::new();
    // A node has no name until its header arrives.
    let shared: BTreeSet<&str> = living.filter(|name| !name.is_empty() && !all.insert(*name)).collect();
    let verdict = if shared.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = if shared.is_empty() {
        "all node names are unique".to_owned()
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

fn state(snapshot: &StatusSnapshot) -> CheckRow {
    let hash = &snapshot.node.state_hash;
    if !snapshot.node.synced {
        let seen = "this node has not synced with its peers yet, and answers SERVFAIL for the cluster's names";
        return check("state", Verdict::Warn, seen, "wait: this takes 10 s at most, unless there is much to copy");
    }
    match snapshot.differs_ms {
        Some(since @ DIFFERS_MS..) => {
            let seen = format!("peers have reported a state other than {hash} for {} s", seconds(since));
            check("state", Verdict::Warn, seen, "compare `state_hash` in `dunlin status --json` of all nodes")
        }
        Some(_) | None => check("state", Verdict::Ok, format!("{hash}, same as peers"), ""),
    }
}

fn conflicts(snapshot: &StatusSnapshot) -> CheckRow {
    let verdict = if snapshot.conflicts > 0 { Verdict::Warn } else { Verdict::Ok };
    check("conflicts", verdict, snapshot.conflicts.to_string(), "dunlin conflicts")
}

fn replicas(rows: &[AllocationRow]) -> CheckRow {
    let waiting: Vec<&AllocationRow> = rows.iter().filter(|row| row.is_waiting()).collect();
    let verdict = if waiting.is_empty() { Verdict::Ok } else { Verdict::Warn };
    let seen = match waiting.first() {
        Some(row) => format!("{} wait for a node; {}: {}", waiting.len(), row.replica, row.detail),
        None => "every replica is placed".to_owned(),
    };
    check(
        "replicas",
        verdict,
        seen,
        "`dunlin ps` shows why; free resources, change the constraints, or bring nodes back",
    )
}

/// Checks for records that are damaged on this node's disk, or that make the core panic.
fn records(snapshot: &StatusSnapshot, damaged: &[String]) -> CheckRow {
    if !damaged.is_empty() {
        let seen = format!("damaged on this node's disk: {}; workloads keep running", damaged.join(", "));
        return check("records", Verdict::Fail, seen, "deploy that stack again, and check the disk");
    }
    let left_out = &snapshot.node.left_out;
    let verdict = if left_out.is_empty() { Verdict::Ok } else { Verdict::Fail };
    let seen = if left_out.is_empty() {
        "all are readable".to_owned()
    } else {
        format!("{} made this agent panic; it skips them, and workloads keep running", left_out.join(", "))
    };
    check(
        "records",
        verdict,
        seen,
        "deploy the previous version, report the panic in the log, or run another dunlin here",
    )
}

/// Checks for nodes that exceed their write rate limit.
fn writers(snapshot: &StatusSnapshot) -> CheckRow {
    let flow = &snapshot.flow;
    match (&flow.held_back_of, flow.refused_of_late) {
        (_, true) => {
            let seen = format!("writes to this node exceed its rate limit; {} were refused", flow.writes_refused);
            check(
                "writers",
                Verdict::Warn,
                seen,
                "find out what writes in a loop: `dunlin events` shows who deploys what",
            )
        }
        (Some(origin), false) => {
            let seen = format!("{origin} exceeds the write rate limit of a node; its changes arrive late");
            check("writers", Verdict::Warn, seen, "check that node for a program that writes in a loop")
        }
        (None, false) => check("writers", Verdict::Ok, "all nodes are within their rate limits", ""),
    }
}

/// Checks for dropped packets and frames, and for long send queues.
fn queues(snapshot: &StatusSnapshot) -> CheckRow {
    let queued = snapshot.queues.links_bytes + snapshot.queues.quic_bytes;
    let dropped = snapshot.flow.dropped.control + snapshot.flow.dropped.push + snapshot.flow.dropped.sync;
    let bad = snapshot.network.lost > 0 || dropped > 0 || queued > 1 << 20;
    let verdict = if bad { Verdict::Warn } else { Verdict::Ok };
    let lost = snapshot.network.lost;
    let seen = format!("{lost} packets lost here, {dropped} frames dropped, {queued} bytes wait for peers");
    check("queues", verdict, seen, "this host or a peer is too slow; check its load")
}

/// Checks that the host still has the address `at` that DNS and peers use. `now` is the one a new agent would choose.
pub(crate) fn address(at: IpAddr, now: IpAddr) -> CheckRow {
    // On a host with several addresses, the source address towards the seeds may change without harm.
    if at == now || !at.is_loopback() && dunlin_host::has_address(at) {
        return check("address", Verdict::Ok, at.to_string(), "");
    }
    let seen = format!("DNS names point to {at}, but this host is now at {now}");
    check("address", Verdict::Fail, seen, "correct --advertise and --bind if they name it, and restart the agent")
}

fn seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1_000, ms % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_node_name_causes_a_warning() {
        assert_eq!(names(["n1", "", "n2", ""].into_iter()).verdict, Verdict::Ok);
        let shared = names(["n1", "n2", "n1", "n1"].into_iter());
        assert_eq!((shared.verdict, shared.seen.as_str()), (Verdict::Warn, "more than one node is named n1"));
    }

    #[test]
    fn silent_member_is_not_counted_as_heard() {
        assert_eq!(heard(&[Some(200), Some(13_000), Some(13_000), None]), (1, 10_000));
        assert_eq!(heard(&[Some(13_000); 100]), (100, 100_000), "a large cluster probes each member less often");
    }

    #[test]
    fn being_declared_dead_long_ago_causes_no_warning() {
        let after = |ms| Instant::ZERO + Duration::from_millis(ms);
        assert_eq!(doubted(None, after(9)), None);
        assert_eq!(doubted(Some(after(9)), after(10)), Some(1));
        assert_eq!(doubted(Some(after(9)), after(9 + DOUBTED_MS)), None);
    }

    #[test]
    fn lost_host_address_fails_the_check() {
        let verdict = |at: &str, now: &str| address(at.parse().expect("one"), now.parse().expect("one")).verdict;
        // No host has an address of RFC 5737.
        assert_eq!(verdict("192.0.2.1", "127.0.0.1"), Verdict::Fail);
        assert_eq!(verdict("127.0.0.1", "192.0.2.1"), Verdict::Fail, "there was no network at the start");
        assert_eq!(verdict("192.0.2.1", "192.0.2.1"), Verdict::Ok, "as --advertise says");
    }

    #[test]
    fn clock_offset_is_reported_on_every_node() {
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
    fn remedy_is_given_only_for_a_bad_verdict() {
        let lifetime = Duration::from_secs(90 * DAY_S);
        assert_eq!(certificate(u64::MAX, lifetime).remedy, "");
        let late = certificate(clock::wall().0 + 10 * DAY_S * 1_000, lifetime);
        assert_eq!(late.verdict, Verdict::Warn, "it should have been renewed 20 days ago");
        let ended = certificate(1, lifetime);
        assert!(ended.verdict == Verdict::Fail && ended.remedy.contains("dunlin events"));
    }
}
