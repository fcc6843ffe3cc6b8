//! Clusters with two wire versions. A node reads the fields that it knows and keeps the rest. It refuses edits that
//! would drop fields, and names a node that can make them.

use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{Coverage, RecordId, WireVersion, rehearsal};

use crate::contract::{Ack, OrderEdit, RejectionKind, Reply, Request};
use crate::tests::stories::cluster::{Cluster, id, key, service, stack};
use crate::tests::stories::{refused, written};

fn gossip(cluster: &Cluster, n: usize) -> &Gossip {
    cluster.hosts[n].node.as_ref().expect("its agent runs").gossip()
}

fn start_as(cluster: &mut Cluster, n: usize, wire: WireVersion) {
    cluster.kill_agent(n);
    cluster.hosts[n].wire = wire;
    cluster.hosts[n].header.version = format!("{}.0.0", wire.0);
    cluster.boot(n);
    cluster.until("all nodes are synced and know its version", 60, |f| {
        let up: Vec<usize> = (0..f.hosts.len()).filter(|m| f.hosts[*m].node.is_some()).collect();
        let root = gossip(f, n).state().root();
        up.iter().all(|m| gossip(f, *m).state().root() == root && gossip(f, *m).declared_by(id(n)) == wire)
    });
}

fn scale(cluster: &mut Cluster, n: usize, replicas: u32) -> Reply {
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request = cluster.request(n, Request::Scale { service: key("web"), replicas, ack, timeout });
    cluster.reply(request)
}

/// Returns the value of the stack's record of a kind that only the next version knows, on node `n`.
fn next_version_record(cluster: &Cluster, n: usize) -> Option<u64> {
    gossip(cluster, n).state().value(&rehearsal::of_stack(&stack())).and_then(|r| rehearsal::read(r.payload()?))
}

#[test]
fn old_node_runs_newer_deploy_and_keeps_unknown_fields() {
    let mut cluster = Cluster::new(3);
    start_as(&mut cluster, 0, WireVersion::NEXT);
    written(&cluster.deploy(0, &[("web", service(6))]));
    cluster.until("all replicas run and are named everywhere", 20, |f| f.is_up("web", 6));
    let on_old = cluster.placed("web").iter().filter(|(_, n)| *n > 0).count();
    assert!(on_old > 0, "old nodes take part");
    let has_warned =
        |n: usize| cluster.hosts[n].events.iter().any(|event| event.reason.to_string().contains("does not know"));
    assert_eq!([0, 1, 2].map(has_warned), [false, true, true], "old nodes warn of unknown fields");
    let revisions: std::collections::BTreeSet<_> = (0..3).flat_map(|n| cluster.ps(n)).map(|row| row.revision).collect();
    assert_eq!(revisions.len(), 1, "all name the revision alike");
    // The newer node stops, and the others restart from their own disks.
    cluster.kill_agent(0);
    for n in [1, 2] {
        cluster.kill_agent(n);
        cluster.boot(n);
    }
    cluster.until("they are back", 30, |f| (1..3).all(|n| gossip(f, n).is_synced()));
    let record = gossip(&cluster, 1).state().value(&RecordId::service(&key("web"))).cloned().expect("the service");
    assert_eq!(WireVersion::CURRENT.coverage(&record), Coverage::Part);
    assert_eq!(WireVersion::NEXT.coverage(&record), Coverage::Whole);
    let kept = next_version_record(&cluster, 1);
    assert!(kept.is_some() && kept == next_version_record(&cluster, 2));
    start_as(&mut cluster, 2, WireVersion::NEXT);
    assert_eq!(next_version_record(&cluster, 2), kept, "a newer one reads it again");
}

#[test]
fn edit_that_would_drop_fields_is_refused_and_names_newer_node() {
    let mut cluster = Cluster::new(3);
    start_as(&mut cluster, 1, WireVersion::NEXT);
    written(&cluster.deploy(1, &[("web", service(2))]));
    cluster.until("it runs", 20, |f| f.is_up("web", 2));
    let (kind, text) = refused(&scale(&mut cluster, 0, 3));
    assert_eq!(kind, RejectionKind::Unavailable);
    assert!(text.contains("service shop/web") && text.contains("ask node n1, which runs dunlin 2.0.0"), "{text}");
    written(&scale(&mut cluster, 1, 3));
    cluster.until("the newer node has scaled it", 20, |f| f.is_up("web", 3));
    // No running node knows the fields. The error says so, and a full deploy still works.
    start_as(&mut cluster, 1, WireVersion::CURRENT);
    let (_, text) = refused(&scale(&mut cluster, 1, 1));
    assert!(text.contains("no live node knows them") && text.contains("deploy"), "{text}");
    written(&cluster.deploy(0, &[("web", service(1))]));
    written(&scale(&mut cluster, 2, 2));
    cluster.until("edits work again", 20, |f| f.is_up("web", 2));
}

#[test]
fn refused_order_names_its_target_node() {
    let mut cluster = Cluster::new(3);
    start_as(&mut cluster, 1, WireVersion::NEXT);
    let cordon = |cluster: &mut Cluster, n: usize| {
        let edit = OrderEdit::Cordon;
        let ack = Ack::All;
        let timeout = Duration::from_secs(5);
        let request = cluster.request(n, Request::Order { node: id(2), edit, ack, timeout });
        cluster.reply(request)
    };
    written(&cordon(&mut cluster, 1));
    let (_, text) = refused(&cordon(&mut cluster, 0));
    assert!(text.starts_with("the orders record of node n2 was written by") && text.contains("ask node n1"), "{text}");
}

#[test]
fn nodes_receive_only_their_own_wire_version() {
    let mut cluster = Cluster::new(4);
    start_as(&mut cluster, 0, WireVersion::NEXT);
    start_as(&mut cluster, 1, WireVersion::NEXT);
    cluster.run(Duration::from_secs(10));
    assert!(
        gossip(&cluster, 0).rehearsal_frames() + gossip(&cluster, 1).rehearsal_frames() > 0,
        "new nodes exchange new frames"
    );
    let unreadable: u64 = (0..4).map(|n| gossip(&cluster, n).unreadable()).sum();
    assert_eq!(unreadable, 0, "old nodes receive no new frames");
    start_as(&mut cluster, 0, WireVersion::CURRENT);
    cluster.run(Duration::from_secs(10));
    let foreign: u64 = (0..4).map(|n| gossip(&cluster, n).unreadable_frames()).sum();
    assert_eq!(foreign, 0, "a downgraded node receives old frames");
    // An unsolicited frame of the next version is dropped and counted.
    let (link, _) = gossip(&cluster, 2).links().next().expect("a link");
    let frame = GossipInput::Frame { link, frame: vec![2, 0, 0, 0, 2, 13, 7].into() };
    cluster.enqueue(2, Duration::ZERO, crate::contract::Input::Gossip(frame));
    cluster.run(Duration::from_secs(1));
    assert_eq!(gossip(&cluster, 2).unreadable_frames(), 1);
}
