//! Notifications: a lasting problem and its end are each told once, whatever happens to the node that tells them.

use dunlin_gossip::model::{NotifyFormat, NotifyTarget, Sealed};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::Kind;

use super::*;
use crate::contract::{DeliveryError, SealedEdit};
use crate::query::{self, NotifyRow};

const INTERVAL: Duration = Duration::from_secs(30);
/// Enough time for every message that is due, and for every repetition that is not.
const LONG: Duration = Duration::from_secs(150);

fn target(format: NotifyFormat) -> NotifyTarget {
    let url = Sealed { authority: 1, bytes: vec![1] };
    NotifyTarget { format, interval: INTERVAL, is_errors_only: false, since: Wall(1), shown_url: String::new(), url }
}

fn add(cluster: &mut Cluster, name: &str, target: NotifyTarget) -> Reply {
    let request = cluster.request(0, Request::Sealed(SealedEdit::AddNotifyTarget { name: name.to_owned(), target }));
    cluster.reply(request)
}

/// A cluster with the target `ops`.
fn start(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    written(&add(&mut cluster, "ops", target(NotifyFormat::Webhook)));
    cluster
}

/// One line for each message: its sender, then `+subject` for each beginning and `-subject` for each end.
fn messages(cluster: &Cluster) -> Vec<String> {
    let describe = |delivery: &crate::contract::Delivery| {
        let sign = |ended: Option<Wall>| if ended.is_some() { '-' } else { '+' };
        let incidents =
            delivery.incidents.iter().map(|(_, one)| format!(" {}{}", sign(one.ended), one.problem.subject));
        let mut words: Vec<String> = incidents.collect();
        words.sort();
        format!("{}:{}", delivery.sender, words.concat())
    };
    cluster.delivered.iter().map(describe).collect()
}

fn node(cluster: &Cluster, n: usize) -> &crate::Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

fn row(cluster: &Cluster, n: usize) -> NotifyRow {
    query::notify_targets(node(cluster, n)).remove(0)
}

/// Deploys services that fit no node. Each is a problem until [`repair`].
fn break_services(cluster: &mut Cluster, names: &[&str]) {
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = 64_000;
    let services: Vec<_> = names.iter().map(|name| (*name, huge.clone())).collect();
    written(&cluster.deploy(0, &services));
}

fn repair(cluster: &mut Cluster, n: usize) {
    written(&cluster.deploy(n, &[("web", service(1))]));
}

/// Makes a disk hang. Its node notices that at a write.
fn hang_disk(cluster: &mut Cluster, n: usize) {
    cluster.hosts[n].disk_hangs = true;
    let timeout = Duration::from_secs(5);
    cluster.request(n, Request::Order { node: id(n), edit: OrderEdit::Cordon, ack: Ack::Default, timeout });
}

fn refuse_deliveries(cluster: &mut Cluster, hosts: &[usize], retry_after: Option<Duration>) {
    for n in hosts {
        cluster.hosts[*n].delivery_result =
            Err(DeliveryError { text: "it answers 503".to_owned(), retry_after, status: Some(503) });
    }
}

#[test]
fn lasting_problem_and_its_end_are_told_once() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web"]);
    assert_eq!(row(&cluster, 2).open, 1);
    repair(&mut cluster, 0);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web", "n0: -shop/web"]);
    assert_eq!(node(&cluster, 2).gossip().state().of_kind(Kind::INCIDENT).count(), 0);
}

#[test]
fn single_crash_and_its_end_are_told_once() {
    let mut cluster = start(3);
    for host in &mut cluster.hosts {
        host.node.as_mut().expect("it runs").keep_journal();
    }
    repair(&mut cluster, 0);
    cluster.until("it is up", 5, |cluster| cluster.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    let alloc = *cluster.hosts[n].running.keys().next().expect("it runs");
    cluster.exit(n, alloc, Exit::Code(3));
    cluster.run(2 * LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web", "n0: -shop/web"]);
    assert_eq!(row(&cluster, 0).open, 0);
}

/// The signs of all beginnings and ends that the target gets while a replica crashes eight times with this gap.
fn signs_during_crashes(gap: Duration) -> String {
    let mut cluster = start(3);
    for host in &mut cluster.hosts {
        host.node.as_mut().expect("it runs").keep_journal();
    }
    repair(&mut cluster, 0);
    for _ in 0..8 {
        cluster.until("it is up", 90, |cluster| cluster.is_up("web", 1));
        let (_, n) = cluster.placed("web")[0];
        let alloc = *cluster.hosts[n].running.keys().next().expect("it runs");
        cluster.exit(n, alloc, Exit::Code(3));
        cluster.run(gap);
    }
    messages(&cluster).concat().matches(['+', '-']).collect()
}

#[test]
fn slow_crash_loop_is_not_resolved_between_its_crashes() {
    // The first crash is over before the second one shows that it is a loop.
    assert_eq!(signs_during_crashes(Duration::from_secs(150)), "+-+");
}

#[test]
fn crash_that_turns_into_a_loop_is_not_resolved() {
    assert_eq!(signs_during_crashes(Duration::from_secs(50)), "++");
}

#[test]
fn reboot_of_a_host_is_no_crash_of_its_replicas() {
    let mut cluster = start(1);
    repair(&mut cluster, 0);
    cluster.until("it is up", 5, |cluster| cluster.is_up("web", 1));
    cluster.kill(0);
    cluster.boot(0);
    cluster.hosts[0].node.as_mut().expect("it runs").keep_journal();
    cluster.run(2 * LONG);
    assert_eq!(cluster.ps(0)[0].restarts, 1);
    assert_eq!(messages(&cluster), [""; 0]);
}

#[test]
fn short_problem_and_short_recovery_are_not_told() {
    let mut cluster = start(3);
    cluster.kill(2);
    cluster.run(INTERVAL / 2);
    cluster.boot(2);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), [""; 0]);
    cluster.kill(2);
    cluster.run(LONG);
    cluster.boot(2);
    cluster.run(INTERVAL / 2);
    cluster.kill(2);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +n2"]);
}

#[test]
fn death_and_return_of_the_sender_are_told_by_the_next_node() {
    let mut cluster = start(3);
    cluster.kill(0);
    cluster.run(LONG);
    cluster.boot(0);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n1: +n0", "n1: -n0"]);
}

#[test]
fn problem_is_told_if_the_sender_dies_before_sending() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.until("the incident is replicated", 60, |cluster| row(cluster, 1).waiting == 1);
    cluster.kill(0);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n1: +shop/web", "n1: +n0"]);
}

#[test]
fn problem_is_not_repeated_if_the_sender_dies_after_sending() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.until("the delivery is replicated", 60, |cluster| row(cluster, 1).open == 1);
    cluster.kill(0);
    cluster.run(LONG);
    repair(&mut cluster, 1);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web", "n1: +n0", "n1: -shop/web"]);
}

#[test]
fn same_incident_is_repeated_if_the_sender_dies_before_it_records_the_delivery() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.until("the delivery", 60, |cluster| !cluster.delivered.is_empty());
    cluster.kill(0);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web", "n1: +shop/web", "n1: +n0"]);
    assert_eq!(cluster.delivered[0].incidents, cluster.delivered[1].incidents);
}

#[test]
fn restart_of_all_agents_neither_repeats_nor_ends_a_problem() {
    let mut cluster = Cluster::new(3);
    let hasty = NotifyTarget { interval: Duration::from_secs(1), ..target(NotifyFormat::Webhook) };
    written(&add(&mut cluster, "ops", hasty));
    cluster.kill(2);
    cluster.run(LONG);
    // A silent host stays suspect for longer than one that refuses packets.
    cluster.cut.extend([(0, 2), (1, 2)]);
    cluster.boot(2);
    refuse_deliveries(&mut cluster, &[2], None);
    (0..2).for_each(|n| cluster.kill_agent(n));
    (0..2).for_each(|n| cluster.boot(n));
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +n2"]);
}

#[test]
fn last_node_alive_tells_of_the_others() {
    let mut cluster = start(3);
    cluster.kill(0);
    cluster.kill(1);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n2: +n0 +n1"]);
    assert!(cluster.delivered[0].reach.is_minority());
}

#[test]
fn sender_that_loses_its_network_tells_nothing_false_afterwards() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.cut.extend([(0, 1), (0, 2)]);
    refuse_deliveries(&mut cluster, &[0], None);
    cluster.run(LONG);
    cluster.cut.clear();
    cluster.hosts[0].delivery_result = Ok(());
    cluster.run(LONG);
    let told: Vec<String> = messages(&cluster).iter().map(|message| message[3..].to_owned()).collect();
    assert_eq!(told.concat(), " +n0 +shop/web -n0");
    assert_eq!(row(&cluster, 0).state, "ok");
}

#[test]
fn each_side_of_a_partition_tells_of_the_other_and_the_end_is_told_once() {
    let mut cluster = start(3);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(LONG);
    let mut during = messages(&cluster);
    during.sort();
    assert_eq!(during, ["n0: +n1 +n2", "n1: +n0"]);
    cluster.delivered.clear();
    cluster.cut.clear();
    cluster.run(LONG);
    let mut ends: Vec<String> = messages(&cluster).iter().flat_map(|m| m[4..].split(' ').map(str::to_owned)).collect();
    ends.sort();
    assert_eq!(ends, ["-n0", "-n1", "-n2"]);
}

#[test]
fn minority_does_not_end_a_problem_that_it_cannot_see() {
    let mut cluster = start(3);
    hang_disk(&mut cluster, 2);
    cluster.run(LONG);
    cluster.kill(1);
    cluster.kill(2);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +n2", "n0: +n1 +n2"]);
}

#[test]
fn storm_is_one_message_and_later_problems_wait_for_the_interval() {
    let mut cluster = start(3);
    let names: Vec<String> = (0..40).map(|n| format!("s{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for count in 30..=40 {
        break_services(&mut cluster, &names[..count]);
        cluster.run(Duration::from_secs(2));
    }
    cluster.run(LONG);
    let sizes: Vec<usize> = cluster.delivered.iter().map(|delivery| delivery.incidents.len()).collect();
    assert_eq!(sizes.len(), 2, "{sizes:?}");
    assert_eq!(sizes.iter().sum::<usize>(), 40);
}

#[test]
fn node_that_cannot_reach_the_target_passes_it_on() {
    let mut cluster = start(3);
    refuse_deliveries(&mut cluster, &[0, 1], None);
    break_services(&mut cluster, &["web"]);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n2: +shop/web"]);
    assert_eq!(cluster.failed_deliveries.len(), 2);
}

#[test]
fn failing_target_is_retried_ever_more_slowly_and_learns_what_it_missed() {
    let mut cluster = start(3);
    refuse_deliveries(&mut cluster, &[0, 1, 2], None);
    break_services(&mut cluster, &["web"]);
    cluster.run(LONG);
    repair(&mut cluster, 0);
    cluster.run(LONG);
    let pauses: Vec<Duration> = cluster.failed_deliveries.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(pauses.len() > 3 && pauses.is_sorted(), "{pauses:?}");
    let problems = query::problems(node(&cluster, 1), cluster.wall());
    assert_eq!(problems.iter().map(|row| &*row.text).collect::<Vec<_>>(), ["gets no messages: it answers 503"]);

    cluster.hosts.iter_mut().for_each(|host| host.delivery_result = Ok(()));
    cluster.run(3 * LONG);
    assert_eq!(messages(&cluster).iter().map(|message| &message[3..]).collect::<Vec<_>>(), [" -shop/web"]);
    assert_eq!(query::problems(node(&cluster, 1), cluster.wall()), []);
}

#[test]
fn no_node_retries_before_the_time_that_the_target_asks_for() {
    let mut cluster = start(3);
    refuse_deliveries(&mut cluster, &[0], Some(LONG));
    break_services(&mut cluster, &["web"]);
    cluster.until("the delivery", 300, |cluster| !cluster.delivered.is_empty());
    assert!(cluster.now.since(cluster.failed_deliveries[0]) >= LONG);
}

#[test]
fn only_node_tells_once_that_its_disk_hangs() {
    let mut cluster = start(1);
    hang_disk(&mut cluster, 0);
    cluster.run(2 * LONG);
    assert_eq!(messages(&cluster), ["n0: +n0"]);
    assert_eq!(cluster.delivered[0].incidents[0].1.problem.reason, "disk-hung");
}

#[test]
fn failure_of_one_target_is_told_to_those_that_take_warnings() {
    let mut cluster = start(1);
    written(&add(&mut cluster, "pager", NotifyTarget { is_errors_only: true, ..target(NotifyFormat::Ntfy) }));
    written(&add(&mut cluster, "pulse", target(NotifyFormat::Heartbeat)));
    refuse_deliveries(&mut cluster, &[0], Some(LONG));
    cluster.until("the heartbeat fails", 60, |cluster| !cluster.failed_deliveries.is_empty());
    cluster.hosts[0].delivery_result = Ok(());
    cluster.run(LONG - INTERVAL);
    assert_eq!(messages(&cluster), ["n0: +pulse"]);
    assert_eq!(cluster.delivered[0].name, "ops");
}

#[test]
fn heartbeat_comes_from_one_node_and_outlives_it() {
    let mut cluster = Cluster::new(3);
    written(&add(&mut cluster, "pulse", target(NotifyFormat::Heartbeat)));
    cluster.run(3 * INTERVAL);
    cluster.kill(0);
    cluster.run(3 * INTERVAL);
    assert_eq!(messages(&cluster), ["n0:", "n0:", "n0:", "n1:", "n1:", "n1:"]);
}

#[test]
fn removed_target_leaves_no_records_and_gets_nothing_more() {
    let mut cluster = start(3);
    break_services(&mut cluster, &["web"]);
    cluster.run(LONG);
    let request = cluster.request(2, Request::Sealed(SealedEdit::RemoveNotifyTarget("ops".to_owned())));
    written(&cluster.reply(request));
    repair(&mut cluster, 0);
    cluster.run(LONG);
    assert_eq!(messages(&cluster), ["n0: +shop/web"]);
    for kind in [Kind::NOTIFY_TARGET, Kind::NOTIFY_STATUS, Kind::INCIDENT] {
        assert_eq!(node(&cluster, 0).gossip().state().of_kind(kind).count(), 0, "{kind:?}");
    }
}

#[test]
fn name_is_refused_for_another_target_but_not_for_the_same() {
    let mut cluster = start(1);
    written(&add(&mut cluster, "ops", NotifyTarget { since: Wall(2), ..target(NotifyFormat::Webhook) }));
    assert_eq!(row(&cluster, 0).since_ms, 1);
    assert!(refused(&add(&mut cluster, "ops", target(NotifyFormat::Slack))).1.contains("another notification target"));
}

#[test]
fn seventeenth_target_is_refused() {
    let mut cluster = start(1);
    for n in 1..16 {
        written(&add(&mut cluster, &format!("t{n}"), target(NotifyFormat::Slack)));
    }
    assert_eq!(refused(&add(&mut cluster, "more", target(NotifyFormat::Slack))).0, RejectionKind::TooMany);
}

#[test]
fn pauses_after_404_outgrow_five_minutes_only_for_a_chat_service() {
    for (format, seconds) in [(NotifyFormat::Discord, 512), (NotifyFormat::Webhook, 300)] {
        let mut cluster = Cluster::new(1);
        written(&add(&mut cluster, "ops", target(format)));
        cluster.hosts[0].delivery_result =
            Err(DeliveryError { text: "it answers 404".to_owned(), retry_after: None, status: Some(404) });
        break_services(&mut cluster, &["web"]);
        cluster.until("eight failures", 900, |cluster| cluster.failed_deliveries.len() == 8);
        cluster.run(INTERVAL);
        let status = crate::notify::targets::status(node(&cluster, 0).gossip().state(), "ops").expect("a status");
        assert_eq!(status.failure.expect("a failure").pause, Duration::from_secs(seconds));

        cluster.hosts[0].delivery_result = Ok(());
        let request = cluster.request(0, Request::Sealed(SealedEdit::RemoveNotifyTarget("ops".to_owned())));
        written(&cluster.reply(request));
        written(&add(&mut cluster, "ops", NotifyTarget { since: Wall(2), ..target(format) }));
        cluster.run(LONG);
        assert_eq!(messages(&cluster), ["n0: +shop/web"], "a new target inherits no pause");
    }
}
