//! The loss of a host: its leases pass on together, and it is one problem.

use dunlin_gossip::id::Generation;
use dunlin_gossip::model::{Ballot, Fate, GroupId, OldData, OldDataId, Overrun};

use super::copy_reports::{GROUP, mounting, run_with_films, running, volume};
use super::failures::container;
use super::*;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::lease::message::Message;
use crate::lease::tenure::{Wish, key_of};
use crate::query;
use crate::query::feed::{Feed, Topic};

fn node(cluster: &Cluster, n: usize) -> &Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

/// Cuts the power of the host of `db`, and returns another host once that has found it down.
fn lose_host(cluster: &mut Cluster) -> usize {
    let (_, lost) = cluster.placed("db")[0];
    let other = (lost + 1) % 3;
    cluster.kill(lost);
    cluster.until("it is down", 120, |f| !node(f, other).view().is_up(id(lost)));
    other
}

#[test]
fn lost_host_causes_the_wait_for_its_data_but_not_an_unrelated_wait() {
    let mut cluster = running(3, mounting(&["data"], &[]));
    let mut huge = container();
    huge.spec.reservation.memory_bytes = 1 << 50;
    cluster.deploy(0, &[("db", mounting(&["data"], &[])), ("huge", huge)]);
    cluster.run(Duration::from_secs(2));
    let other = lose_host(&mut cluster);
    cluster.run(Duration::from_secs(30));

    let rows = query::problems(node(&cluster, other), cluster.wall());
    let find = |name: &str| rows.iter().find(|row| row.subject == key(name).to_string()).expect("a problem");
    assert_eq!(rows[0].loss.as_ref().expect("a loss").down, [stack().to_string()]);
    assert_eq!(find("db").caused_by.as_ref(), Some(&rows[0].key));
    assert_eq!(find("huge").caused_by, None);

    let sightings = query::sightings(node(&cluster, other), cluster.wall());
    assert!(sightings[0].problem.text.contains("not answering"));
    assert!(sightings.iter().any(|sighting| sighting.is_effect));
}

#[test]
fn feed_updates_the_problem_of_a_lost_host_once_its_application_has_moved() {
    let mut cluster = running(3, container());
    let other = lose_host(&mut cluster);
    let mut feed = Feed::default();
    feed.mark_all(node(&cluster, other));
    while feed.step(node(&cluster, other), cluster.wall()) {}

    cluster.run(Duration::from_secs(60));
    feed.mark_unsettled(node(&cluster, other));
    while feed.step(node(&cluster, other), cluster.wall()) {}
    let expected = format!(r#""moved":["{}"],"blocks_failover":false"#, stack());
    let rows = feed.tables().rows().get(&Topic::Problems).expect("problems");
    assert!(rows.values().flatten().any(|row| row.contains(&expected)));
}

#[test]
fn outage_after_a_service_has_moved_is_no_effect_of_the_lost_host() {
    let mut cluster = running(3, container());
    let other = lose_host(&mut cluster);
    let survivors = [other, (other + 1) % 3];
    cluster.until("it has moved", 60, |f| survivors.iter().any(|n| !f.hosts[*n].running.is_empty()));

    let timeout = Duration::from_secs(5);
    for n in survivors {
        cluster.request(n, Request::Order { node: id(n), edit: OrderEdit::Cordon, ack: Ack::Default, timeout });
    }
    for replicas in [0, 1] {
        cluster.request(other, Request::Scale { service: key("db"), replicas, ack: Ack::Default, timeout });
        cluster.run(Duration::from_secs(30));
    }

    let rows = query::problems(node(&cluster, other), cluster.wall());
    let outage = rows.iter().find(|row| row.subject == key("db").to_string()).expect("a problem");
    assert_eq!(outage.caused_by, None);
}

#[test]
fn cache_that_stays_on_a_lost_host_is_an_effect_of_its_loss() {
    let mut cluster = run_with_films("/films");
    let other = lose_host(&mut cluster);
    let view = &mut cluster.hosts[other].node.as_mut().expect("it runs").view;
    let home = view.volumes()[&volume("/films")].clone();
    let left = OldData::new(home.node, GROUP, [(volume("/films"), home.since)].into(), Fate::Left);
    view.copies.protections.clear();
    view.copies.old_data.set(OldDataId(1), Some(OldData { is_overruled: true, ..left }.into()));

    let rows = query::problems(node(&cluster, other), cluster.wall());
    let cache = rows.iter().find(|row| row.reason == "writes-set-aside").expect("a problem");
    assert!(cache.caused_by.is_some());
}

#[test]
fn problem_of_a_set_aside_point_tells_a_moment_from_a_long_loss_and_from_damage() {
    let mut cluster = Cluster::new(1);
    let members = ["data", "data2"].map(|name| (volume(name), Default::default())).into();
    let mut old = OldData { point: Some("e69fa246".into()), ..OldData::new(id(0), GROUP, members, Fate::SetAside) };
    old.changes.add("data2/rows");
    let mut describe = |old: OldData| {
        cluster.hosts[0].node.as_mut().expect("it runs").view.copies.old_data.set(OldDataId(1), Some(old.into()));
        let rows = query::problems(node(&cluster, 0), cluster.wall());
        rows.into_iter().find(|row| row.text.contains("data2/rows"))
    };

    assert!(describe(OldData { overrun: Overrun::Absent, ..old.clone() }).is_none());
    for (seconds, words) in [(0, "for under a second"), (15, "for 15s")] {
        let problem = describe(OldData { overrun: Overrun::Seconds(seconds), ..old.clone() }).expect("a problem");
        assert!(problem.text.contains(words), "{}", problem.text);
    }
    let damage = describe(OldData { is_damage: true, ..old }).expect("a problem");
    assert_eq!(damage.reason, "data-damaged");
    assert_eq!(damage.subject, "data2");
}

#[test]
fn standby_with_a_lower_ballot_gets_the_leases_of_all_groups_at_once() {
    let mut cluster = Cluster::new(1);
    cluster.run(Duration::from_secs(30));
    let now = cluster.now;
    let wall = cluster.wall();
    let node = cluster.hosts[0].node.as_mut().expect("it runs");
    let groups = (0..20).map(GroupId);
    let homes_ballot = Ballot { number: 1_000, node: id(1), generation: Generation(1) };
    for group in groups.clone() {
        let prepare = Message::Prepare { list: node.voters().version, key: key_of(group), ballot: homes_ballot };
        node.call_leases(now, wall, &mut Outputs::default(), |leases, call| leases.handle(call, id(1), prepare));
    }
    let replies = node.leases.take_messages_to(id(1)).expect("replies");
    assert!(replies.iter().all(|reply| matches!(reply, Message::Promise { .. })));

    node.leases.set_wishes(&groups.map(|group| (group, Wish::Decide)).collect(), now);
    let soon = now + Duration::from_millis(100);
    for at in [now, soon] {
        node.update_leases(at, wall, &mut Outputs::default());
    }
    assert_eq!(node.leases.tenures().values().filter(|tenure| tenure.is_held(soon)).count(), 20);
}
