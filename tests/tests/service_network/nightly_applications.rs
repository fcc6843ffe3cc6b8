//! Real applications over three hosts: WordPress with MariaDB, and etcd with Prometheus. They take too long for
//! `.ci/run`, so `.ci/nightly` runs them.

use std::collections::BTreeSet;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::Site;
use dunlin_tests::wait::until;
use serde_json::{Value, json};

use super::application::deploy_application;

/// An override file that gives the proxy a known address and makes each hop cross hosts.
const BLOG_PLACEMENT: &str = "services:
  proxy: {deploy: {placement: {constraints: [node.hostname == h1]}}}
  db: {deploy: {placement: {constraints: [node.hostname == h1]}}}
  wordpress: {deploy: {placement: {constraints: [node.hostname != h1], max_replicas_per_node: 1}}}
";

/// An override file that gives each etcd member its own host.
const ETCD_PLACEMENT: &str = "services:
  etcd1: {deploy: {placement: {constraints: [node.hostname == h1]}}}
  etcd2: {deploy: {placement: {constraints: [node.hostname == h2]}}}
  etcd3: {deploy: {placement: {constraints: [node.hostname == h3]}}}
  prometheus: {deploy: {placement: {constraints: [node.hostname == h1]}}}
";

/// The form of WordPress's installer.
const INSTALL_FORM: &str = "weblog_title=Shorebirds&user_name=ada&admin_email=ada@example.org\
    &admin_password=secret&admin_password2=secret&pw_weak=on";

/// Starts three hosts and deploys an application of `tests/apps` on them.
fn start_application(name: &str, placement: &str) -> Site {
    let image = std::env::var_os("DUNLIN_BLOG_IMAGE");
    let image = image.expect("DUNLIN_BLOG_IMAGE names the image from `.ci/debian-apps FILE.tar blog`");
    let site = Site::start(3);
    site.import_image("debian-blog", &image);
    deploy_application(&site, name, placement);
    site
}

/// Runs curl outside the cluster against a published port of a host, and returns its output if the request succeeds.
fn curl(site: &Site, host: usize, port_and_path: &str, args: &[&str]) -> Result<String, String> {
    let url = format!("http://{}:{port_and_path}", site.hosts[host].address);
    let common = ["--silent", "--show-error", "--fail-with-body", "--max-time", "50", &url];
    site.laptop.run("curl", &[&common, args].concat())
}

/// Posts a body to a published port of a host, and parses the JSON in the response.
fn post(site: &Site, host: usize, port_and_path: &str, body: &str) -> Result<Value, String> {
    let response = curl(site, host, port_and_path, &["--max-time", "10", "--data", body])?;
    serde_json::from_str(&response).map_err(|_| response)
}

/// Waits for the blog's front page and checks its content from MariaDB. Returns the serving replica's address.
fn read_front_page(site: &Site) -> String {
    let page = until("the front page", TIMEOUT, || curl(site, 0, "8080/", &["--max-time", "10", "--include"]));
    assert!(page.contains("<title>Shorebirds"), "the title is missing: {page}");
    assert!(page.contains("Hello world!"), "the first post is missing: {page}");
    page.lines().find_map(|line| line.strip_prefix("X-Served-By: ")).expect("the replica's address").to_owned()
}

#[test]
#[ignore = "takes minutes and an image of its own; .ci/nightly runs it"]
fn wordpress_installs_and_serves_after_a_host_dies() {
    let mut site = start_application("blog", BLOG_PLACEMENT);
    until("the installer", TIMEOUT, || curl(&site, 0, "8080/wp-admin/install.php", &[]));
    let installed = curl(&site, 0, "8080/wp-admin/install.php?step=2", &["--data", INSTALL_FORM]).expect("a response");
    assert!(installed.contains("WordPress has been installed"), "{installed}");
    let mut replicas = BTreeSet::new();
    until("a page from each replica", TIMEOUT, || {
        replicas.insert(read_front_page(&site));
        if replicas.len() == 2 { Ok(()) } else { Err(format!("only from {replicas:?}")) }
    });

    site.cut_power(2);
    let serving: BTreeSet<String> = (0..5).map(|_| read_front_page(&site)).collect();
    assert_eq!(serving.len(), 1, "one replica is left: {serving:?}");
}

/// Writes a value at the etcd member of one host and reads it at that of another. etcd takes keys and values in base64.
fn write_and_read(site: &Site, writer: usize, reader: usize, value: &str) {
    let call = |host: usize, method: &str, body: Value| {
        let port_and_path = format!("{}/v3/kv/{method}", 23791 + host);
        until(&port_and_path, TIMEOUT, || post(site, host, &port_and_path, &body.to_string()))
    };
    call(writer, "put", json!({"key": "YmlyZA==", "value": value}));
    assert_eq!(call(reader, "range", json!({"key": "YmlyZA=="}))["kvs"][0]["value"], value);
}

/// Waits until each job of Prometheus scrapes this many different members.
fn expect_scraped_members(site: &Site, count: &str) {
    for job in ["alias", "tasks"] {
        let query = format!("query=count(count by (server_id) (etcd_server_id{{job='{job}'}}))");
        until(&format!("{count} members in the job {job}"), TIMEOUT, || {
            let response = post(site, 0, "9090/api/v1/query", &query)?;
            if response["data"]["result"][0]["value"][1] == count {
                return Ok(());
            }
            Err(format!("{response}\n{}", curl(site, 0, "9090/api/v1/targets", &[])?))
        });
    }
}

#[test]
#[ignore = "takes minutes and an image of its own; .ci/nightly runs it"]
fn etcd_members_find_each_other_and_keep_quorum_after_a_host_dies() {
    let mut site = start_application("etcd", ETCD_PLACEMENT);
    write_and_read(&site, 0, 2, "a25vdA==");
    expect_scraped_members(&site, "3");

    site.cut_power(2);
    write_and_read(&site, 1, 0, "cnVmZg==");
    expect_scraped_members(&site, "2");
}
