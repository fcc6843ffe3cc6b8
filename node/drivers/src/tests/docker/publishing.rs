//! Tests the addresses of published ports, the reported holder of a taken port, and manual restarts.

use std::assert_matches;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use dunlin_core::contract::{AddressReport, DriverEvent, Exit, RoutedPort, StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, PortHolder};
use dunlin_test_host::engine::{ContainerCleanup, docker};
use dunlin_test_host::wait::until_true;

use super::host::{Host, TIMEOUT, free_port, get, http, image};

const SERVE: &str = "echo run >> index.html; exec httpd -f -p 8080";

/// The spec of a web server on a non-loopback node address. It uses the engine's bridge, which every test host has.
async fn web(host: &Host, image: &str, port: u16) -> StartSpec {
    until_true("the engine's bridge", TIMEOUT, async || host.drivers.bridge().is_some()).await;
    let address = host.drivers.bridge().unwrap();
    StartSpec { ports: vec![http(8080, port)], address, ..host.spec(1, image, SERVE) }
}

/// The addresses at which the first attempt is published, as reported to the core.
async fn published(host: &mut Host) -> BTreeSet<IpAddr> {
    let report = AddressReport {
        addresses: Default::default(),
        is_missing: false,
        listens_at: Ipv4Addr::LOCALHOST.into(),
        allows_wildcard: true,
        bindings: Default::default(),
    };
    host.drivers.report_addresses(report).await;
    match host.event().await {
        DriverEvent::Addresses(report) => report.bindings[&(host.alloc(), 1)].iter().map(SocketAddr::ip).collect(),
        other => panic!("not a report: {other:?}"),
    }
}

#[tokio::test]
async fn published_port_answers_on_localhost() {
    let Some(image) = image("published_port_answers_on_localhost", &[]) else { return };
    let mut host = Host::new().await;
    let port = free_port();
    host.run(web(&host, &image.name, port).await).await;
    assert!(get(port).contains("run"));
}

#[tokio::test]
async fn routed_port_gets_no_binding_and_must_be_free_only_if_the_core_says_so() {
    let Some(image) = image("routed_port_gets_no_binding_and_must_be_free_only_if_the_core_says_so", &[]) else {
        return;
    };
    let mut host = Host::new().await;
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = http(8080, stranger.local_addr().unwrap().port());
    let web = StartSpec { ports: vec![port.clone()], ..host.spec(1, &image.name, SERVE) };
    let routed = |must_be_free| vec![RoutedPort { port: port.port(), must_be_free }];
    host.start(StartSpec { alloc: AllocId(host.alloc().0 ^ 1), routed: routed(true), ..web.clone() });
    assert_matches!(host.failure().await, StartFailure::PortTaken(_, Some(PortHolder::Process { .. })));
    host.run(StartSpec { routed: routed(false), ..web }).await;
    assert_eq!(published(&mut host).await, BTreeSet::new());
}

#[tokio::test]
async fn port_that_is_taken_on_localhost_is_published_on_the_other_addresses() {
    let Some(image) = image("port_that_is_taken_on_localhost_is_published_on_the_other_addresses", &[]) else { return };
    let mut host = Host::new().await;
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let web = web(&host, &image.name, stranger.local_addr().unwrap().port()).await;
    host.run(web.clone()).await;
    let addresses = published(&mut host).await;
    assert!(addresses.contains(&web.address), "{addresses:?}");
    assert!(!addresses.iter().any(|ip| ip.is_unspecified() || *ip == Ipv4Addr::LOCALHOST), "{addresses:?}");
}

#[tokio::test]
async fn host_ip_is_the_only_address_of_its_port() {
    let Some(image) = image("host_ip_is_the_only_address_of_its_port", &[]) else { return };
    let mut host = Host::new().await;
    let mut web = web(&host, &image.name, free_port()).await;
    let address = IpAddr::from([127, 9, 8, 6]);
    web.host_ips.by_port.insert("http".into(), vec![address]);
    host.run(web).await;
    assert_eq!(published(&mut host).await, [address].into());
}

#[tokio::test]
async fn ipv6_wildcard_opens_no_ipv4_address_and_needs_none() {
    let Some(image) = image("ipv6_wildcard_opens_no_ipv4_address_and_needs_none", &[]) else { return };
    let mut host = Host::new().await;
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut web = web(&host, &image.name, stranger.local_addr().unwrap().port()).await;
    let all = IpAddr::from(std::net::Ipv6Addr::UNSPECIFIED);
    web.host_ips.by_port.insert("http".into(), vec![all]);
    host.run(web).await;
    assert_eq!(published(&mut host).await, [all].into());
}

#[tokio::test]
async fn taken_port_names_the_process_container_or_replica_that_holds_it() {
    let Some(image) = image("taken_port_names_the_process_container_or_replica_that_holds_it", &[]) else { return };
    let mut host = Host::new().await;
    let holder_of = async |host: &mut Host, port: u16| {
        let mut spec = StartSpec { ports: vec![http(8080, port)], ..host.spec(1, &image.name, SERVE) };
        spec.alloc = AllocId(host.alloc().0 ^ 1);
        spec.replica.slot = dunlin_gossip::model::Slot::Number(2);
        host.start(spec);
        match host.failure().await {
            StartFailure::PortTaken(taken, holder) if taken == port => holder,
            other => panic!("the port is free: {other:?}"),
        }
    };

    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let holder = holder_of(&mut host, stranger.local_addr().unwrap().port()).await;
    assert_matches!(holder, Some(PortHolder::Process { pid, .. }) if pid == std::process::id());

    let port = free_port();
    let name = format!("stranger-{}", host.node());
    let _clean = ContainerCleanup(name.clone());
    let publish = format!("127.0.0.1:{port}:80");
    docker(&["run", "-d", "--name", &name, "--label", &name, "-p", &publish, &image.name, "sleep", "1000"]).unwrap();
    assert_eq!(holder_of(&mut host, port).await, Some(PortHolder::Container(name)));

    let port = free_port();
    host.run(StartSpec { ports: vec![http(8080, port)], ..host.spec(1, &image.name, SERVE) }).await;
    assert_eq!(holder_of(&mut host, port).await, Some(PortHolder::Replica("t/web.1".into())));
}

#[tokio::test]
async fn replica_serves_on_after_docker_restart() {
    let Some(image) = image("replica_serves_on_after_docker_restart", &[]) else { return };
    let mut host = Host::new().await;
    let port = free_port();
    let web = StartSpec { ports: vec![http(8080, port)], ..host.spec(1, &image.name, SERVE) };
    host.run(web.clone()).await;
    get(port);
    docker(&["restart", "--time", "0", &host.containers()[0]]).unwrap();
    // The driver keeps the container. On a very slow host it reports an exit, and the next attempt must get the port.
    host.start(web.clone());
    if let DriverEvent::Exited { exit, .. } = host.event().await {
        assert_eq!((exit, host.exit(1).await), (Exit::Code(137), Exit::Code(137)));
        host.run(StartSpec { attempt: 2, ..web }).await;
    }
    assert!(get(port).contains("run"));
}
