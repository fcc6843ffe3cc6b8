//! Learnt reservations: a service that states no reservation gets one from its usage. Every node sees it, and it never
//! stops or delays a replica.

use dunlin_gossip::model::{AllocId, Mode, Resources, Service};
use dunlin_gossip::time::Duration;

use crate::contract::{DriverEvent, Input};
use crate::query::{self, AllocationRow, ask};
use crate::tests::stories::cluster::{Cluster, service};
use crate::tests::stories::failures::{container, with_engines};

const MIB: u64 = 1 << 20;
const SPAN: Duration = Duration::from_secs(301);

/// Returns a service that states no reservation.
fn unreserved(replicas: u32) -> Service {
    let mut service = service(replicas);
    service.spec.reservation = Resources::DEFAULT_REQUEST;
    service
}

fn rows(cluster: &Cluster, n: usize, service: &str) -> Vec<AllocationRow> {
    cluster.ps(n).into_iter().filter(|row| row.service == format!("shop/{service}")).collect()
}

/// Reports the usage `used` for all replicas of a service, for `spans` spans.
fn report_usage(cluster: &mut Cluster, service: &str, spans: usize, used: Resources) {
    for _ in 0..=spans {
        for row in rows(cluster, 0, service) {
            let host = cluster.hosts.iter().position(|host| host.id.to_string() == row.node_id).expect("a host");
            let alloc = AllocId::parse(&row.id).expect("an id");
            cluster.enqueue(host, Duration::ZERO, Input::Driver(DriverEvent::Used { alloc, used }));
        }
        cluster.run(SPAN);
    }
}

#[test]
fn usage_is_learnt_shown_and_inherited_by_new_replicas() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", unreserved(1))]);
    cluster.until("it is up", 3, |f| f.is_up("web", 1));
    let started = cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    report_usage(&mut cluster, "web", 1, Resources { cpu_milli: 200, memory_bytes: 100 * MIB });
    let row = rows(&cluster, 1, "web").remove(0);
    assert_eq!((row.cpu_reserved_milli, row.memory_reserved_bytes, row.learnt), (250, 128 * MIB, true));
    assert_eq!(
        cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>(),
        started,
        "nothing is restarted for it"
    );
    let view = cluster.hosts[1].node.as_ref().expect("it runs").view();
    let asks = ask::explain(view, "web.1").expect("an answer").asks.join(", ");
    assert!(
        asks.starts_with("0.1 cpu by default (0.25 learnt), 64 MiB of memory by default (128 MiB learnt)"),
        "{asks}"
    );
    cluster.deploy(0, &[("web", unreserved(2))]);
    cluster.until("both are up", 3, |f| f.is_up("web", 2));
    assert!(rows(&cluster, 0, "web").iter().all(|row| row.cpu_reserved_milli == 250), "the second begins with it");
    report_usage(&mut cluster, "web", 7, Resources { cpu_milli: 1, memory_bytes: MIB });
    let rows = rows(&cluster, 0, "web");
    assert!(rows.iter().all(|row| (row.cpu_reserved_milli, row.memory_reserved_bytes) == (50, 32 * MIB)), "{rows:?}");
}

#[test]
fn learnt_reservation_is_capped_by_node_and_released_when_it_shrinks() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", unreserved(3)), ("stated", service(1))]);
    cluster.until("all are up", 3, |f| f.is_up("web", 3) && f.is_up("stated", 1));
    let stated = rows(&cluster, 0, "stated").remove(0).cpu_reserved_milli;
    let used = Resources { cpu_milli: 900, memory_bytes: MIB };
    report_usage(&mut cluster, "web", 2, used);
    report_usage(&mut cluster, "stated", 2, used);
    assert_eq!(rows(&cluster, 0, "stated").remove(0).cpu_reserved_milli, stated, "a stated reservation is fixed");
    let node = cluster.hosts[0].node.as_ref().expect("it runs");
    let row = query::nodes(node).remove(0);
    assert_eq!(row.cpu_reserved_milli, row.cpu_milli, "exactly the node's capacity");
    let mut less = cluster.hosts[0].header.clone();
    less.allocatable.cpu_milli = 300 + stated;
    cluster.enqueue(0, Duration::ZERO, Input::Host(Box::new(less)));
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.hosts[0].running.len(), 4, "a learnt reservation stops no replica");
    assert!(rows(&cluster, 0, "web").iter().all(|row| row.cpu_reserved_milli == 100 && !row.learnt));
}

#[test]
fn learnt_reservation_does_not_block_new_replicas() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", unreserved(2))]);
    cluster.until("both are up", 3, |f| f.is_up("web", 2));
    report_usage(&mut cluster, "web", 2, Resources { cpu_milli: 3_000, memory_bytes: MIB });
    let left = |f: &Cluster| {
        let nodes = query::nodes(f.hosts[0].node.as_ref().expect("it runs")).into_iter();
        nodes.map(|row| row.cpu_milli.checked_sub(row.cpu_reserved_milli)).collect::<Vec<_>>()
    };
    assert_eq!(left(&cluster), [Some(0), Some(0)], "{}", cluster.describe());
    let before: Vec<AllocId> = cluster.hosts.iter().flat_map(|host| host.running.keys().copied()).collect();
    let mut db = service(3);
    db.spec.reservation.cpu_milli = 300;
    cluster.deploy(0, &[("web", unreserved(6)), ("db", db)]);
    cluster.until("all have room", 10, |f| f.is_up("web", 6) && f.is_up("db", 3));
    assert!(left(&cluster).iter().all(Option::is_some), "no node is overcommitted");
    let still_runs = |id: &AllocId| cluster.hosts.iter().any(|host| host.running.contains_key(id));
    assert!(before.iter().all(still_runs), "no replica is preempted: {}", cluster.describe());
}

#[test]
fn default_reservations_keep_no_container_off_the_survivors() {
    let mut cluster = with_engines(3);
    cluster.deploy(0, &[("web", Service { mode: Mode::Replicated(70), ..container() })]);
    cluster.until("all are up", 20, |f| f.is_up("web", 70));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    assert_eq!(ask::suppose(view, &[], &[ask::Change::Lose("node=n2".into())]).expect("a node").unplaceable, 0);

    cluster.kill(2);
    cluster.until("all are back", 20, |f| f.hosts[0].running.len() + f.hosts[1].running.len() == 70);
}
