//! Replicas that fail or leave, and processes that are adopted, replaced and retired.

use dunlin_test_host::wait;

use super::*;
use crate::{access_log, read_statistics};

const GET: &str = "GET / HTTP/1.1\nHost: a.io\n\n";
const POST: &str = "POST / HTTP/1.1\nHost: a.io\nContent-Length: 5\n\nmoney";
const EMPTY: &str = "HTTP/1.1 204 No Content\n\n";

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    wait::until(what, PATIENCE, || is_so().ok_or_else(String::new));
}

#[test]
fn post_goes_to_another_replica_if_the_first_refuses() {
    let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let proxy = Fixture::start(vec![entry(json!({}), &[closed.local_addr().unwrap().as_socket().unwrap(), echo()])]);
    for _ in 0..4 {
        assert_has(&proxy.ask(POST), &["200 ok", "money"]);
    }
}

#[test]
fn replica_that_dies_gets_a_get_again_and_a_post_never() {
    let (address, mut accept) = listen();
    let proxy = Fixture::start(vec![entry(json!({}), &[address])]);
    let mut client = proxy.connect();
    client.write(POST);
    accept().read().unwrap();
    assert_has(&client.read().unwrap(), &["502 bad gateway"]);
    client.write(GET);
    assert_has(&accept().read().unwrap(), &["get /"]);
    let mut second = accept();
    second.read().unwrap();
    second.write(EMPTY);
    assert_has(&client.read().unwrap(), &["204"]);
}

#[test]
fn request_to_a_lost_host_moves_when_the_replica_leaves_the_table() {
    let (address, mut accept) = listen();
    let mut proxy = Fixture::start(vec![entry(json!({}), &[address])]);
    let mut client = proxy.connect();
    client.write(GET);
    let _silent = accept();
    for backends in [&[][..], &[echo()]] {
        proxy.table.entries = vec![entry(json!({}), backends)];
        proxy.apply();
    }
    assert_has(&client.read().unwrap(), &["200 ok"]);
}

#[test]
fn route_without_a_ready_replica_gets_a_plain_page() {
    let mut route = entry(json!({}), &[echo()]);
    route.backends[0].is_serving = false;
    assert_has(&Fixture::start(vec![route]).ask(GET), &["503", "retry-after", "no server that is ready"]);
}

#[test]
fn next_agent_adopts_the_process_and_replaces_a_dead_one() {
    let mut proxy = Fixture::with_options(json!({}));
    let ports = proxy.supervisor.ports();
    proxy.supervisor = supervise(&proxy.folder);
    proxy.apply();
    assert_eq!(proxy.supervisor.ports(), ports);
    dunlin_daemon::stop(&proxy.supervisor.directory).unwrap();
    assert!(proxy.supervisor.is_lost());
    proxy.apply();
    assert_has(&proxy.ask(GET), &["200 ok"]);
}

#[test]
fn process_of_an_earlier_build_finishes_its_request_and_ends() {
    let (address, mut accept) = listen();
    let mut proxy = Fixture::start(vec![entry(json!({}), &[address])]);
    let mut client = proxy.connect();
    client.write(POST);
    let mut replica = accept();
    replica.read().unwrap();
    proxy.supervisor = supervise(&proxy.folder);
    proxy.supervisor.directory = proxy.folder.path().join("build-next");
    proxy.apply();
    proxy.supervisor.retire_others().unwrap();
    replica.write(EMPTY);
    assert_has(&client.read().unwrap(), &["204"]);
    wait_until("the end of the old process", || {
        proxy.supervisor.retire_others().unwrap();
        std::fs::read_dir(&proxy.folder).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count() == 1
    });
    assert!(!proxy.supervisor.is_lost());
}

#[test]
fn process_of_an_earlier_build_keeps_its_clients_if_the_next_does_not_start() {
    let mut proxy = Fixture::with_options(json!({}));
    proxy.supervisor = Supervisor::new(proxy.folder.path().to_owned(), vec!["false".into()], None);
    proxy.supervisor.directory = proxy.folder.path().join("build-next");
    let error = proxy.supervisor.apply(proxy.table.clone(), &proxy.keys, BTreeSet::new()).unwrap_err();
    assert_has(&error.to_string(), &["earlier routes"]);
    assert_has(&proxy.ask(GET), &["200 ok"]);
}

#[test]
fn messages_between_builds_keep_their_text() {
    use crate::control::{Ports, Request};
    let messages = json!([Request::Retire, Request::Ports, Ports { http: 1, https: 2 }]);
    assert_eq!(messages, json!(["retire", "ports", {"http": 1, "https": 2}]));
}

#[test]
fn process_does_not_run_as_root() {
    let proxy = Fixture::with_options(json!({}));
    let pid = std::fs::read_to_string(proxy.supervisor.directory.join("lock")).unwrap();
    assert!(!std::fs::read_to_string(format!("/proc/{}/status", pid.trim())).unwrap().contains("Uid:\t0\t"));
}

#[test]
fn request_is_counted_and_logged_without_its_query() {
    let proxy = Fixture::with_options(json!({}));
    proxy.get("/cart?token=secret", "");
    proxy.ask("GET / HTTP/1.1\nHost: b\tc\n\n");
    let read = || access_log::read(proxy.folder.path(), 0, 10, |_| true);
    wait_until("both lines", || read().len() == 2);
    let lines: Vec<String> =
        read().iter().map(|it| format!("{} {}{} {}", it.status, it.host, it.path, it.service)).collect();
    assert_eq!(lines, ["200 a.io/cart shop/web", "404 b c/ "]);
    assert_eq!(read_statistics(proxy.folder.path()).unwrap().routes[0].2.by_class, [0, 1, 0, 0, 0]);
}

#[test]
fn log_tells_a_missing_password_from_a_wrong_one() {
    let proxy = Fixture::with_options(json!({"basic_auth": ["ada:{SHA}zNktil/Z2OZYj1TuhevHHchq4k8="]}));
    proxy.get("/missing", "");
    proxy.get("/wrong", "Authorization: Basic YWRhOng=\n");
    let read = || access_log::read(proxy.folder.path(), 0, 10, |_| true);
    wait_until("both lines", || read().len() == 2);
    let lines: Vec<String> = read().iter().map(|it| format!("{} {} {}", it.status, it.path, it.fault)).collect();
    assert_eq!(lines, ["401 /missing no-password", "401 /wrong "]);
}

#[test]
fn request_that_a_replica_drops_does_not_take_it_out_of_turn() {
    let (address, mut accept) = listen();
    let proxy = Fixture::start(vec![entry(json!({}), &[echo(), address])]);
    let mut client = proxy.connect();
    for _ in 0..2 {
        client.write(POST);
        accept().read().unwrap();
        assert_has(&client.read().unwrap(), &["502"]);
        assert_has(&proxy.ask(POST), &["200 ok"]);
    }
}

#[test]
fn replica_that_refuses_connections_is_found_although_no_request_fails() {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let closed = socket.local_addr().unwrap().as_socket().unwrap();
    let fixture = Fixture::start(vec![entry(json!({}), &[echo(), closed])]);
    let check = || fixture.supervisor.check_replicas().unwrap();
    wait_until("only the closed port fails", || matches!(check()[..], [(address, Some(_))] if address == closed));
    socket.listen(128).unwrap();
    wait_until("no port fails", || check().is_empty());

    socket.shutdown(std::net::Shutdown::Read).unwrap();
    wait_until("a request has found the port closed", || {
        assert!(fixture.ask(GET).starts_with("http/1.1 200"));
        matches!(check()[..], [(address, Some(_))] if address == closed)
    });
}
