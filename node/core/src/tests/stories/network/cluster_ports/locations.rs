//! Where cluster ports are open: the rows that `deploy` and `ps` print, forecasts, problems and events.

use dunlin_gossip::model::{
    ConstraintOp, ContainerOption, Dependency, FloatingStatus, ForwardedPort, InterfaceAddress, Port, PortHolder,
    RestartCondition, StartCondition, TakenPort, Workload,
};

use super::*;
use crate::contract::{Exit, FloatingReport, PathReport};
use crate::engine::Node;
use crate::query::{self, PortRow};

const HTTP: Port = Port { protocol: Protocol::Tcp, number: 80 };

/// Returns three hosts on one LAN. Host `n1` reports that it owns the floating address, once that exists.
fn lan_with(prepare: impl Fn(usize, &mut Host)) -> Cluster {
    let mut cluster = Cluster::prepared(3, |n, host| {
        let address = host.header.service_address;
        let interface = InterfaceAddress {
            address,
            prefix_len: 24,
            is_published: true,
            hardware: Some([2; 6]),
            is_wireless: false,
        };
        host.header.ingress = Some(NodeIngress { addresses: vec![interface], opens_loopback: true, has_vxlan: true });
        host.header.floating.extend((n == 1).then_some((FLOATING, FloatingStatus::Owner)));
        host.header.drivers.push(DriverKind::Docker);
        add_tunnel(host);
        prepare(n, host);
    });
    cluster.until("all know the pools", 5, |f| f.hosts.iter().all(|host| host.map.is_some()));
    cluster
}

fn lan() -> Cluster {
    lan_with(|_, _| {})
}

fn constrained(mut service: Service, op: ConstraintOp, name: &str) -> Service {
    service.spec.constraints.push(Constraint { attribute: "node.hostname".into(), op, value: name.into() });
    service
}

fn on(name: &str, service: Service) -> Service {
    constrained(service, ConstraintOp::Equal, name)
}

fn node(cluster: &Cluster) -> &Node {
    cluster.hosts[0].node.as_ref().expect("it runs")
}

fn port_of(cluster: &Cluster, service: &str) -> PortRow {
    let row = query::locations(node(cluster), None).into_iter().find(|row| row.service == service);
    row.expect("the service").ports.remove(0)
}

fn open_nodes(port: &PortRow) -> BTreeSet<&str> {
    port.open.iter().map(|open| open.node.as_str()).collect()
}

fn problems(cluster: &Cluster) -> Vec<String> {
    let rows = query::problems(node(cluster), cluster.wall()).into_iter();
    rows.map(|row| format!("{} {}: {}", row.reason, row.subject, row.text)).collect()
}

fn suppose(cluster: &Cluster, change: ask::Change) -> ask::Supposed {
    ask::suppose(view(cluster), &[], &[change]).expect("known nodes")
}

fn report_taken(cluster: &mut Cluster, n: usize, taken_ports: Vec<TakenPort>) {
    cluster.enqueue(n, Duration::ZERO, Input::Paths(Box::new(PathReport { taken_ports, ..PathReport::default() })));
    cluster.run(Duration::from_secs(1));
}

#[test]
fn url_is_the_floating_address_or_else_the_answering_node() {
    let mut cluster = lan();
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    let port = port_of(&cluster, "shop/web");
    assert_eq!(port.url.as_deref(), Some("http://10.0.0.1"));
    assert_eq!(open_nodes(&port), ["n0", "n1", "n2"].into());
    assert_eq!(port.notes, [""; 0]);
    add_floating_address(&mut cluster);
    assert_eq!(port_of(&cluster, "shop/web").url.as_deref(), Some("http://10.0.0.51"));
    assert_eq!(problems(&cluster), [""; 0]);
}

#[test]
fn floating_address_without_an_owner_is_no_url() {
    let mut cluster = lan_with(|_, host| host.header.floating.clear());
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    assert_eq!(port_of(&cluster, "shop/web").url.as_deref(), Some("http://10.0.0.1"));
}

#[test]
fn bound_port_is_at_its_replicas_host_and_has_a_scheme_only_if_that_is_known() {
    let mut cluster = lan();
    let mut db = on("n2", bound_web(1));
    db.spec.ports[0] =
        PortSpec { name: "5432".into(), target: Some(5432), published: Some(5432), protocol: Protocol::Tcp };
    deploy_and_wait(&mut cluster, db, 1);
    let port = port_of(&cluster, "shop/web");
    assert_eq!(port.url.as_deref(), Some("10.0.0.3:5432"));
    assert_eq!(open_nodes(&port), ["n2"].into());
}

#[test]
fn newer_service_of_a_port_is_at_its_own_host_and_says_why() {
    let mut cluster = lan();
    deploy_and_wait(&mut cluster, on("n1", web(1)), 1);
    deploy_blog(&mut cluster, on("n2", web(1)));
    cluster.run(Duration::from_secs(5));
    let port = port_of(&cluster, "blog/web");
    assert_eq!(port.url.as_deref(), Some("http://10.0.0.3"));
    assert_eq!(port.notes, ["port 80/tcp is open only on its own hosts; shop/web has it on the others"]);
    assert_eq!(open_nodes(&port_of(&cluster, "shop/web")), ["n0", "n1"].into());
}

#[test]
fn host_that_hides_client_addresses_is_named() {
    let mut cluster = lan_with(|n, host| {
        if let Some(ingress) = &mut host.header.ingress {
            ingress.has_vxlan = n != 2;
        }
    });
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    let port = port_of(&cluster, "shop/web");
    assert_eq!(open_nodes(&port), ["n0", "n1", "n2"].into());
    assert_eq!(port.notes, ["on n2 (no VXLAN) it does not see the address of clients that enter at other nodes"]);
}

#[test]
fn foreign_listener_closes_the_port_and_is_a_problem_until_it_ends() {
    let mut cluster = lan();
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    let holder = Some(PortHolder::Process { name: "nginx".into(), pid: 7 });
    report_taken(&mut cluster, 0, vec![TakenPort { port: HTTP, address: [0; 4].into(), holder: holder.clone() }]);
    assert_eq!(port_of(&cluster, "shop/web").url.as_deref(), Some("http://10.0.0.3"));
    let problem = "port-taken n0: keeps the published port 80/tcp closed, because process nginx (pid 7) has it; \
                   stop that, or publish another port";
    assert_eq!(problems(&cluster), [problem]);
    assert_eq!(query::own_ports(node(&cluster)).taken, 1);
    report_taken(&mut cluster, 0, Vec::new());
    assert_eq!(problems(&cluster), [""; 0]);
    let expected = [&NetworkEvent::PortTaken { port: HTTP, holder }, &NetworkEvent::PortFreed { port: HTTP }];
    for n in [0, 1] {
        assert!(events(&cluster, n).ends_with(&expected), "{:?}", events(&cluster, n));
    }
}

#[test]
fn all_nodes_log_a_new_owner_and_name_one_that_is_down() {
    let mut cluster = lan_with(|_, host| host.header.floating.clear());
    add_floating_address(&mut cluster);
    let report = FloatingReport { statuses: [(FLOATING, FloatingStatus::Owner)].into(), changes: Vec::new() };
    cluster.enqueue(1, Duration::ZERO, Input::Floating(Box::new(report)));
    cluster.run(Duration::from_secs(1));
    assert_eq!(events(&cluster, 0).last(), Some(&&NetworkEvent::AddressMoved { address: FLOATING }));
    cluster.kill_agent(1);
    cluster.run(Duration::from_secs(10));
    assert!(query::addresses(node(&cluster))[0].detail.starts_with("was on n1, whose agent is down"));
}

#[test]
fn listener_at_one_address_closes_the_port_only_there() {
    let mut cluster = lan();
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    report_taken(&mut cluster, 0, vec![TakenPort { port: HTTP, address: [127, 0, 0, 1].into(), holder: None }]);
    assert!(problems(&cluster)[0].contains("80/tcp closed at 127.0.0.1, because"), "{:?}", problems(&cluster));
}

#[test]
fn replica_outside_the_service_network_leaves_the_floating_address_unserved() {
    let mut cluster = lan_with(|n, host| {
        if n == 2 {
            host.header.ingress = None;
            host.header.network = None;
        }
    });
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, on("n2", web(1)), 1);
    let port = port_of(&cluster, "shop/web");
    assert_eq!(port.url.as_deref(), Some("http://10.0.0.3"));
    assert_eq!(open_nodes(&port), ["n2"].into());
    let problem =
        "address-unserved shop/web: 10.0.0.51 leads to no replica: they run outside the service network, on n2";
    assert_eq!(problems(&cluster), [problem]);
}

#[test]
fn stack_of_an_earlier_release_opens_more_at_its_next_deploy_and_says_so_once() {
    let mut cluster = lan();
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, on("n2", bound_web(1)), 1);
    assert!(problems(&cluster)[0].starts_with("address-unserved 10.0.0.51: no port is open"));
    assert!(!problems(&cluster)[0].contains("mode: host"));
    let deploy = |cluster: &mut Cluster| match cluster.deploy(0, &[("web", on("n2", web(1)))]) {
        Reply::Written(written) => written.warnings,
        other => panic!("the deploy was refused: {other:?}"),
    };
    let warning = "shop/web: port 80/tcp now also opens on 10.0.0.51, n0, n1; \
                   x-dunlin.publish: host keeps it on the hosts of its replicas";
    assert_eq!(deploy(&mut cluster), [warning]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(deploy(&mut cluster), [""; 0]);
    assert_eq!(problems(&cluster), [""; 0]);
}

#[test]
fn whatif_moves_the_floating_address_and_interrupts_its_url() {
    let mut cluster = lan();
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, constrained(web(1), ConstraintOp::NotEqual, "n0"), 1);
    let (_, host) = cluster.placed("web")[0].clone();
    let lost = suppose(&cluster, ask::Change::Lose(format!("node=n{host}")));
    let urls: Vec<_> = lost.urls.iter().map(|it| (it.url.as_str(), it.returns)).collect();
    assert_eq!(urls, [("http://10.0.0.51", true)]);
    let drained = suppose(&cluster, ask::Change::Drain("node=n1".into()));
    assert_eq!(drained.urls, []);
    assert_eq!(drained.addresses[0].candidates, ["n0", "n2"]);
    let without_room = suppose(&cluster, ask::Change::Lose("node=n1,n2".into()));
    assert!(!without_room.urls[0].returns);
}

#[test]
fn whatif_lets_a_route_and_a_port_return_with_a_dependency_from_another_host() {
    for mut front in [routes::site("shop.lan"), web(1)] {
        let mut cluster = lan();
        add_floating_address(&mut cluster);
        let service = ServiceName::new("cache").expect("a name");
        front.spec.depends_on.push(Dependency { service, until: StartCondition::Started, revision: None });
        let cache = constrained(containers(1), ConstraintOp::NotEqual, "n0");
        written(&cluster.deploy(0, &[("cache", cache), ("web", on("n0", front))]));
        cluster.until("web is ready", 30, |f| f.is_up("web", 1));

        let (_, host) = cluster.placed("cache")[0];
        let lost = suppose(&cluster, ask::Change::Lose(format!("node=n{host}")));
        assert_eq!(Vec::from_iter(lost.urls.iter().map(|it| it.returns)), [true]);
        assert!(lost.applications[0].survives, "{:?}", lost.applications);
    }
}

#[test]
fn whatif_leaves_the_floating_address_to_drained_nodes_if_no_other_is_left() {
    let mut cluster = lan();
    add_floating_address(&mut cluster);
    assert_eq!(suppose(&cluster, ask::Change::Drain("node=n0,n1,n2".into())).addresses, []);
    let changes = [ask::Change::Drain("node=n0,n2".into()), ask::Change::Lose("node=n1".into())];
    let lost = ask::suppose(view(&cluster), &[], &changes).expect("known nodes");
    assert_eq!(lost.addresses[0].candidates, ["n0", "n2"]);
}

#[test]
fn whatif_moves_the_floating_address_from_an_owner_that_loses_its_label() {
    let mut cluster = lan_with(|_, host| {
        host.header.labels.insert("room".into(), "cellar".into());
    });
    let in_cellar =
        Constraint { attribute: "node.labels.room".into(), op: ConstraintOp::Equal, value: "cellar".into() };
    add_floating_address_with(&mut cluster, &FloatingAddress { constraints: vec![in_cellar], ..Default::default() });
    let relabel = ask::Change::Label { node: "n1".into(), label: "room".into(), value: "attic".into() };
    assert_eq!(suppose(&cluster, relabel).addresses[0].candidates, ["n0", "n2"]);
}

#[test]
fn whatif_names_the_new_url_of_a_bound_port() {
    let mut cluster = lan();
    deploy_and_wait(&mut cluster, constrained(bound_web(1), ConstraintOp::NotEqual, "n0"), 1);
    let (_, host) = cluster.placed("web")[0].clone();
    let urls = suppose(&cluster, ask::Change::Drain(format!("node=n{host}"))).urls;
    let url = |n: usize| format!("http://10.0.0.{}", n + 1);
    let change =
        ask::UrlChange { service: "shop/web".into(), url: url(host), returns: false, instead: Some(url(3 - host)) };
    assert_eq!(urls, [change]);
}

#[test]
fn replica_that_is_not_restarted_keeps_its_host_in_the_row() {
    for code in [0, 1] {
        let mut cluster = lan();
        let mut once = on("n2", web(1));
        once.spec.restart.condition = RestartCondition::None;
        deploy_and_wait(&mut cluster, once, 1);
        let alloc = *cluster.hosts[2].running.keys().next().expect("it runs");
        cluster.exit(2, alloc, Exit::Code(code));
        cluster.run(Duration::from_secs(2));
        let row = query::locations(node(&cluster), None).remove(0);
        let hosts = (row.exited_on.concat(), row.failed_on.concat());
        assert_eq!((hosts.0.as_str(), hosts.1.as_str()), if code == 0 { ("n2", "") } else { ("", "n2") });
    }
}

/// A service whose port has `mode: host`.
fn forwarded_web() -> Service {
    let mut web = bound_web(1);
    web.spec.forwarded_ports = vec![ForwardedPort { port: HTTP, rank: 0 }];
    web
}

fn on_host_network(mut service: Service) -> Service {
    let Workload::Docker(image) = &mut service.spec.workload else { panic!("it is a container") };
    image.options.push(ContainerOption::HostNetwork);
    service
}

#[test]
fn whatif_calls_a_forwarded_port_safe_and_has_a_remedy_for_other_bound_ports() {
    let mut without_ports = containers(1);
    without_ports.spec.ports.clear();
    for (service, remedy) in [
        (forwarded_web(), None),
        (on_host_network(forwarded_web()), None),
        (bound_web(1), Some("deploy shop/web again, without x-dunlin.publish: host")),
        (on_host_network(without_ports), Some("list the ports of shop/web under 'ports'")),
    ] {
        let mut cluster = lan();
        add_floating_address(&mut cluster);
        written(&cluster.deploy(0, &[("web", constrained(service, ConstraintOp::NotEqual, "n0"))]));
        cluster.run(Duration::from_secs(10));
        let (_, host) = cluster.placed("web")[0].clone();
        let lost = suppose(&cluster, ask::Change::Lose(format!("node=n{host}")));
        assert_eq!(lost.applications[0].risks.first().map(|risk| risk.remedy.as_str()), remedy);
    }
}

#[test]
fn newer_forwarded_port_leaves_the_floating_address_to_the_older_service() {
    for older in [web(1), forwarded_web()] {
        let mut cluster = lan();
        add_floating_address(&mut cluster);
        deploy_and_wait(&mut cluster, on("n2", older), 1);
        deploy_blog(&mut cluster, on("n1", forwarded_web()));
        cluster.run(Duration::from_secs(5));
        assert_eq!(port_of(&cluster, "shop/web").floating, ["10.0.0.51:80"]);
        assert_eq!(port_of(&cluster, "blog/web").floating, [""; 0]);
    }
}
