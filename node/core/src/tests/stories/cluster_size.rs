//! A cluster has limits for all its replicas, ports and routes. Only requests that add some are refused.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{
    Autoscale, Cron, Job, Metric, MissedPolicy, Overlap, PortSpec, Service, ServiceKey, StackName, WaveSize, Waves,
};

use super::backups::{node, send};
use super::*;
use crate::contract::{Power, StackRejection};
use crate::jobs::cron::parse;
use crate::query::ask;
use crate::validate::cluster_size::check_project;
use crate::view::{Footprint, View};

const TIMEOUT: Duration = Duration::from_secs(1);

/// A job that counts as this many replicas, and has only one open slot. It fits on no node.
fn slow_job(slots: u32) -> Service {
    let mut job = service(1);
    job.mode = Mode::Job(Job { completions: slots, parallelism: 1, ..Job::default() });
    job.spec.restart.condition = RestartCondition::OnFailure;
    job.spec.reservation.cpu_milli = 1_000_000;
    job
}

/// A service that counts as `max` replicas, and has one.
fn autoscaled(max: u32) -> Service {
    let mut web = service(1);
    web.spec.firm_cpu = true;
    web.spec.autoscale = Some(Autoscale { min: 1, max, metric: Metric::Cpu, target: 50, shrink_after: TIMEOUT });
    web
}

fn deploy(stack: &str, services: &[(&str, Service)], waves: Option<Waves>) -> Request {
    Request::Deploy {
        stack: StackName::new(stack).expect("a name"),
        services: services.iter().map(|(name, service)| (key(name).service, service.clone())).collect(),
        policies: BTreeMap::new(),
        waves,
        options: Default::default(),
        ack: Ack::Nodes(1),
        timeout: TIMEOUT,
    }
}

fn scale(service: &str, replicas: u32) -> Request {
    let service = ServiceKey::parse(service).expect("a service");
    Request::Scale { service, replicas, ack: Ack::Nodes(1), timeout: TIMEOUT }
}

fn count(cluster: &Cluster, n: usize) -> u64 {
    node(cluster, n).view().footprint().count_replicas(cluster.hosts.len() as u64)
}

/// A cluster of two whose services count as 21,998 replicas. Small requests have used up nearly all of its reserve.
fn nearly_full() -> Cluster {
    let mut cluster = Cluster::new(2);
    written(&send(&mut cluster, 0, deploy("big", &[("a", slow_job(10_000)), ("b", slow_job(9_997))], None)));
    written(&send(&mut cluster, 0, deploy("shop", &[("web", service(1))], None)));
    for slots in (100..=2_000).step_by(100) {
        written(&send(&mut cluster, 0, deploy("small", &[("c", slow_job(slots))], None)));
    }
    cluster
}

fn is_too_many(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(rejection) if rejection.code() == "too-many-replicas")
}

#[test]
fn scale_beyond_the_limit_of_the_cluster_is_refused() {
    let mut cluster = nearly_full();
    let (kind, text) = refused(&send(&mut cluster, 1, scale("shop/web", 4)));
    assert_eq!(kind, RejectionKind::BadRequest);
    assert!(text.starts_with("the cluster would have 22001 replicas and may have 20000; big/a counts as 10000; "));

    written(&send(&mut cluster, 1, scale("shop/web", 3)));
    assert_eq!(count(&cluster, 0), 22_000);
}

#[test]
fn only_a_small_request_may_exceed_the_limit() {
    let mut cluster = Cluster::new(1);
    written(&send(&mut cluster, 0, deploy("big", &[("a", slow_job(10_000)), ("b", slow_job(10_000))], None)));
    assert!(is_too_many(&send(&mut cluster, 0, deploy("shop", &[("web", autoscaled(101))], None))));
    written(&send(&mut cluster, 0, deploy("shop", &[("web", autoscaled(100))], None)));
}

#[test]
fn global_services_are_limited_before_nodes_join() {
    assert_eq!(deploy_copies(&Service { mode: Mode::Global, ..service(1) }, 251), "too-many-replicas");
}

#[test]
fn deploy_and_plan_count_the_other_stacks() {
    let mut cluster = nearly_full();
    assert!(is_too_many(&send(&mut cluster, 0, deploy("shop", &[("web", autoscaled(4))], None))));

    let plan = |replicas| {
        let services = [(key("api").service, service(replicas))].into();
        ask::plan(node(&cluster, 0).view(), &[], &stack(), &services, &BTreeMap::new())
    };
    assert_eq!(plan(4).expect_err("one too many").code(), "too-many-replicas");
    assert!(plan(3).is_ok(), "the plan removes web");
}

#[test]
fn writes_that_wait_for_the_disk_count() {
    let mut cluster = nearly_full();
    let requests = [scale("shop/web", 3), scale("big/b", 9_998)].map(|request| cluster.request(0, request));
    written(&cluster.reply(requests[0]));
    assert!(is_too_many(&cluster.reply(requests[1])));
}

#[test]
fn start_of_a_stopped_service_is_refused_once_others_have_taken_its_place() {
    let mut cluster = nearly_full();
    let switch = |power| Request::Switch { services: [key("web")].into(), power, ack: Ack::All, timeout: TIMEOUT };
    written(&send(&mut cluster, 0, scale("shop/web", 3)));
    written(&send(&mut cluster, 0, switch(Power::Off { grace: None })));
    written(&send(&mut cluster, 0, scale("big/b", 9_999)));
    assert!(is_too_many(&send(&mut cluster, 0, switch(Power::On))));
}

#[test]
fn cluster_beyond_its_limit_merges_records_and_accepts_requests_that_add_nothing() {
    let mut cluster = nearly_full();
    cluster.cut.insert((0, 1));
    written(&send(&mut cluster, 0, scale("shop/web", 3)));
    written(&send(&mut cluster, 1, scale("big/b", 9_999)));
    cluster.cut.clear();
    cluster.until("both have both writes", 60, |f| (0..2).all(|n| count(f, n) == 22_002));

    written(&send(&mut cluster, 0, deploy("shop", &[("api", service(3))], None)));
    written(&send(&mut cluster, 0, scale("shop/api", 2)));
    assert!(is_too_many(&send(&mut cluster, 0, scale("shop/api", 3))));

    let big = StackName::new("big").expect("a name");
    written(&send(&mut cluster, 0, Request::Remove { stack: big, ack: Ack::All, timeout: TIMEOUT }));
    assert_eq!(count(&cluster, 1), 2_002);
}

#[test]
fn service_in_a_first_wave_counts_once_with_its_larger_version() {
    let mut cluster = nearly_full();
    let waves = Some(Waves { first: WaveSize::Nodes(1), wait: Duration::from_secs(5) });
    written(&send(&mut cluster, 0, deploy("shop", &[("web", service(3))], waves)));
    assert_eq!(count(&cluster, 1), 22_000);
    assert!(is_too_many(&send(&mut cluster, 1, scale("big/b", 9_998))));

    cluster.until("the wave has ended", 30, |f| f.is_up("web", 3));
    cluster.kill_agent(1);
    cluster.boot(1);
    assert_eq!([count(&cluster, 0), count(&cluster, 1)], [22_000; 2]);
}

#[test]
fn each_kind_of_service_counts_at_its_largest() {
    let count = |mode| Footprint::of(&Service { mode, ..service(1) }).count_replicas(7);
    assert_eq!(count(Mode::Replicated(0)), 1);
    assert_eq!(count(Mode::Global), 7);
    assert_eq!(Footprint::of(&autoscaled(50)).count_replicas(7), 50);

    let single = Cron::of(parse("@hourly").expect("a calendar"), Job::default());
    let wide = Cron { job: Job { completions: 10, ..Job::default() }, history: 5, ..single };
    let deadline = Some(Duration::from_secs(86_400));
    assert_eq!(count(Mode::Cron(single)), 1);
    assert_eq!(count(Mode::Cron(Cron { missed: MissedPolicy::Skip, deadline, ..single })), 64);
    assert_eq!(count(Mode::Cron(wide)), 640);
    assert_eq!(count(Mode::Cron(Cron { overlap: Overlap::Forbid, ..wide })), 50);
}

#[test]
fn deploy_beyond_the_ports_of_a_cluster_is_refused() {
    let mut wide = service(0);
    let port = wide.spec.ports.remove(0);
    wide.spec.ports.extend((0..1_000).map(|n| PortSpec { name: format!("p{n}"), ..port.clone() }));
    assert_eq!(deploy_copies(&wide, 21), "too-many-ports");
}

#[test]
fn deploy_beyond_the_routes_of_a_cluster_is_refused() {
    let mut site = service(0);
    site.spec.http = (0..200).map(|n| format!(r#"{{"host": "h{n}.example.com"}}"#)).collect();
    assert_eq!(deploy_copies(&site, 26), "too-many-routes");
}

#[test]
fn deploy_beyond_the_regular_expressions_of_a_cluster_is_refused() {
    let mut web = service(0);
    web.spec.constraints.push(Constraint {
        attribute: "node.hostname".into(),
        op: ConstraintOp::Matches,
        value: "^n".into(),
    });
    assert_eq!(deploy_copies(&web, 101), "too-many-patterns");
}

#[test]
fn deploy_beyond_the_bytes_of_a_cluster_is_refused() {
    let mut web = service(0);
    web.spec.environment.insert("TEXT".into(), "x".repeat(90 << 10));
    assert_eq!(deploy_copies(&web, 370), "services-too-large");
}

#[test]
fn scale_and_restart_add_no_bytes() {
    let mut restarted = service(10_000);
    restarted.spec.restarted_ms = 1_800_000_000_000;
    assert_eq!(Footprint::of(&restarted).bytes, Footprint::of(&service(1)).bytes);
}

#[test]
fn project_is_limited_in_a_cluster_with_room_for_more() {
    let mut view = View::new(id(0));
    for n in 1..100 {
        view.set_member(id(n), MemberState::Alive);
    }
    let check = |last| {
        let counts = [("a", 10_000), ("b", 9_999), ("c", last)];
        check_project(&view, &stack(), &counts.map(|(name, count)| (key(name).service, service(count))).into())
    };
    assert_eq!(check(1), Ok(()));
    assert_eq!(check(2), Err(StackRejection::TooManyStackReplicas { stack: stack(), total: 20_001, limit: 20_000 }));
}

/// Deploys many copies of a service, and returns the code of the refusal.
fn deploy_copies(service: &Service, copies: usize) -> &'static str {
    let names: Vec<String> = (0..copies).map(|n| format!("s{n}")).collect();
    let services: Vec<(&str, Service)> = names.iter().map(|name| (name.as_str(), service.clone())).collect();
    match Cluster::new(1).deploy(0, &services) {
        Reply::Rejected(rejection) => rejection.code(),
        other => panic!("{other:?}"),
    }
}
