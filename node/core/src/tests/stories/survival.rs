//! The verdicts of `whatif` on ordinary applications. The simulator's scenario `random-stacks` searches for more.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Affinity, Dependency, Job, Service, ServiceName, StartCondition};

use super::copy_reports::{GROUP, arm, lose_with_voters, mounting, with_standby_in};
use super::failures::with_engines;
use super::*;
use crate::claims::takeover_room::Takeovers;
use crate::query::ask::{Change, Supposed, list_critical_nodes, suppose};
use crate::view::View;

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("a name")
}

/// One replica that reserves this much of a host's 1,000 thousandths of a CPU.
fn sized(cpu_milli: u64, priority: i32) -> Service {
    let mut service = service(1);
    service.spec.reservation.cpu_milli = cpu_milli;
    service.spec.priority = priority;
    service
}

fn constrained(mut service: Service, op: ConstraintOp, hosts: &str) -> Service {
    service.spec.constraints.push(Constraint { attribute: "node.hostname".into(), op, value: hosts.into() });
    service
}

fn near(mut service: Service, other: &str) -> Service {
    let affinity = Affinity { stack: None, service: name(other), label: None, anti: false, weight: None };
    service.spec.placing.affinities.push(affinity);
    service
}

fn after(mut service: Service, first: &str, until: StartCondition) -> Service {
    service.spec.depends_on.push(Dependency { service: name(first), until, revision: None });
    service
}

/// Deploys services, and gives them the time to start.
fn deploy(cluster: &mut Cluster, services: &[(&str, Service)]) {
    written(&cluster.deploy(0, services));
    cluster.run(Duration::from_secs(20));
}

fn host_of(cluster: &Cluster, service: &str) -> usize {
    cluster.placed(service).first().unwrap_or_else(|| panic!("{service}: {}", cluster.describe())).1
}

fn view_of(cluster: &Cluster, n: usize) -> &View {
    cluster.hosts[n].node.as_ref().expect("it runs").view()
}

/// Asks another host about the loss of one, and then lets that happen.
fn lose(cluster: &mut Cluster, n: usize) -> Supposed {
    let view = view_of(cluster, (n + 1) % cluster.hosts.len());
    let supposed = suppose(view, &[], &[Change::Lose(format!("node=n{n}"))]).expect("a known node");
    cluster.kill(n);
    cluster.run(Duration::from_secs(30));
    supposed
}

fn list_risks(supposed: &Supposed) -> Vec<&str> {
    supposed.applications.iter().flat_map(|it| &it.risks).map(|risk| risk.why.as_str()).collect()
}

fn list_actions(supposed: &Supposed) -> Vec<String> {
    supposed.changes.iter().map(|change| format!("{} {}", change.action, change.replica)).collect()
}

#[test]
fn chain_of_affinities_follows_its_first_service_whatever_their_priorities() {
    let mut cluster = Cluster::new(3);
    let chain = [("db", sized(100, 0)), ("api", near(sized(100, 1), "db")), ("web", near(sized(100, 2), "api"))];
    deploy(&mut cluster, &chain);
    let host = host_of(&cluster, "web");

    let supposed = lose(&mut cluster, host);
    assert_eq!(list_risks(&supposed), [""; 0]);
    assert_eq!(list_actions(&supposed), ["move shop/api.1", "move shop/db.1", "move shop/web.1"]);
    assert_eq!(supposed.changes[2].to, format!("n{}", host_of(&cluster, "web")));
}

#[test]
fn service_that_a_lost_replica_preempts_is_a_risk() {
    let mut cluster = Cluster::new(2);
    deploy(&mut cluster, &[("api", sized(700, 1)), ("blog", sized(700, 0))]);
    let host = host_of(&cluster, "api");

    let supposed = lose(&mut cluster, host);
    let [risk] = list_risks(&supposed)[..] else { panic!("one risk: {supposed:#?}") };
    assert!(risk.starts_with("shop/blog would have no node: pre-empted by shop/api.1"), "{risk}");
    assert_eq!(supposed.names_empty, ["shop/api", "shop/blog"]);
    assert_eq!(cluster.placed("blog"), []);
}

#[test]
fn each_host_of_a_replica_that_could_preempt_is_critical() {
    for (priority, expected) in [(0, 1), (1, 3)] {
        let mut cluster = Cluster::new(3);
        let api = Service { mode: Mode::Replicated(3), ..sized(600, priority) };
        deploy(&mut cluster, &[("api", api), ("blog", Service { mode: Mode::Replicated(0), ..sized(100, 0) })]);
        assert_eq!(list_critical_nodes(view_of(&cluster, 0), &[]).len(), expected);
    }
}

#[test]
fn service_that_waits_for_a_dependency_does_not_start_after_a_loss() {
    let mut cluster = Cluster::new(3);
    let mut migrate = constrained(service(1), ConstraintOp::Equal, "n0");
    migrate.mode = Mode::Job(Job::default());
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    deploy(&mut cluster, &[("migrate", migrate), ("web", after(service(1), "migrate", StartCondition::Finished))]);

    let supposed = lose(&mut cluster, 2);
    assert_eq!(supposed.changes, []);
    assert_eq!(list_risks(&supposed), ["shop/web has no ready replica even now"]);
    assert_eq!(cluster.placed("web"), []);
}

#[test]
fn service_returns_without_the_job_that_it_has_waited_for() {
    let mut cluster = Cluster::new(3);
    let mut init = constrained(service(1), ConstraintOp::Equal, "n1");
    init.mode = Mode::Job(Job::default());
    init.spec.restart.condition = RestartCondition::None;
    let web = constrained(after(service(1), "init", StartCondition::Finished), ConstraintOp::NotEqual, "n0");
    order(&mut cluster, 2, OrderEdit::Cordon);
    deploy(&mut cluster, &[("init", init), ("web", web)]);
    let alloc = *cluster.hosts[1].running.keys().next().expect("it runs");
    cluster.exit(1, alloc, Exit::Code(0));
    cluster.until("web is ready", 10, |f| f.is_up("web", 1));
    order(&mut cluster, 2, OrderEdit::Uncordon);
    cluster.run(Duration::from_secs(1));

    let supposed = lose(&mut cluster, 1);
    assert_eq!(list_actions(&supposed), ["move shop/web.1"]);
    assert_eq!(list_risks(&supposed), [""; 0]);
    assert_eq!(host_of(&cluster, "web"), 2);
}

#[test]
fn global_service_is_a_risk_only_on_its_last_host() {
    for (hosts, risks) in [("n1, n2", 0), ("n1", 1)] {
        let mut cluster = Cluster::new(3);
        let agent = Service { mode: Mode::Global, ..constrained(service(1), ConstraintOp::In, hosts) };
        deploy(&mut cluster, &[("agent", agent)]);
        assert_eq!(list_risks(&lose(&mut cluster, 1)).len(), risks, "{hosts}");
        assert_eq!(cluster.placed("agent").len(), 1 - risks, "{hosts}");
    }
}

#[test]
fn global_service_that_is_ready_nowhere_is_a_risk() {
    let mut cluster = Cluster::prepared(3, |_, host| host.unhealthy = true);
    deploy(&mut cluster, &[("agent", Service { mode: Mode::Global, ..dependencies::db() })]);
    assert_eq!(list_risks(&lose(&mut cluster, 1)), ["shop/agent has no ready replica even now"]);
}

#[test]
fn replica_that_finds_no_free_port_waits_and_is_no_risk_beside_another() {
    let mut cluster = Cluster::new(2);
    let mut web = service(2);
    web.spec.ports[0].published = Some(8080);
    web.spec.local_ports.push(0);
    deploy(&mut cluster, &[("web", web)]);

    let supposed = lose(&mut cluster, 1);
    assert_eq!(supposed.unplaceable, 1);
    assert_eq!(list_risks(&supposed), [""; 0]);
    assert_eq!(cluster.placed("web").len(), 1);
}

/// `db` and `web` run on n0. Each fits on n1, but not both, and n2 is cordoned.
fn start_with_tight_standby() -> Cluster {
    let mut cluster = with_engines(3);
    let mut db = mounting(&["data"], &[]);
    db.spec.reservation.cpu_milli = 600;
    db.spec.firm_cpu = true;
    order(&mut cluster, 1, OrderEdit::Cordon);
    order(&mut cluster, 2, OrderEdit::Cordon);
    let filler = constrained(sized(200, 0), ConstraintOp::Equal, "n1");
    deploy(&mut cluster, &[("db", db), ("web", sized(400, 0)), ("filler", filler)]);
    order(&mut cluster, 1, OrderEdit::Uncordon);
    cluster.until("the standby has less room than both need", 20, |f| f.is_up("filler", 1));
    cluster
}

#[test]
fn forecast_gives_the_room_of_the_standby_to_the_takeover() {
    let (mut view, home, _) = with_standby_in(&start_with_tight_standby());
    arm(&mut view);

    let supposed = lose_with_voters(&view, |name| name == home);
    assert_eq!(list_actions(&supposed), ["move shop/db.1", "wait shop/web.1"]);
    assert_eq!(supposed.data[0].action, "take-over");
}

#[test]
fn standby_declines_only_replicas_that_leave_its_takeover_no_room() {
    let cluster = start_with_tight_standby();
    let (mut armed, ..) = with_standby_in(&cluster);
    arm(&mut armed);
    let mut view = view_of(&cluster, 1).clone();
    view.copies.successions.set(GROUP, Some(armed.successions()[&GROUP].clone().into()));

    let declines = |view: &View, cpu_milli| {
        let takeovers = Takeovers::find(view, |node| !view.is_up(node));
        takeovers.conflicts_with(view, &key("web"), &sized(cpu_milli, 0).spec, &[])
    };
    assert!(!declines(&view, 400), "the home is up");

    view.set_member(id(0), MemberState::Down);
    assert!(declines(&view, 400));
    assert!(!declines(&view, 100));
}
