//! A node has only some records of a batch, or has lost one, when a removal meets that batch.

use dunlin_gossip::model::{ServiceName, WaveSize, Waves};
use dunlin_gossip::wire::{Kind, RecordId};

use super::backups::{node, send};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

fn remove() -> Request {
    Request::Remove { stack: stack(), ack: Ack::Nodes(1), timeout: TIMEOUT }
}

/// Deploys version 2 of `web` in waves at node 0, and passes only its staged record to node 1.
fn stage_behind_cut() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(2))]);
    cluster.until("it runs", 20, |f| f.is_up("web", 2));
    cluster.cut.insert((0, 1));

    let mut newer = service(2);
    newer.spec.environment.insert("VERSION".into(), "2".into());
    let request = Request::Deploy {
        stack: stack(),
        services: [(ServiceName::new("web").expect("a name"), newer)].into(),
        policies: BTreeMap::new(),
        waves: Some(Waves { first: WaveSize::Nodes(1), wait: Duration::from_secs(30) }),
        options: Default::default(),
        ack: Ack::Nodes(1),
        timeout: TIMEOUT,
    };
    written(&send(&mut cluster, 0, request));
    assert!(node(&cluster, 0).view().wave(&stack()).is_some());

    cluster.kill_agent(1);
    cluster.copy_records(0, 1, |id| id.kind == Kind::STAGED);
    cluster.boot(1);
    cluster.run(Duration::from_secs(1));
    cluster
}

#[test]
fn removal_that_has_not_seen_a_wave_leaves_it_whole() {
    let mut cluster = stage_behind_cut();
    written(&send(&mut cluster, 1, remove()));
    cluster.cut.clear();

    let has_ended = |f: &Cluster| (0..2).all(|n| node(f, n).view().wave(&stack()).is_none());
    cluster.until("the wave has ended", 120, |f| has_ended(f) && f.is_up("web", 2));
    let mut running = cluster.hosts.iter().flat_map(|host| host.running.values());
    assert!(running.any(|spec| spec.environment.contains_key("VERSION")));
}

#[test]
fn removal_that_has_seen_a_wave_deletes_its_staged_services() {
    let mut cluster = stage_behind_cut();
    cluster.cut.clear();
    cluster.until("the wave has arrived", 20, |f| node(f, 1).view().wave(&stack()).is_some());
    written(&send(&mut cluster, 1, remove()));
    cluster.until("nothing is staged", 20, |f| (0..2).all(|n| node(f, n).view().staged(&stack()).next().is_none()));
}

/// Node 0 scales `web` while node 1 removes its stack. One record of the scaling is damaged before the removal arrives.
#[test]
fn concurrent_deletion_does_not_repair_a_damaged_record() {
    for damaged in [RecordId::service(&key("web")), RecordId::stack(&stack())] {
        let mut cluster = Cluster::new(2);
        order(&mut cluster, 1, OrderEdit::Cordon);
        cluster.deploy(0, &[("web", service(1))]);
        cluster.until("it runs", 20, |f| f.is_up("web", 1));

        cluster.cut.insert((0, 1));
        let scale = Request::Scale { service: key("web"), replicas: 2, ack: Ack::Nodes(1), timeout: TIMEOUT };
        written(&send(&mut cluster, 0, scale));
        written(&send(&mut cluster, 1, remove()));
        cluster.until("both replicas run", 20, |f| f.placed("web").len() == 2);

        cluster.kill_agent(0);
        cluster.damage_value(0, &damaged);
        cluster.boot(0);
        cluster.cut.clear();
        cluster.until("the deletion has arrived", 60, |f| {
            node(f, 0).gossip().state().siblings(&damaged).iter().any(|record| record.payload().is_none())
        });
        cluster.run(Duration::from_secs(10));
        assert_eq!(cluster.placed("web").len(), 2, "{damaged:?}");
    }
}
