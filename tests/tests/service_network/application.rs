//! A real application from Debian's packages over three hosts: nginx, Flask, PostgreSQL and Redis.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::site::{Site, can_run};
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

/// Deploys an application of `tests/apps` with an override file, and waits until it is ready.
pub(super) fn deploy_application(site: &Site, name: &str, placement: &str) {
    let host = &site.hosts[0];
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("apps").join(name);
    for file in folder.read_dir().unwrap().map(Result::unwrap) {
        host.write(&format!("/root/{name}/{}", file.file_name().display()), std::fs::read(file.path()).unwrap());
    }
    host.write(&format!("/root/{name}/compose.override.yaml"), placement);
    host.sh(&format!("cd {name}; dunlin deploy --wait --timeout 240"));
}

/// Requests a page at the proxy's published port from outside the cluster, and returns the body on success.
fn request(site: &Site, line: &str) -> Result<String, String> {
    let proxy = (site.hosts[0].address, 8080).into();
    let mut answer = String::new();
    let asked = site.laptop.within(|| {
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
fn read_page(site: &Site) -> u32 {
    let page = until("the page", TIMEOUT, || request(site, "GET /"));
    let visits = page.strip_prefix("guests: Ada, Grace\nvisits: ").and_then(|visits| visits.trim().parse().ok());
    visits.unwrap_or_else(|| panic!("the page is {page:?}"))
}

#[test]
fn application_works_again_after_its_host_dies() {
    let Some(image) = std::env::var_os("DUNLIN_APPS_IMAGE") else {
        return skip_test(TEST, "DUNLIN_APPS_IMAGE names no image; .ci/debian-apps makes one");
    };
    if !can_run(TEST) {
        return;
    }
    let mut site = Site::start(3);
    site.import_image("debian-apps", &image);
    let allow_app = |node: &str| site.hosts[0].sh(&format!("dunlin node label {node} app=yes"));
    allow_app("h3");
    deploy_application(&site, "guestbook", PLACEMENT);
    allow_app("h2");
    for guest in ["Grace", "Ada"] {
        until("a signature", TIMEOUT, || request(&site, &format!("POST /guests/{guest}")));
    }
    let visits = read_page(&site);
    let proxy = site.hosts[0].container("guestbook/proxy.1").expect("the proxy");
    let app = site.hosts[2].container("guestbook/app.1").expect("the application on the third host");
    let mut open = proxy.within(|| TcpStream::connect((address(&app), 5000))).expect("a connection");

    let began = Instant::now();
    site.cut_power(2);
    assert!(read_page(&site) > visits);
    println!("the page was back after {:?}", began.elapsed());
    open.set_read_timeout(Some(TIMEOUT)).and_then(|()| open.write_all(b"GET")).expect("it is sent");
    let ended = open.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(ErrorKind::ConnectionReset), "a connection to the dead host does not hang");
    site.hosts[1].container("guestbook/app.1").expect("the application on the second host");
    assert_eq!(site.hosts[0].container("guestbook/proxy.1"), Ok(proxy), "nginx has kept the address that it resolved");
}
