//! A real application from Debian's packages over three hosts: nginx, Flask, PostgreSQL and Redis.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::hosts::{Hosts, can_run};
use dunlin_tests::wait::until;

use super::support::address;

const TEST: &str = "application_works_again_after_its_host_dies";

/// An override file that makes each hop cross hosts and gives the application a host to itself.
const PLACEMENT: &str = "services:
  proxy: {deploy: {placement: {constraints: [node.hostname == h1]}}}
  db: {deploy: {placement: {constraints: [node.hostname == h2]}}}
  cache: {deploy: {placement: {constraints: [node.hostname == h1]}}}
  app: {deploy: {placement: {constraints: [node.labels.app == yes]}}}
";

/// Requests a page at the proxy's published port from outside the cluster, and returns the body on success.
fn request(hosts: &Hosts, line: &str) -> Result<String, String> {
    let proxy = (hosts.all[0].address, 8080).into();
    let mut answer = String::new();
    let asked = hosts.at_gateway(|| {
        let mut stream = TcpStream::connect_timeout(&proxy, Duration::from_secs(3))?;
        stream.set_read_timeout(Some(Duration::from_secs(3)))?;
        stream.write_all(format!("{line} HTTP/1.0\r\ncontent-length: 0\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut answer)
    });
    asked.map_err(|error| error.to_string())?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        Some(_) | None => Err(answer),
    }
}

/// Waits for the page, checks the rows from PostgreSQL, and returns the counter from Redis.
fn read_page(hosts: &Hosts) -> u32 {
    let page = until("the page", TIMEOUT, || request(hosts, "GET /"));
    let visits = page.strip_prefix("guests: Ada, Grace\nvisits: ").and_then(|visits| visits.trim().parse().ok());
    visits.unwrap_or_else(|| panic!("the page is {page:?}"))
}

#[test]
fn application_works_again_after_its_host_dies() {
    let Some(image) = std::env::var_os("DUNLIN_APPS_IMAGE").map(PathBuf::from) else {
        return skip_test(TEST, "DUNLIN_APPS_IMAGE names no image; .ci/debian-apps makes one");
    };
    if !can_run(TEST) {
        return;
    }
    let mut hosts = Hosts::new(3);
    hosts.import("debian-apps", &image);
    hosts.form_cluster(&[], &[]);
    let allow_app = |node: &str| assert!(hosts.all[0].dunlin(&["node", "label", node, "app=yes"]).status.success());
    allow_app("h3");
    let compose = Path::new(env!("CARGO_MANIFEST_DIR")).join("apps/guestbook/compose.yaml");
    hosts.deploy_files("guestbook", &[&compose, &hosts.write_file("placement", PLACEMENT)]);
    allow_app("h2");
    for guest in ["Grace", "Ada"] {
        until("a signature", TIMEOUT, || request(&hosts, &format!("POST /guests/{guest}")));
    }
    let visits = read_page(&hosts);
    let proxy = hosts.all[0].container("guestbook/proxy.1").expect("the proxy");
    let app = hosts.all[2].container("guestbook/app.1").expect("the application on the third host");
    let mut open = proxy.within(|| TcpStream::connect((address(&app), 5000))).expect("a connection");

    let began = Instant::now();
    hosts.cut_power(2);
    assert!(read_page(&hosts) > visits);
    println!("the page was back after {:?}", began.elapsed());
    open.set_read_timeout(Some(TIMEOUT)).and_then(|()| open.write_all(b"GET")).expect("it is sent");
    let ended = open.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(ErrorKind::ConnectionReset), "a connection to the dead host does not hang");
    hosts.all[1].container("guestbook/app.1").expect("the application on the second host");
    assert_eq!(hosts.all[0].container("guestbook/proxy.1"), Ok(proxy), "nginx has kept the address that it resolved");
}
