//! Services that follow their load, beside operators and faults.

use dunlin_gossip::model::{
    Autoscale, FailureAction, Metric, ReplicaKey, RolloutPolicy, Service, Slot, UpdateOrder, WaveSize, Waves,
};
use dunlin_gossip::time::Duration;

use crate::Node;
use crate::autoscale::{PERIOD, find_decider};
use crate::contract::{Ack, Exit, Input, LoadSample, Power, Reply, Request, RolloutOrder};
use crate::query;
use crate::tests::stories::cluster::{Cluster, id, key, service};
use crate::tests::stories::written;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Each replica should use 100 thousandths of a CPU.
fn web(max: u32) -> Service {
    let mut web = service(3);
    web.spec.reservation.cpu_milli = 200;
    let shrink_after = Duration::from_secs(30);
    web.spec.autoscale = Some(Autoscale { min: 3, max, metric: Metric::Cpu, target: 50, shrink_after });
    web
}

/// Three nodes, and a service that has grown to six replicas.
fn grown(max: u32) -> Cluster {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("web", web(max))]));
    cluster.until("it runs", 10, |f| f.is_up("web", 3));
    load(&mut cluster, 590, 25);
    assert!(cluster.is_up("web", 6), "{}", cluster.describe());
    cluster
}

fn load(cluster: &mut Cluster, total: u64, seconds: u64) {
    load_measured_on(cluster, total, seconds, |_| true);
}

fn load_measured_on(cluster: &mut Cluster, total: u64, seconds: u64, is_measured: impl Fn(usize) -> bool) {
    for _ in 0..seconds / PERIOD.as_secs() {
        let running: usize = cluster.hosts.iter().map(|host| host.running.len()).sum();
        for n in 0..cluster.hosts.len() {
            let allocs = cluster.hosts[n].running.keys().filter(|_| is_measured(n));
            let cpu_milli = allocs.map(|alloc| (*alloc, total / running as u64)).collect();
            cluster.enqueue(n, Duration::ZERO, Input::Load(Box::new(LoadSample { cpu_milli, requests_milli: None })));
        }
        cluster.run(PERIOD);
    }
}

fn node(cluster: &Cluster) -> &Node {
    cluster.hosts.iter().find_map(|host| host.node.as_ref()).expect("an agent")
}

fn size(cluster: &Cluster) -> u32 {
    node(cluster).view().services()[&key("web")].service.mode.count().expect("a count")
}

fn problems(cluster: &Cluster) -> String {
    query::problems(node(cluster), cluster.wall()).iter().map(|it| format!("{}: {}", it.reason, it.text)).collect()
}

fn send(cluster: &mut Cluster, request: Request) -> Reply {
    let id = cluster.request(0, request);
    cluster.reply(id)
}

fn scale(cluster: &mut Cluster, replicas: u32) -> Reply {
    send(cluster, Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout: TIMEOUT })
}

fn deploy_in_waves(cluster: &mut Cluster, web: Service, policy: RolloutPolicy) {
    let request = Request::Deploy {
        stack: key("web").stack,
        services: [(key("web").service, web)].into(),
        policies: [(key("web").service, policy)].into(),
        waves: Some(Waves { first: WaveSize::Nodes(1), wait: Duration::from_secs(30) }),
        options: Default::default(),
        ack: Ack::All,
        timeout: TIMEOUT,
    };
    written(&send(cluster, request));
}

fn has_no_wave(cluster: &Cluster) -> bool {
    node(cluster).view().wave(&key("web").stack).is_none()
}

#[test]
fn missing_measurement_keeps_the_size_and_a_whole_one_shrinks_it() {
    let mut cluster = grown(10);
    load_measured_on(&mut cluster, 0, 120, |n| n != 1);
    assert_eq!(problems(&cluster), "autoscale-blocked: may not follow its load: n1 does not measure its part");
    assert_eq!(size(&cluster), 6);
    load(&mut cluster, 60, 50);
    assert_eq!(problems(&cluster), "");
    assert!(cluster.is_up("web", 3));
    let decisions = query::ask::explain(node(&cluster).view(), "web.1").unwrap().autoscale.unwrap().decisions;
    assert_eq!(decisions[0].text, "grows from 3 to 6 replicas: 0.588 CPUs need 6 at 0.1 each");
    assert_eq!(decisions[1].text, "shrinks from 6 to 3 replicas: the peak was 0.06 CPUs, and each takes 0.1");
}

#[test]
fn next_decider_grows_at_once_and_shrinks_only_after_an_hour() {
    let mut cluster = grown(8);
    let decider = find_decider(node(&cluster).view(), &key("web"));
    cluster.kill((0..3).find(|n| Some(id(*n)) == decider).unwrap());
    load(&mut cluster, 790, 30);
    assert_eq!(size(&cluster), 8);
    load(&mut cluster, 0, 3_500);
    assert_eq!(size(&cluster), 8);
    load(&mut cluster, 0, 250);
    assert_eq!(size(&cluster), 3);
}

#[test]
fn stop_and_scale_override_the_load_until_a_start_and_a_deploy() {
    let mut cluster = grown(10);
    for (power, wanted) in [(Power::Off { grace: None }, 0), (Power::On, 6)] {
        let services = [key("web")].into();
        written(&send(&mut cluster, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT }));
        assert_eq!(size(&cluster), wanted);
        load(&mut cluster, 590, 60);
        assert_eq!(size(&cluster), wanted);
    }
    assert!(written(&scale(&mut cluster, 1)).warnings.concat().contains("until its next deploy"));
    load(&mut cluster, 590, 60);
    assert_eq!(size(&cluster), 1);
    written(&cluster.deploy(0, &[("web", web(10))]));
    load(&mut cluster, 590, 30);
    assert_eq!(size(&cluster), 6);
}

#[test]
fn decision_in_a_partition_undoes_neither_a_deploy_nor_a_scale() {
    let mut cluster = grown(10);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(30));
    written(&cluster.deploy(0, &[("web", web(9))]));
    assert_eq!(size(&cluster), 6, "a deploy keeps the size");
    written(&scale(&mut cluster, 4));
    load(&mut cluster, 3_000, 30);
    assert_eq!(cluster.hosts[1].node.as_ref().unwrap().view().sizings()[&key("web")].replicas, 10);
    cluster.cut.clear();
    load(&mut cluster, 3_000, 120);
    assert!(cluster.is_up("web", 4));
    assert_eq!(node(&cluster).view().services()[&key("web")].service.spec, web(9).spec);
    assert_eq!(problems(&cluster), "");
}

#[test]
fn deploy_ends_an_earlier_scale_that_it_has_not_seen() {
    let mut cluster = grown(10);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(30));
    written(&scale(&mut cluster, 1));
    cluster.run(Duration::from_secs(5));
    written(&cluster.deploy(1, &[("web", web(9))]));
    cluster.cut.clear();
    cluster.run(Duration::from_secs(60));
    assert!(cluster.is_up("web", 6), "{}", cluster.describe());
    load(&mut cluster, 790, 40);
    assert!(cluster.is_up("web", 8), "{}", cluster.describe());
}

#[test]
fn restart_leaves_an_earlier_scale_that_it_has_not_seen() {
    let mut cluster = grown(10);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(30));
    written(&scale(&mut cluster, 9));
    cluster.run(Duration::from_secs(5));
    let restart =
        Request::Restart { services: [key("web")].into(), recreates: false, ack: Ack::Nodes(1), timeout: TIMEOUT };
    let request = cluster.request(1, restart);
    written(&cluster.reply(request));
    cluster.cut.clear();
    load(&mut cluster, 0, 120);
    assert_eq!(size(&cluster), 9);
}

#[test]
fn unfinished_rollout_is_not_shrunk() {
    let mut cluster = grown(10);
    let mut policy = RolloutPolicy::default();
    policy.update.delay = Duration::from_secs(60);
    written(&cluster.deploy_with(0, &[("web", web(9))], policy));
    load(&mut cluster, 0, 200);
    assert_eq!(size(&cluster), 6);
    load(&mut cluster, 0, 300);
    assert_eq!(size(&cluster), 3);
}

#[test]
fn maximum_and_lack_of_room_are_problems_while_they_last() {
    let mut cluster = grown(6);
    load(&mut cluster, 900, 30);
    assert_eq!(problems(&cluster), "at-maximum: is at its maximum of 6 replicas: 0.9 CPUs need 9 at 0.1 each");
    load(&mut cluster, 590, 75);
    assert_eq!(problems(&cluster), "");
    load(&mut cluster, 900, 30);
    for power in [Power::Off { grace: None }, Power::On] {
        let services = [key("web")].into();
        written(&send(&mut cluster, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT }));
        load(&mut cluster, 0, 20);
        assert_eq!(problems(&cluster), "");
    }

    let mut cluster = grown(500);
    load(&mut cluster, 20_000, 60);
    assert!(problems(&cluster).contains("not enough cpu"), "{}", problems(&cluster));
    load(&mut cluster, 0, 500);
    assert_eq!(problems(&cluster), "");
}

#[test]
fn deploy_without_autoscale_sets_the_size_and_the_record_goes() {
    let mut cluster = grown(10);
    written(&cluster.deploy(0, &[("web", service(2))]));
    load(&mut cluster, 900, 75);
    assert_eq!(size(&cluster), 2);
    assert!(node(&cluster).view().sizings().is_empty());
}

#[test]
fn deploy_in_waves_keeps_a_pinned_size_until_its_wave_has_passed() {
    for (max, on_first, at_last) in [(12, 9, 9), (4, 4, 4)] {
        let mut cluster = grown(6);
        written(&scale(&mut cluster, 9));
        deploy_in_waves(&mut cluster, web(max), RolloutPolicy::default());
        let nodes = cluster.hosts.iter().flat_map(|host| &host.node);
        let mut sizes: Vec<_> = nodes.filter_map(|it| it.view().services()[&key("web")].service.mode.count()).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [on_first, 9, 9]);
        cluster.until("the wave passes", 120, |f| has_no_wave(f) && f.is_up("web", at_last));
    }
}

#[test]
fn wave_replaces_added_replicas_that_start_first() {
    let mut cluster = Cluster::new(3);
    let mut policy = RolloutPolicy::default();
    policy.update.order = UpdateOrder::StartFirst;
    written(&cluster.deploy_with(0, &[("web", web(20))], policy));
    load(&mut cluster, 1_190, 35);
    assert!(cluster.is_up("web", 12));
    deploy_in_waves(&mut cluster, web(19), policy);
    let added = ReplicaKey { service: key("web"), slot: Slot::Number(12) };
    assert!(node(&cluster).view().was_wanted(&added), "the wave would take it for a replica that the deploy adds");
    cluster.until("the wave passes", 300, |f| has_no_wave(f) && f.is_up("web", 12));
    assert_eq!(node(&cluster).view().services()[&key("web")].service.spec, web(19).spec);
}

#[test]
fn service_that_is_removed_and_deployed_again_begins_at_its_minimum_without_decisions() {
    let mut cluster = grown(10);
    written(&send(&mut cluster, Request::Remove { stack: key("web").stack, ack: Ack::All, timeout: TIMEOUT }));
    deploy_in_waves(&mut cluster, web(10), RolloutPolicy::default());
    cluster.until("it runs", 120, |f| has_no_wave(f) && f.is_up("web", 3));
    assert_eq!(node(&cluster).view().sizings()[&key("web")].decisions, []);
}

#[test]
fn crash_of_an_added_replica_does_not_roll_back_a_finished_deploy() {
    let mut cluster = grown(10);
    let mut policy = RolloutPolicy::default();
    policy.update.on_failure = FailureAction::Rollback;
    policy.update.monitor = Duration::from_secs(30);
    written(&cluster.deploy_with(0, &[("web", web(9))], policy));
    load(&mut cluster, 0, 1_000);
    assert_eq!(size(&cluster), 3);
    load(&mut cluster, 590, 25);
    let (on, added, _) = node(&cluster).view().of_service(&key("web")).last().unwrap();
    cluster.exit((0..3).find(|n| id(*n) == on).unwrap(), added, Exit::Code(1));
    load(&mut cluster, 590, 25);
    assert_eq!(node(&cluster).view().services()[&key("web")].service.spec, web(9).spec);
}

#[test]
fn undo_to_a_revision_without_autoscale_keeps_the_size() {
    let mut cluster = Cluster::new(3);
    for revision in [service(3), web(10)] {
        written(&cluster.deploy(0, &[("web", revision)]));
        load(&mut cluster, 590, 90);
    }
    let order = RolloutOrder::Undo { to: None };
    written(&send(&mut cluster, Request::Rollout { service: key("web"), order, ack: Ack::All, timeout: TIMEOUT }));
    assert!(size(&cluster) >= 6);
}
