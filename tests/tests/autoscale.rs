//! Real containers follow the load of `wrk` on three hosts.

use std::assert_matches;
use std::time::Instant;

use dunlin_tests::https::{can_run, curl, import_nginx, nginx, read_report, trust_private_ca, wait_for};
use dunlin_tests::site::Site;
use nix::sys::signal::Signal;

/// Each answer takes half a second, so that each connection of `wrk` is one request in flight on any machine.
const SLOW: &str = "daemon off; user root; pid /tmp/pid; events {}
    http { access_log off; client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp;
      uwsgi_temp_path /tmp; scgi_temp_path /tmp;
      server { listen 8081;
        location / { auth_basic x; auth_basic_user_file /dev/null; auth_delay 500ms; error_page 401 = @done; }
        location @done { return 200 done; } } }";

fn wait_for_size(site: &Site, replicas: u32) {
    let script = "dunlin services --json | jq -c '.[] | [.replicas_wanted, .ready]'";
    wait_for(&site.hosts[0], script, &format!("[{replicas},{replicas}]"));
}

#[test]
#[ignore = "takes more than a minute"]
fn service_triples_with_its_requests_and_shrinks_without_losing_one() {
    if !can_run("service_triples_with_its_requests_and_shrinks_without_losing_one", &["jq"]) {
        return;
    }
    let site = Site::start(3);
    let first = &site.hosts[0];
    import_nginx(&site);
    first.write("/root/shop/nginx.conf", SLOW);
    let keys = "volumes: ['./nginx.conf:/nginx.conf:ro'], \
        x-dunlin: {http: shop.internal, autoscale: {min: 2, max: 10, requests: 10, shrink_after: 10s}}";
    first.deploy("shop", &nginx(keys));
    trust_private_ca(&site);
    let start_load = |number: usize, connections: u32| {
        let host = &site.hosts[number];
        wait_for(&site.laptop, &curl(host.address, "https://shop.internal"), "done");
        site.laptop.write("/etc/hosts", format!("{} shop.internal\n", host.address));
        let wrk = format!("exec wrk -t1 -c{connections} -d1h --timeout 60s -s /root/post.lua https://shop.internal");
        site.laptop.start_daemon(&host.name, &["sh", "-c", &format!("{wrk} >/root/{}", host.name)]);
        wait_for(&site.laptop, &format!("ss -Ht dst {}", host.address), "ESTAB");
    };
    let stop_load = |name: &str| {
        site.laptop.stop(name, Signal::SIGINT);
        let report = site.laptop.sh(&format!("cat {name}"));
        assert_matches!(read_report(&report), (1.., 0), "{report}");
        println!("{name}: {} requests, none lost", read_report(&report).0);
    };
    // A proxy never repeats a POST.
    site.laptop.write("/root/post.lua", "wrk.method = 'POST'; wrk.body = 'x'");
    start_load(0, 20);
    let began = Instant::now();
    start_load(1, 40);
    wait_for_size(&site, 6);
    println!("six replicas are ready after {:.1?}", began.elapsed());

    stop_load("h2");
    wait_for_size(&site, 3);
    wait_for(first, "dunlin ps --json | jq length", "3");
    stop_load("h1");
    assert!(site.hosts[2].sh("dunlin explain web.1").contains("requests in flight need 6 at 10 each"));
    assert!(site.hosts[2].sh("dunlin events").contains("shrinks from 6 to"));
    first.sh("dunlin export shop --to exported");
    assert_eq!(first.sh("cd exported; dunlin plan --json | jq -c .changes"), "[]");
}

#[test]
fn busy_container_grows_to_its_maximum_and_one_with_data_does_not() {
    if !can_run("busy_container_grows_to_its_maximum_and_one_with_data_does_not", &["jq"]) {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    let file = |volumes: &str| {
        format!(
            "services: {{web: {{image: busybox, command: [sh, -c, 'date >/data/row; while :; do :; done'], cpus: 0.05, \
             stop_grace_period: 0s, volumes: [{volumes}], x-dunlin: {{autoscale: {{max: 2, cpu: 10%}}}}}}}}"
        )
    };
    host.deploy("shop", &file(""));
    host.deploy("unnamed", &file("/data"));
    wait_for(host, "dunlin problems | grep shop/web", "is at its maximum of 2 replicas");
    wait_for(host, "dunlin problems | grep unnamed/web", "it has written data");
    host.sh("cd shop; dunlin compose up -d --scale web=1");
    assert!(host.sh("dunlin explain shop/web.1").contains("autoscale: 1 of 1 to 2"));
    assert_eq!(host.sh("cd shop; dunlin compose run --rm -T -v dump:/out web ls -d /out"), "/out");
    host.write("/root/folder/compose.yaml", file("'./data:/data'"));
    assert!(host.sh("cd folder; ! dunlin deploy 2>&1").contains("cannot autoscale"));
}
