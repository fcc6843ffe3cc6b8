//! Hold-down: placement avoids a node that failed recently, but only if the rest of the cluster stayed up.

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::time::Duration;

use crate::contract::Input;
use crate::tests::stories::cluster::{Cluster, service};

/// Returns the number of recent failures of host `of`, as node 0 sees it.
fn flaps(cluster: &Cluster, of: usize) -> u32 {
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let header = view.nodes().get(&cluster.hosts[of].id).and_then(|known| known.header.clone());
    header.map_or(0, |header| header.flaps.count)
}

/// Counts the replicas that do not run on host 1.
fn elsewhere(cluster: &Cluster) -> usize {
    cluster.placed("web").iter().filter(|(_, host)| *host != 1).count()
}

#[test]
fn node_that_failed_alone_is_held_down_for_a_minute() {
    for crashes in [true, false] {
        let mut cluster = Cluster::new(3);
        cluster.deploy(0, &[("web", service(6))]);
        cluster.until("six are up", 3, |f| f.is_up("web", 6));
        if crashes {
            cluster.kill(1);
        } else {
            cluster.cut.extend([(0, 1), (1, 2)]);
        }
        cluster.until("the others run all", 20, |f| elsewhere(f) == 6);
        cluster.cut.clear();
        if crashes {
            cluster.hosts[1].crashed = true;
            cluster.boot(1);
        }
        cluster.until("it is back without work", 20, |f| f.is_up("web", 6) && elsewhere(f) == 6 && flaps(f, 1) == 1);
        cluster.run(Duration::from_secs(35));
        cluster.kill(2);
        cluster.until("the replicas of node 2 are up again", 10, |f| f.is_up("web", 6));
        assert_eq!(elsewhere(&cluster), 6, "{}", cluster.describe());
    }
}

#[test]
fn held_down_node_takes_replicas_that_fit_nowhere_else() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(6))]);
    cluster.until("six are up", 3, |f| f.is_up("web", 6));
    cluster.kill(1);
    cluster.until("the others run all", 20, |f| elsewhere(f) == 6);
    cluster.hosts[1].crashed = true;
    cluster.boot(1);
    let mut less = cluster.hosts[1].header.clone();
    less.allocatable.cpu_milli = 300;
    cluster.enqueue(1, Duration::from_secs(1), Input::Host(Box::new(less)));
    cluster.until("it is back without work", 20, |f| f.is_up("web", 6) && elsewhere(f) == 6 && flaps(f, 1) == 1);
    cluster.run(Duration::from_secs(5));
    // Node 1 would take the first three new replicas. They go to the other nodes, which then lack room for the last.
    cluster.deploy(0, &[("web", service(23))]);
    cluster.until("there is room for all, and they are up", 10, |f| f.is_up("web", 23));
    assert_eq!(elsewhere(&cluster), 20, "{}", cluster.describe());
}

#[test]
fn crash_counts_as_flap_and_clean_restart_does_not() {
    let mut cluster = Cluster::new(3);
    for (crashed, count) in [(true, 1), (true, 2), (false, 2)] {
        cluster.kill_agent(1);
        cluster.hosts[1].crashed = crashed;
        cluster.boot(1);
        cluster.run(Duration::from_secs(15));
        assert_eq!(flaps(&cluster, 1), count);
    }
}

#[test]
fn node_is_shown_as_flapping_only_after_its_second_power_cut() {
    let mut cluster = Cluster::new(3);
    let expected =
        [("is back after an outage;", NoticeLevel::Info), ("is flapping (recent outages: 2);", NoticeLevel::Warn)];
    for (start, level) in expected {
        cluster.kill(1);
        cluster.run(Duration::from_secs(15));
        cluster.hosts[1].crashed = true;
        cluster.boot(1);
        cluster.run(Duration::from_secs(15));

        let event = cluster.hosts[0].events.iter().rfind(|event| event.reason.code() == "flapping").expect("an event");
        assert!(event.reason.to_string().starts_with(start), "{}", event.reason);
        assert_eq!(event.reason.level(), level);
    }
}

#[test]
fn cluster_wide_power_cut_does_not_delay_later_takeover() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    for n in 0..3 {
        cluster.kill(n);
        cluster.hosts[n].crashed = true;
    }
    (0..3).for_each(|n| cluster.boot(n));
    cluster.until("three are up again", 15, |f| f.is_up("web", 3) && (0..3).all(|n| flaps(f, n) == 1));
    cluster.run(Duration::from_secs(12));
    let died = cluster.now;
    cluster.kill(2);
    cluster.until("three are up on two nodes", 10, |f| f.is_up("web", 3));
    assert!(cluster.now.since(died) < Duration::from_secs(3), "{:?}", cluster.now.since(died));
}
