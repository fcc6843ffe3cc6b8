//! Write acknowledgements: which disks hold a write when enough nodes confirm it, or when it times out. Also the events
//! that report the author of a write and lost concurrent writes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use dunlin_gossip::contract::{MemberState, NoticeLevel};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, ServiceName, Token, TokenId};
use dunlin_gossip::time::{Duration, Wall};

use crate::contract::{Ack, Exit, OrderEdit, RejectionKind, Reply, Request, RequestId, Written};
use crate::query;
use crate::tests::stories::cluster::{Cluster, Host, id, key, service, stack};
use crate::tests::stories::{refused, written};

fn send_deploy(cluster: &mut Cluster, n: usize, ack: Ack, timeout: Duration) -> RequestId {
    let services = [(ServiceName::new("web").expect("a name"), service(1))].into();
    let policies = BTreeMap::new();
    cluster.request(
        n,
        Request::Deploy { stack: stack(), services, policies, waves: None, options: Default::default(), ack, timeout },
    )
}

fn deploy(cluster: &mut Cluster, n: usize, ack: Ack, timeout: Duration) -> Written {
    let request = send_deploy(cluster, n, ack, timeout);
    written(&cluster.reply(request)).clone()
}

/// Returns the number of links of node `n`.
fn links(cluster: &Cluster, n: usize) -> usize {
    cluster.hosts[n].node.as_ref().map_or(0, |node| node.gossip().links().count())
}

#[test]
fn write_reaches_requested_node_count_beyond_linked_peers() {
    let mut cluster = Cluster::new(24);
    cluster.run(Duration::from_secs(5));
    let before = links(&cluster, 3);
    assert!(before < 20, "a node links to only some peers: {before}");
    for (ack, wanted) in [(Ack::Nodes(20), 20), (Ack::All, 24)] {
        let written = deploy(&mut cluster, 3, ack, Duration::from_secs(5));
        let on: BTreeSet<_> = written.durable_on.iter().copied().collect();
        assert!(on.len() >= wanted && on.len() == written.durable_on.len(), "{} of {wanted}", on.len());
        assert_eq!((written.durable_on[0], written.wanted as usize), (id(3), wanted));
    }
    cluster.until("the extra links are closed", 30, |f| links(f, 3) <= before + 4);
}

#[test]
fn timed_out_write_reports_its_nodes_and_keeps_spreading() {
    let mut cluster = Cluster::new(2);
    cluster.cut.insert((0, 1));
    let began = cluster.now;
    let late = deploy(&mut cluster, 0, Ack::Default, Duration::from_secs(1));
    assert_eq!((late.durable_on.as_slice(), late.wanted), ([id(0)].as_slice(), 2));
    assert!(cluster.now >= began + Duration::from_secs(1), "the write waited for the full timeout");
    assert!(late.warnings.len() == 1 && late.warnings[0].ends_with(": n1"), "{:?}", late.warnings);
    let is_down = |f: &Cluster| {
        let state = f.hosts[0].node.as_ref().and_then(|node| node.gossip().member_state(id(1)));
        state == Some(MemberState::Down)
    };
    cluster.until("the other one counts as down", 30, is_down);
    for ack in [Ack::Default, Ack::All] {
        let alone = deploy(&mut cluster, 0, ack, Duration::from_secs(1));
        assert_eq!((alone.durable_on.len(), alone.wanted), (1, 1), "there is nobody else");
        assert_eq!(alone.warnings, ["down, and will get this write when they are back: n1"]);
    }
    let one = deploy(&mut cluster, 0, Ack::Nodes(1), Duration::from_secs(1));
    assert_eq!((one.durable_on.len(), one.warnings.len()), (1, 0), "one node was requested");
    let two = deploy(&mut cluster, 0, Ack::Nodes(2), Duration::from_secs(1));
    assert_eq!((two.durable_on.len(), two.wanted), (1, 2), "two were asked for");
    assert_eq!(two.warnings, ["down, and will get this write when they are back: n1"]);
    cluster.cut.clear();
    cluster.until("the other node has the service too", 60, |f| {
        f.hosts[1].node.as_ref().is_some_and(|node| node.view().services().len() == 1)
    });
    let both = deploy(&mut cluster, 1, Ack::All, Duration::from_secs(5));
    assert_eq!((both.durable_on.as_slice(), both.wanted), ([id(1), id(0)].as_slice(), 2));
}

#[test]
fn ack_all_warns_of_down_nodes() {
    let mut cluster = Cluster::new(8);
    (1..8).for_each(|n| cluster.kill_agent(n));
    cluster.until("all others count as down", 60, |f| {
        let members = f.hosts[0].node.as_ref().map(|node| node.gossip().members().collect::<Vec<_>>());
        members.is_some_and(|all| all.iter().filter(|(_, state)| *state == MemberState::Down).count() == 7)
    });
    let written = deploy(&mut cluster, 0, Ack::All, Duration::from_secs(1));
    assert_eq!(written.wanted, 1);
    assert_eq!(written.warnings, ["down, and will get this write when they are back: n1, n2, n3, n4, n5 and 2 more"]);
}

#[test]
fn ack_all_stops_waiting_for_node_that_goes_down() {
    let mut cluster = Cluster::new(5);
    cluster.cut.extend((0..4).map(|n| (n, 4)));
    let request = send_deploy(&mut cluster, 0, Ack::All, Duration::from_secs(300));
    cluster.until("it is acknowledged", 60, |f| f.replies.contains_key(&request));
    let all = written(&cluster.replies[&request]);
    assert_eq!((all.durable_on.as_slice(), all.wanted), ([0, 1, 2, 3].map(id).as_slice(), 4));
    assert_eq!(all.warnings, ["down, and will get this write when they are back: n4"]);
}

#[test]
fn ack_all_warns_of_returned_node_that_has_not_confirmed() {
    let mut cluster = Cluster::new(3);
    let is = |f: &Cluster, state: MemberState| {
        f.hosts[0].node.as_ref().is_some_and(|node| node.gossip().member_state(id(2)) == Some(state))
    };
    cluster.kill_agent(2);
    cluster.until("it counts as down", 30, |f| is(f, MemberState::Down));
    cluster.hosts[1].disk_latency = Duration::from_secs(20);
    let request = send_deploy(&mut cluster, 0, Ack::All, Duration::from_secs(300));
    cluster.run(Duration::from_secs(1));
    cluster.boot(2);
    cluster.hosts[2].disk_hangs = true;
    cluster.until("it is back", 15, |f| is(f, MemberState::Alive));
    assert!(!cluster.replies.contains_key(&request), "the other one has not confirmed it");
    cluster.until("it is acknowledged", 60, |f| f.replies.contains_key(&request));
    let all = written(&cluster.replies[&request]);
    assert_eq!((all.durable_on.as_slice(), all.wanted), ([id(0), id(1)].as_slice(), 2));
    assert_eq!(all.warnings, ["have not confirmed this write yet: n2"]);
}

#[test]
fn default_ack_stops_waiting_when_all_peers_are_down() {
    let mut cluster = Cluster::new(2);
    cluster.kill_agent(1);
    let [one, two] =
        [Ack::Default, Ack::Nodes(2)].map(|ack| send_deploy(&mut cluster, 0, ack, Duration::from_secs(300)));
    cluster.until("it is acknowledged", 60, |f| f.replies.contains_key(&one));
    let alone = written(&cluster.replies[&one]);
    assert_eq!((alone.durable_on.as_slice(), alone.wanted), ([id(0)].as_slice(), 1));
    assert_eq!(alone.warnings, ["down, and will get this write when they are back: n1"]);
    assert!(!cluster.replies.contains_key(&two), "two were asked for");
}

#[test]
fn ack_timeout_names_unconfirmed_nodes() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[2].disk_hangs = true;
    for ack in [Ack::All, Ack::Nodes(3)] {
        let late = deploy(&mut cluster, 0, ack, Duration::from_secs(1));
        assert_eq!((late.durable_on.as_slice(), late.wanted), ([id(0), id(1)].as_slice(), 3));
        assert_eq!(late.warnings, ["have not confirmed this write yet: n2"]);
    }
}

#[test]
fn returning_node_acknowledges_pending_write() {
    let mut cluster = Cluster::new(2);
    cluster.kill_agent(1);
    let first = send_deploy(&mut cluster, 0, Ack::Nodes(2), Duration::from_secs(300));
    cluster.run(Duration::from_secs(60));
    let _other = deploy(&mut cluster, 0, Ack::Nodes(1), Duration::from_secs(1));
    cluster.run(Duration::from_secs(1));
    cluster.boot(1);
    cluster.until("it is acknowledged", 60, |f| f.replies.contains_key(&first));
    let Reply::Written(written) = cluster.reply(first) else { panic!("refused") };
    assert_eq!(written.durable_on, [id(0), id(1)]);
}

/// By the node's own timestamps, all writes of the other nodes lie far in the past.
#[test]
fn node_with_clock_ahead_does_not_confirm_write_that_it_lacks() {
    let mut cluster = Cluster::new(4);
    let mut agent = service(0);
    agent.mode = Mode::Global;
    cluster.deploy(0, &[("agent", agent)]);
    cluster.until("one is up on each node", 5, |f| f.is_up("agent", 4));
    cluster.hosts[3].clock_ahead = Duration::from_secs(86_400);
    cluster.run(Duration::from_secs(5));
    let alloc = *cluster.hosts[3].running.keys().next().expect("something runs there");
    cluster.exit(3, alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(5));
    cluster.cut.extend([(0, 3), (1, 3), (2, 3)]);
    let hlc = Hlc(deploy(&mut cluster, 0, Ack::Nodes(3), Duration::from_secs(5)).hlc);
    let request = cluster.request(3, Request::AtLeast { hlc, timeout: Duration::from_millis(300) });
    assert_eq!(refused(&cluster.reply(request)).0, RejectionKind::TimedOut);
}

#[test]
fn at_least_is_satisfied_by_write_that_lost_a_conflict() {
    let mut cluster = Cluster::new(2);
    let timeout = Duration::from_secs(5);
    deploy(&mut cluster, 0, Ack::All, timeout);
    cluster.cut.insert((0, 1));
    let [lost, won] = [(0, 2), (1, 3)].map(|(n, replicas)| {
        cluster.run(Duration::from_secs(1));
        let request = cluster.request(n, Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout });
        Hlc(written(&cluster.reply(request)).hlc)
    });
    assert!(lost < won);
    heal(&mut cluster);
    for (n, hlc) in [(0, lost), (1, lost), (0, won), (1, won)] {
        let request = cluster.request(n, Request::AtLeast { hlc, timeout });
        assert_eq!(cluster.reply(request), Reply::Held, "{hlc:?} at {n}");
    }
}

fn write(cluster: &mut Cluster, n: usize, request: Request) {
    let request_id = cluster.request(n, request);
    written(&cluster.reply(request_id));
}

/// Returns each node's warnings about lost writes, sorted.
fn conflict_warnings(cluster: &Cluster) -> Vec<Vec<String>> {
    let of = |host: &Host| {
        let warnings = host.events.iter().filter(|event| event.reason.level() == NoticeLevel::Warn);
        let texts = warnings.map(|event| event.reason.to_string()).filter(|text| text.starts_with("concurrent writes"));
        let mut texts: Vec<String> = texts.collect();
        texts.sort();
        texts
    };
    cluster.hosts.iter().map(of).collect()
}

/// Returns the warnings that the conflicts on node `n` should have caused.
fn expected_warnings(cluster: &Cluster, n: usize) -> Vec<String> {
    let rows = query::conflicts(cluster.hosts[n].node.as_ref().expect("it runs"));
    let text = |row: &query::ConflictRow| format!("concurrent writes of {}; see `dunlin conflicts`", row.what);
    // Conflicts of kind "other", such as those of kept revisions, cause no warning.
    let mut texts: Vec<String> = rows.iter().filter(|row| row.kind != "other").map(text).collect();
    texts.sort();
    texts
}

fn heal(cluster: &mut Cluster) {
    cluster.cut.clear();
    cluster.until("all hold the same", 60, |f| {
        let nodes = f.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| node.gossip().state().sync_root()).collect::<BTreeSet<u64>>().len() == 1
    });
    cluster.run(Duration::from_secs(5));
}

#[test]
fn every_node_warns_once_of_lost_write() {
    let mut cluster = Cluster::new(3);
    let timeout = Duration::from_secs(5);
    deploy(&mut cluster, 0, Ack::All, timeout);
    cluster.kill_agent(1);
    cluster.cut.insert((0, 2));
    cluster.run(Duration::from_secs(1));
    write(&mut cluster, 0, Request::Scale { service: key("web"), replicas: 2, ack: Ack::Nodes(1), timeout });
    write(&mut cluster, 2, Request::Remove { stack: stack(), ack: Ack::Nodes(1), timeout });
    assert!(conflict_warnings(&cluster).iter().all(Vec::is_empty), "nobody knows of both yet");
    heal(&mut cluster);
    let lost = expected_warnings(&cluster, 0);
    assert!(lost.iter().any(|text| text.contains("shop/web;")), "{lost:?}");
    assert_eq!(conflict_warnings(&cluster), [lost.clone(), Vec::new(), lost.clone()]);
    // Node 1 receives both writes at once.
    cluster.boot(1);
    heal(&mut cluster);
    assert_eq!(conflict_warnings(&cluster), [lost.clone(), lost.clone(), lost]);

    // A later write supersedes both, so the next conflict is a new one.
    deploy(&mut cluster, 0, Ack::All, timeout);
    cluster.hosts.iter_mut().for_each(|host| host.events.clear());
    cluster.cut.extend([(0, 2), (1, 2)]);
    cluster.run(Duration::from_secs(1));
    for (n, replicas) in [(0, 3), (2, 4)] {
        write(&mut cluster, n, Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout });
    }
    heal(&mut cluster);
    let lost = vec!["concurrent writes of shop/web; see `dunlin conflicts`".to_string()];
    assert_eq!(conflict_warnings(&cluster), [lost.clone(), lost.clone(), lost]);
}

#[test]
fn concurrent_orders_warn_only_if_one_is_lost() {
    let mut cluster = Cluster::new(2);
    let timeout = Duration::from_secs(5);
    let label =
        |value: &str| OrderEdit::Label { set: [("rack".to_string(), value.to_string())].into(), remove: Vec::new() };
    let drain = |seconds: Option<u64>| OrderEdit::Drain { deadline: seconds.map(Duration::from_secs) };
    // The later of two drains wins, so the 60 s deadline is lost.
    let drains = [drain(Some(60)), drain(None)];
    for (edits, lost) in [([OrderEdit::Cordon, label("7")], 0), ([label("8"), label("9")], 1), (drains, 2)] {
        cluster.cut.insert((0, 1));
        cluster.run(Duration::from_secs(1));
        for (n, edit) in edits.into_iter().enumerate() {
            write(&mut cluster, n, Request::Order { node: id(1), edit, ack: Ack::Nodes(1), timeout });
        }
        heal(&mut cluster);
        assert_eq!(expected_warnings(&cluster, 0).len(), 1, "the conflict is listed either way");
        assert_eq!(conflict_warnings(&cluster).iter().map(Vec::len).collect::<Vec<_>>(), [lost, lost]);
    }
}

#[test]
fn token_events_name_the_node_that_created_or_removed_it() {
    let mut cluster = Cluster::new(3);
    let created = cluster.wall();
    let expires = Wall(u64::MAX);
    let secret_hash = [7; 32];
    let label = String::new();
    let token = Token { id: TokenId(1), secret_hash, issuer: id(1), label, created, expires, uses: None };
    write(&mut cluster, 1, Request::CreateToken(token));
    cluster.run(Duration::from_secs(1));
    write(&mut cluster, 2, Request::RemoveTokens(vec![TokenId(1)]));
    // Run until the tombstone is garbage-collected.
    cluster.run(Duration::from_secs(3 * 3_600));
    let of_tokens = |host: &Host| -> Vec<(Option<NodeId>, String)> {
        let events = host.events.iter().filter(|event| event.reason.to_string().starts_with("token "));
        events.map(|event| (event.node, event.reason.to_string())).collect()
    };
    let name = "token 0000000000000001";
    let expected = vec![(Some(id(1)), format!("{name} created")), (Some(id(2)), format!("{name} removed"))];
    for host in &cluster.hosts {
        assert_eq!(of_tokens(host), expected);
    }
}
