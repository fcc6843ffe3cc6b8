//! HTTP routes: the owner of a name, shared middlewares, and the replicas that get requests.

use dunlin_gossip::model::{ContainerOption, FaultKind, RoutePorts, TakenPort, Workload};
use dunlin_network::http::{HTTP, list_targets, plan_table};
use dunlin_routes::Entry;

use super::*;
use crate::contract::SealedEdit;
use crate::contract::edits::HttpEdit;
use crate::http::upstreams::list_own_replicas;
use crate::query;
use crate::tests::stories::{agent_faults, refused};

pub(super) fn site(host: &str) -> Service {
    let mut service = containers(1);
    service.spec.http = vec![format!(r#"{{"host":"{host}","port":"80"}}"#)];
    service
}

pub(super) fn labelled(labels: &[(&str, &str)]) -> Service {
    let mut service = containers(1);
    service.spec.labels.extend(labels.iter().map(|(name, value)| (format!("traefik.http.{name}"), value.to_string())));
    service
}

pub(super) fn edit(cluster: &mut Cluster, n: usize, edit: HttpEdit) -> Reply {
    call(cluster, n, Request::Sealed(SealedEdit::Http(Box::new(edit))))
}

pub(super) fn read_labels(cluster: &mut Cluster) {
    written(&edit(cluster, 0, HttpEdit::SetRouteSettings { reads_labels: Some(true), trusted: None }));
}

fn entries(cluster: &Cluster, n: usize) -> Vec<Entry> {
    plan_table(map(cluster, n), id(n)).entries
}

fn serving_ports(cluster: &Cluster) -> Vec<u16> {
    let backends = entries(cluster, 0).into_iter().flat_map(|entry| entry.backends);
    backends.filter(|backend| backend.is_serving).map(|backend| backend.address.port()).collect()
}

pub(super) fn problems(cluster: &Cluster) -> Vec<String> {
    let host = &cluster.hosts[0];
    let rows = query::problems(host.node.as_ref().expect("it runs"), cluster.wall().plus(host.clock_ahead));
    rows.into_iter().map(|row| row.key).collect()
}

#[test]
fn second_stack_with_a_name_is_refused_and_the_first_deploys_again() {
    let mut cluster = cluster_opening(1, 1);
    deploy_blog(&mut cluster, site("a.io"));
    assert!(refused(&cluster.deploy(0, &[("web", site("A.IO."))])).1.contains("a.io belongs to blog/"));
    deploy_blog(&mut cluster, next_version(site("a.io")));
}

#[test]
fn name_that_both_sides_of_a_partition_claim_goes_to_the_older_service() {
    let mut cluster = cluster_opening(2, 2);
    cluster.cut.insert((0, 1));
    cluster.run(Duration::from_secs(30));
    written(&cluster.deploy(1, &[("web", site("a.io"))]));
    cluster.run(Duration::from_secs(5));
    deploy_blog(&mut cluster, site("a.io"));
    cluster.cut.clear();
    cluster.until("the problem", 120, |cluster| problems(cluster) == [format!("route-refused:{}", blog())]);
    for n in 0..2 {
        assert_eq!(Vec::from_iter(entries(&cluster, n).into_iter().map(|entry| entry.service)), ["shop/web"]);
    }
}

#[test]
fn labels_open_no_port_until_they_are_on_and_are_suggested_once() {
    let mut cluster = cluster_opening(1, 1);
    let service = labelled(&[("routers.a.rule", "Host(`a.io`)")]);
    assert!(deploy_blog(&mut cluster, service.clone()).concat().contains("dunlin route labels on"));
    assert_eq!(deploy_blog(&mut cluster, service), [""; 0]);
    assert!(map(&cluster, 0).ingress.ports.is_empty());
    read_labels(&mut cluster);
    assert_eq!(map(&cluster, 0).ingress.ports[&HTTP][0].scope, PublishScope::Public);
}

#[test]
fn route_is_served_only_while_another_stack_defines_its_middleware() {
    let mut cluster = cluster_opening(1, 1);
    read_labels(&mut cluster);
    let guarded = labelled(&[("routers.a.rule", "Host(`a.io`)"), ("routers.a.middlewares", "all@docker")]);
    assert!(deploy_blog(&mut cluster, guarded).concat().contains("no label defines its middleware all"));
    let chain = ("middlewares.all.chain.middlewares", "login");
    written(
        &cluster.deploy(0, &[("sso", labelled(&[chain, ("middlewares.login.forwardauth.address", "http://sso:9")]))]),
    );
    cluster.until("the login server", 20, |it| entries(it, 0)[0].auth_servers.iter().any(|server| server.1.len() == 1));
    assert!(!entries(&cluster, 0)[0].is_refused);
    let reply = cluster.deploy(0, &[("sso", labelled(&[chain, ("middlewares.login.chain.middlewares", "all")]))]);
    assert!(written(&reply).warnings.concat().contains("https://a.io is not served: its middlewares form a loop"));
    assert!(entries(&cluster, 0)[0].is_refused);
}

#[test]
fn replica_of_an_earlier_revision_keeps_its_port_and_gets_no_new_route() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.io"), 1);
    cluster.hosts[0].pulling = true;
    let mut next = containers(1);
    next.spec.http = vec![r#"{"host":["a.io","b.io"],"port":"81"}"#.to_owned()];
    written(&cluster.deploy_with(0, &[("web", next)], ordered(UpdateOrder::StartFirst)));
    assert_eq!(entries(&cluster, 0).len(), 2);
    assert_eq!(serving_ports(&cluster), [80]);
}

#[test]
fn route_without_a_port_waits_for_those_of_the_image() {
    let mut cluster = cluster_opening(2, 2);
    let mut service = containers(1);
    service.spec.http = vec![r#"{"host":"a.lan"}"#.to_owned()];
    deploy_and_wait(&mut cluster, service, 1);
    assert_eq!(serving_ports(&cluster), [0_u16; 0]);
    let (n, alloc) = (0..2).find_map(|n| Some((n, *cluster.hosts[n].running.keys().next()?))).expect("it runs");
    let ports = RoutePorts { of_image: vec![22, 3000], closed: vec![3000] };
    cluster.enqueue(n, Duration::ZERO, Input::RoutePorts(alloc, Box::new(ports)));
    cluster.until("the port", 5, |cluster| serving_ports(cluster) == [3000]);
    assert_eq!(problems(&cluster), ["route-unreachable:shop/web"]);
    assert_eq!(map(&cluster, 0).ingress.ports[&HTTP][0].scope, PublishScope::Private);
}

#[test]
fn replica_that_one_proxy_cannot_reach_is_a_problem_until_its_route_is_removed() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, Service { mode: containers(2).mode, ..site("a.lan") }, 2);
    let (address, alloc) = list_targets(map(&cluster, 1), id(1)).pop_first().expect("a replica");
    agent_faults::report(&mut cluster, 1, &[(FaultKind::REPLICA_UNREACHABLE, &format!("{alloc}:{}", address.port()))]);
    cluster.until("the problem", 5, |cluster| problems(cluster) == ["route-unreachable:shop/web"]);
    written(&cluster.deploy(0, &[("web", containers(2))]));
    assert_eq!(problems(&cluster), [""; 0]);
}

#[test]
fn port_80_stays_with_the_older_of_a_service_and_the_routes() {
    for (first, second, has_proxy_it) in [(web(1), site("a.io"), false), (site("a.io"), web(1), true)] {
        let mut cluster = cluster_opening(1, 1);
        deploy_and_wait(&mut cluster, first, 1);
        assert!(deploy_blog(&mut cluster, second).concat().contains("publishes port 80"));
        assert_eq!(map(&cluster, 0).ingress.ports[&HTTP][0].is_http_proxy, has_proxy_it);
    }
}

#[test]
fn routes_keep_port_80_when_their_own_stack_publishes_it() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.io"), 1);
    written(&cluster.deploy(0, &[("web", site("a.io")), ("other", web(1))]));
    assert!(map(&cluster, 0).ingress.ports[&HTTP][0].is_http_proxy);
}

#[test]
fn replica_that_relies_on_a_guard_gets_no_request_once_the_guard_is_gone() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site(r#"a.io","allow":"private"#), 1);
    cluster.hosts[0].pulling = true;
    written(&cluster.deploy_with(0, &[("web", site("a.io"))], ordered(UpdateOrder::StartFirst)));
    assert_eq!(serving_ports(&cluster), [0_u16; 0]);
}

#[test]
fn replica_is_examined_only_once_its_labels_are_on() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, labelled(&[("routers.a.rule", "Host(`a.io`)")]), 1);
    assert!(list_own_replicas(view(&cluster)).is_empty());
    read_labels(&mut cluster);
    assert_eq!(list_own_replicas(view(&cluster)).len(), 1);
}

fn states(cluster: &Cluster) -> Vec<String> {
    let rows = query::routes(cluster.hosts[0].node.as_ref().expect("it runs"), cluster.wall());
    rows.into_iter().map(|row| format!("{} {}", row.state, row.detail)).collect()
}

#[test]
fn only_replica_gets_no_request_once_it_is_stopping() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.io"), 1);
    written(&cluster.deploy_with(0, &[("web", next_version(site("a.io")))], ordered(UpdateOrder::StopFirst)));
    cluster.until(
        "a backend that only finishes",
        30,
        |it| matches!(entries(it, 0)[0].backends[..], [only] if !only.is_serving),
    );
}

#[test]
fn route_that_a_refused_router_hides_is_listed_as_refused() {
    let mut cluster = cluster_opening(1, 1);
    let rules = [("routers.a.rule", "Host(`a.io`)"), ("routers.b.rule", "Host(`a.io`) && Header(`a`, `b`)")];
    deploy_and_wait(&mut cluster, labelled(&rules), 1);
    assert!(states(&cluster)[1].starts_with("off it will be refused: its rule has Header"));
    read_labels(&mut cluster);
    assert!(states(&cluster)[0].starts_with("refused a refused route"));
}

#[test]
fn route_whose_login_server_has_no_replica_is_a_problem() {
    let mut cluster = cluster_opening(1, 1);
    written(&cluster.deploy(0, &[("web", site(r#"a.io","forward_auth":"http://sso"#)), ("sso", containers(0))]));
    cluster.until("the problem", 20, |cluster| problems(cluster) == ["route-unreachable:shop/web"]);
    assert_eq!(states(&cluster), ["failing its login server shop/sso is not ready"]);
}

#[test]
fn way_around_a_guard_is_a_warning_of_its_first_deploy() {
    let guarded = r#"{"host":"a.io","allow":"private"}"#;
    let open = r#"{"host":"a.io","path":"/up"}"#;
    let with_labels = labelled(&[("routers.a.rule", "Host(`a.io`)"), ("routers.a.middlewares", "auth")]);
    for (mut service, items, warning) in [
        (containers(1), &[guarded, open][..], "a.io/up is open to all"),
        (with_labels, &[open], "x-dunlin.http replaces its labels"),
        (web(1), &[guarded], "port 80 does not have the guard"),
    ] {
        let mut cluster = cluster_opening(1, 1);
        service.spec.http = items.iter().map(ToString::to_string).collect();
        assert!(deploy_blog(&mut cluster, service.clone()).concat().contains(warning), "{warning}");
        assert!(!deploy_blog(&mut cluster, service).concat().contains(warning), "{warning}");
    }
}

#[test]
fn whatif_does_not_call_a_stack_with_a_refused_route_safe() {
    let mut cluster = cluster_opening(2, 2);
    read_labels(&mut cluster);
    deploy_blog(&mut cluster, labelled(&[("routers.a.rule", "Host(`a.io`)"), ("routers.a.middlewares", "lan@file")]));
    cluster.run(Duration::from_secs(10));
    let lost = ask::suppose(view(&cluster), &[], &[ask::Change::Lose("node=n1".into())]).expect("known nodes");
    assert!(lost.applications[0].risks[0].why.contains("a.io is not served"), "{:?}", lost.applications);
}

#[test]
fn unpublished_port_is_probed_at_the_container_and_never_at_its_host() {
    let probe = Probe::Tcp { port: "81".into() };
    let check = HealthCheck { probe, interval: TIMEOUT, timeout: TIMEOUT, retries: 1, start_period: Duration::ZERO };
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.io"), 1);
    let host = &mut cluster.hosts[0];
    let mut own = host.node.as_ref().and_then(|node| node.owned.values().next()).expect("it runs").clone();
    let request = own.probe_request(&check, &host.header);
    assert_eq!(Some(request.address), own.record.address.map(IpAddr::V4));
    assert_eq!(request.ports[0].outer, 81);

    own.record.address = None;
    assert!(own.probe_request(&check, &host.header).ports.is_empty());
}

#[test]
fn listed_route_names_the_range_of_the_proxies() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, site("a.io"), 1);
    let rows = query::routes(cluster.hosts[0].node.as_ref().expect("it runs"), cluster.wall());
    assert_eq!(rows[0].proxy_range, map(&cluster, 0).pools.containers.to_string());
}

#[test]
fn traefik_route_keeps_its_port_until_a_deploy_announces_the_lowest() {
    let report_image = |cluster: &mut Cluster| {
        for replica in list_own_replicas(view(cluster)) {
            let ports = RoutePorts { of_image: vec![3000], closed: Vec::new() };
            cluster.enqueue(0, Duration::ZERO, Input::RoutePorts(replica.alloc, Box::new(ports)));
        }
        cluster.run(Duration::from_secs(5));
    };
    let mut cluster = cluster_opening(1, 1);
    read_labels(&mut cluster);
    let mut service = labelled(&[("routers.a.rule", "Host(`a.io`)")]);
    service.spec.ports.clear();
    service.spec.labels.insert(crate::docker::EXPOSE_LABEL.into(), "8080/tcp".into());
    deploy_and_wait(&mut cluster, service.clone(), 1);
    report_image(&mut cluster);
    assert_eq!(serving_ports(&cluster), [8080]);

    service.spec.routes_to_lowest_port = true;
    let reply = cluster.deploy(0, &[("web", service.clone())]);
    assert!(written(&reply).warnings.concat().contains("a.io moves from port 8080 to 3000"));
    cluster.run(Duration::from_secs(60));
    report_image(&mut cluster);
    assert_eq!(serving_ports(&cluster), [3000]);
    assert!(!written(&cluster.deploy(0, &[("web", service)])).warnings.concat().contains("Traefik"));
}

/// A service that publishes these TCP ports, with a route that names no port.
fn portless_site(targets: &[u16]) -> Service {
    let mut service = containers(1);
    service.spec.http = vec![r#"{"host":"a.lan","https":"false"}"#.to_owned()];
    for &target in targets {
        let name = target.to_string();
        service.spec.ports.push(PortSpec { name, target: Some(target), published: None, protocol: Protocol::Tcp });
    }
    service
}

/// Deploys a service, and reports the ports of its image once it runs.
fn deploy_with_image_ports(cluster: &mut Cluster, service: Service, of_image: &[u16]) {
    written(&cluster.deploy(0, &[("web", service)]));
    cluster.run(Duration::from_secs(60));
    for replica in list_own_replicas(view(cluster)) {
        let ports = RoutePorts { of_image: of_image.to_vec(), closed: Vec::new() };
        cluster.enqueue(0, Duration::ZERO, Input::RoutePorts(replica.alloc, Box::new(ports)));
    }
    cluster.run(Duration::from_secs(5));
}

#[test]
fn new_route_prefers_the_only_published_web_port_and_calls_it_a_guess() {
    for (published, of_image, expected, all) in [
        (&[9000][..], &[8000, 9000, 9443][..], 9000, "8000, 9000, 9443"),
        (&[9000, 9443], &[8000], 9000, "8000, 9000, 9443"),
        (&[22], &[22, 3000], 3000, "22, 3000"),
        (&[6881], &[8080], 8080, "6881, 8080"),
        (&[9000, 9001], &[8000], 8000, "8000, 9000, 9001"),
    ] {
        let mut cluster = cluster_opening(1, 1);
        deploy_with_image_ports(&mut cluster, portless_site(published), of_image);
        assert_eq!(serving_ports(&cluster), [expected]);
        assert_eq!(states(&cluster), [format!("serving port {expected} is a guess among {all}; set the route's port")]);
    }
}

#[test]
fn route_that_runs_keeps_its_port_when_the_published_ports_change() {
    for (first, second, expected) in
        [(&[][..], &[9000][..], 8000), (&[9000], &[], 9000), (&[9000], &[8000, 9000], 9000)]
    {
        let mut cluster = cluster_opening(1, 1);
        deploy_with_image_ports(&mut cluster, portless_site(first), &[8000, 9000]);
        deploy_with_image_ports(&mut cluster, portless_site(second), &[8000, 9000]);
        assert_eq!(serving_ports(&cluster), [expected]);
    }
}

#[test]
fn guessed_port_makes_no_new_revision_of_the_file_or_its_export() {
    let mut cluster = cluster_opening(1, 1);
    deploy_with_image_ports(&mut cluster, portless_site(&[9000]), &[9000]);
    assert_eq!(states(&cluster), ["serving "]);
    let revision = view(&cluster).services()[&key("web")].revision;

    let mut exported = portless_site(&[9000]);
    exported.spec.labels.insert(crate::docker::EXPOSE_LABEL.into(), "9000/tcp".into());
    for service in [portless_site(&[9000]), exported] {
        deploy_and_wait(&mut cluster, service, 1);
        assert_eq!(view(&cluster).services()[&key("web")].revision, revision);
    }
}

#[test]
fn route_leads_to_port_80_of_a_host_only_if_a_program_has_taken_it_from_the_proxy() {
    for is_taken in [false, true] {
        let mut cluster = Cluster::prepared(1, |_, host| {
            host.header.drivers.push(DriverKind::Docker);
            host.header.ingress = Some(NodeIngress::default());
            let taken = TakenPort { port: HTTP, address: Ipv4Addr::UNSPECIFIED.into(), holder: None };
            host.header.taken_ports.extend(is_taken.then_some(taken));
            add_tunnel(host);
        });
        let mut service = portless_site(&[]);
        let Workload::Docker(image) = &mut service.spec.workload else { panic!("it is a container") };
        image.options.push(ContainerOption::HostNetwork);
        deploy_with_image_ports(&mut cluster, service, &[]);

        let (ports, state) = match is_taken {
            true => (vec![80], "serving "),
            false => (vec![], "no-replica port 80 of n0 is the proxy's own; set the route's port"),
        };
        assert_eq!(serving_ports(&cluster), ports);
        assert_eq!(states(&cluster), [state]);
        assert_eq!(problems(&cluster).contains(&"route-unreachable:shop/web".to_owned()), !is_taken);
    }
}

/// A site with a port and a check, as the parser makes it from a Compose `healthcheck`. It has one replica on a host.
fn checked_site(replicas: u32) -> Service {
    let mut service = bound_web(replicas);
    service.spec.ports[0].published = Some(8080);
    service.spec.http = vec![r#"{"host":"a.lan","port":"8080"}"#.to_owned()];
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["true".to_string()]);
    service.spec.health =
        Some(HealthCheck { probe, interval: second, timeout: second, retries: 1, start_period: Duration::ZERO });
    service.spec.spares_only_replica = true;
    service
}

/// How many replicas get the requests of the route, and to how many the service's name in the zone leads.
fn count_served(cluster: &Cluster) -> (usize, usize) {
    (serving_ports(cluster).len(), cluster.hosts[0].names.get(&key("web")).map_or(0, Vec::len))
}

fn count_unhealthy(cluster: &Cluster) -> usize {
    cluster.ps(0).iter().filter(|row| row.phase == "unhealthy").count()
}

#[test]
fn unhealthy_container_keeps_its_clients_only_while_none_is_ready() {
    let mut cluster = cluster_opening(2, 2);
    written(&cluster.deploy(0, &[("web", checked_site(2))]));
    cluster.until("both serve", 30, |cluster| count_served(cluster) == (2, 2));

    cluster.hosts[1].unhealthy = true;
    cluster.until("one is unhealthy", 5, |cluster| count_unhealthy(cluster) == 1);
    assert_eq!(count_served(&cluster), (1, 1));
    cluster.hosts[0].unhealthy = true;
    cluster.until("both are unhealthy", 5, |cluster| count_unhealthy(cluster) == 2);
    assert_eq!(count_served(&cluster), (2, 2));
}

#[test]
fn unhealthy_only_container_gets_no_clients_if_it_was_never_ready_or_is_about_to_be_restarted() {
    for (was_ready, is_spared, expected) in [(true, true, 1), (false, true, 0), (true, false, 0)] {
        let mut cluster = cluster_opening(1, 1);
        cluster.hosts[0].unhealthy = !was_ready;
        let mut service = checked_site(1);
        service.spec.spares_only_replica = is_spared;
        written(&cluster.deploy(0, &[("web", service)]));
        cluster.run(Duration::from_secs(5));

        cluster.hosts[0].unhealthy = true;
        cluster.until("it is unhealthy", 30, |cluster| count_unhealthy(cluster) == 1);
        assert_eq!(count_served(&cluster), (expected, expected), "{was_ready} {is_spared}");
    }
}
