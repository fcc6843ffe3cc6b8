//! HTTPS by name on real hosts, with a real CA, a real name server and real clients.

use std::assert_matches;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::https::{
    FLOATING, NAME_SERVER, UPDATE_KEY, can_run, curl, import_nginx, nginx, post_during_disturbances, read_report,
    start_ca, trust_private_ca, wait_for,
};
use dunlin_tests::site::Site;
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use crate::page::browser::{Browser, ENTER};

const DAY: u32 = 86_400;
/// The lifetime of certificates that a test sees renewed, in seconds.
const SHORT_LIFE: u32 = 45;

fn start(hosts: u8) -> Site {
    let site = Site::start(hosts);
    import_nginx(&site);
    site
}

/// The index of the host that places the first order, which is the one with the lowest id.
fn find_ordering_host(site: &Site) -> usize {
    let name = site.hosts[0].sh("dunlin nodes --json | jq -r 'min_by(.id).name'");
    site.hosts.iter().position(|host| host.name == name).expect("a host")
}

fn deploy_on_all_hosts(site: &Site, name: &str) {
    site.hosts[0]
        .write("/root/shop/compose.yaml", nginx(&format!("x-dunlin: {{http: {name}}}, deploy: {{mode: global}}")));
    site.hosts[0].sh("cd shop; dunlin deploy");
}

/// Checks that the other hosts finish the order of the host that is cut off, and that all get the renewal.
fn expect_one_order_and_a_renewal(site: &Site, cut_off: usize) {
    let read_serial = |n: usize| {
        curl(site.hosts[n].address, "-fo /dev/null -w '%{certs}' https://shop.example.com") + " | grep -m1 ^Serial"
    };
    let first = wait_for(&site.laptop, &read_serial((cut_off + 1) % 3), "Serial");
    let log = site.switch.log("pebble");
    assert_eq!(log.split("Issued certificate").next().unwrap_or_default().matches("Added order").count(), 1, "{log}");
    site.set_link(cut_off, true);
    for n in 0..3 {
        wait_for(&site.laptop, &format!("{} | grep -v '{first}'", read_serial(n)), "Serial");
    }
}

#[test]
fn order_by_http_is_finished_by_another_node_and_renewed() {
    if !can_run("order_by_http_is_finished_by_another_node_and_renewed", &["jq"]) {
        return;
    }
    let site = start(3);
    let ordering = find_ordering_host(&site);
    start_ca(&site, &format!("shop A {}", site.hosts[(ordering + 1) % 3].address), SHORT_LIFE);
    site.switch.sh("nft 'table ip hold { chain output { type filter hook output priority 0; tcp dport 80 drop; }; }'");
    deploy_on_all_hosts(&site, "shop.example.com");
    until("the CA to begin its validation", TIMEOUT, || {
        let log = site.switch.log("pebble");
        if log.contains("Attempting to validate") { Ok(()) } else { Err(log) }
    });
    site.set_link(ordering, false);
    site.switch.sh("nft delete table ip hold");
    expect_one_order_and_a_renewal(&site, ordering);
}

#[test]
fn order_of_a_wildcard_by_dns_is_finished_by_another_node_and_renewed() {
    if !can_run("order_of_a_wildcard_by_dns_is_finished_by_another_node_and_renewed", &["jq"]) {
        return;
    }
    let site = start(3);
    let ordering = find_ordering_host(&site);
    start_ca(&site, "_acme-challenge CNAME proof", SHORT_LIFE);
    site.hosts[0]
        .sh(&format!("echo {UPDATE_KEY} | dunlin cert dns add example.com rfc2136 {} --wildcard", site.switch.address));
    deploy_on_all_hosts(&site, "[shop.example.com, blog.example.com]");
    // The node now waits for the zone's server.
    wait_for(&site.laptop, "kdig +short TXT proof.example.com", "\"");
    site.set_link(ordering, false);
    site.switch.sh(&format!("ip address add {NAME_SERVER}/24 dev br0"));
    expect_one_order_and_a_renewal(&site, ordering);
    assert_eq!(site.hosts[0].sh("dunlin cert ls --json | jq -r '.[].name'"), "*.example.com");
    wait_for(&site.laptop, "kdig TXT proof.example.com", "NXDOMAIN");
}

#[test]
fn faults_of_names_ports_and_certificates_are_problems_until_they_are_mended() {
    if !can_run("faults_of_names_ports_and_certificates_are_problems_until_they_are_mended", &["jq"]) {
        return;
    }
    let site = start(1);
    let host = &site.hosts[0];
    start_ca(&site, &format!("elsewhere A {}\nclosed A 10.79.0.60", site.laptop.address), 90 * DAY);
    site.laptop.start_daemon("other", &["busybox", "httpd", "-f"]);
    site.switch.sh("ip address add 10.79.0.60/24 dev br0");
    host.sh("openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -days 6 -subj /CN=own -keyout key.pem \
             -addext subjectAltName=DNS:own.example.com -out /shared/own.pem
             cat key.pem /shared/own.pem | sed 's/$/\\r/' | iconv -t UTF-16 >both; dunlin cert add both
             dunlin cert dns add hooked.example.com hook /usr/bin/false");
    let names = "none.example.com, elsewhere.example.com, closed.example.com, own.example.com, hooked.example.com";
    deploy_on_all_hosts(&site, &format!("[{names}, {{host: wrong.lan, port: 81}}]"));
    for problem in [
        "dns-elsewhere none.example.com",
        "dns-elsewhere elsewhere.example.com",
        "http-port-closed closed.example.com",
        "certificate-expiring own.example.com",
        "/usr/bin/false: exit status: 1",
        "route-unreachable shop/web https://wrong.lan: port 81",
    ] {
        wait_for(host, r#"dunlin problems --json | jq -r '.[] | "\(.reason) \(.subject) \(.text)"'"#, problem);
    }
    site.switch.sh("ip address delete 10.79.0.60/24 dev br0");
    host.sh("dunlin address add 10.79.0.60");
    wait_for(&site.laptop, "curl -fsSL --cacert ca.pem http://closed.example.com/a", "10.79.0.100 /a");

    // A missing issuer is a warning at first, but does not replace a whole chain.
    host.sh(
        "openssl req -config /dev/null -x509 -key key.pem -subj /CN=ca -addext basicConstraints=CA:TRUE -out issuer
             openssl req -config /dev/null -x509 -key key.pem -subj /CN=leaf -CA issuer -CAkey key.pem \
             -addext subjectAltName=DNS:none.example.com -outform DER -out leaf",
    );
    let state = r#"dunlin cert ls --json | jq -r '.[] | select(.name == "none.example.com").state'"#;
    assert!(host.sh("dunlin cert add leaf key.pem 2>&1").contains("warning: the certificate lacks its issuer"));
    assert_eq!(host.sh(state), "incomplete");
    host.sh("dunlin cert add key.pem issuer leaf && ! dunlin cert add leaf key.pem");
    assert_eq!(host.sh(state), "valid");

    // The agent and the proxy have locked their program in memory.
    for lock in ["dunlin.lock", "network/http/build-*/lock"] {
        host.sh(&format!("grep -E '^VmLck:[[:space:]]+[1-9]' /proc/$(cat /var/lib/dunlin/{lock})/status"));
    }

    // The keys outlast a new CA of the cluster, a dead proxy and a restart.
    host.sh("dunlin ca rotate");
    host.stop("agent", Signal::SIGTERM);
    host.sh("kill -9 $(cat /var/lib/dunlin/network/http/build-*/lock)");
    host.start_agent();
    wait_for(&site.laptop, &curl(host.address, "-f --cacert /shared/own.pem https://own.example.com/b"), "/b");
    wait_for(host, "dunlin route logs own.example.com", "h1 10.79.0.100 200 GET https://own.example.com/b");
    let metric = r#"dunlin_http_requests_total{route="own.example.com",service="shop/web",status="2xx"} 1"#;
    wait_for(host, "curl -s --unix-socket /var/lib/dunlin/dunlin.sock http://agent/metrics", metric);
    host.sh("dunlin rm shop");
    wait_for(host, "! pgrep -f 'http-prox[y]'", "");
}

#[test]
fn failed_requests_show_their_cause_to_the_client_and_the_operator() {
    if !can_run("failed_requests_show_their_cause_to_the_client_and_the_operator", &[]) {
        return;
    }
    let site = start(1);
    let host = &site.hosts[0];
    let wrong = "{host: b.lan, protocol: h2c}, {host: c.lan, forward_auth: 'http://web:9'}";
    deploy_on_all_hosts(&site, &format!("[{{host: a.lan, max_body: 1k}}, {wrong}]"));
    trust_private_ca(&site);
    wait_for(&site.laptop, &curl(host.address, "-f https://a.lan"), "");
    let upload = curl(host.address, "--data-binary @- https://a.lan");
    assert!(site.laptop.sh(&format!("head -c 1M /dev/zero | {upload}")).starts_with("413"));
    for (name, fault, cause) in [("b.lan", "no-", "protocol"), ("c.lan", "no-login-server", "login server")] {
        wait_for(
            host,
            &format!("curl -sk --connect-to ::{}: https://{name} >page; dunlin route ls", host.address),
            cause,
        );
        wait_for(host, &format!("dunlin route logs {name}"), &format!("shop/web {fault}"));
    }
    wait_for(host, "dunlin problems || :", "get 502");
    deploy_on_all_hosts(&site, "[b.lan, c.lan]");
    wait_for(host, "dunlin problems", "no problems");
}

#[test]
fn login_server_behind_its_own_route_judges_the_visitors_request_on_each_node() {
    if !can_run("login_server_behind_its_own_route_judges_the_visitors_request_on_each_node", &[]) {
        return;
    }
    let site = start(2);
    let first = &site.hosts[0];
    let rules = "if ($http_x_forwarded_host = login.lan) { return 200; }
        return 401 'log in for $http_x_forwarded_host$http_x_forwarded_uri from $http_x_real_ip'; return 200";
    first.write("/root/sso/nginx.conf", first.sh("cat nginx/nginx.conf").replace("return 200", rules));
    let login = "volumes: ['./nginx.conf:/nginx.conf:ro'], x-dunlin: {http: {host: login.lan, https: optional}}";
    first.deploy("sso", &nginx(login));
    first.deploy("shop", &nginx("x-dunlin: {http: {host: a.lan, https: optional, forward_auth: 'http://login.lan/'}}"));
    first.sh(&format!("dunlin address add {FLOATING}"));

    for host in &site.hosts {
        host.sh(&format!("echo {FLOATING} login.lan >>/etc/hosts"));
        let visit =
            format!("curl -sS -m 20 -w ' %{{http_code}}' --connect-to ::{}: http://a.lan/private", host.address);
        let answer = wait_for(&site.laptop, &visit, "/private");
        assert_eq!(answer.trim(), format!("log in for a.lan/private from {} 401", site.laptop.address));
    }
}

#[test]
#[ignore = "nightly: starts a site"]
fn container_forward_auth_and_notification_reach_a_route_that_dns_lacks() {
    if !can_run("container_forward_auth_and_notification_reach_a_route_that_dns_lacks", &["dnsmasq"]) {
        return;
    }
    let site = start(1);
    let host = &site.hosts[0];
    site.switch.start_daemon("dnsmasq", &["dnsmasq", "-d", "-C", "/dev/null", "-R", "-h", "--address=/#/"]);
    host.deploy("sso", &nginx("x-dunlin: {http: {host: login.lan, https: optional}}"));
    host.deploy("shop", &nginx("x-dunlin: {http: {host: a.lan, forward_auth: 'https://login.lan/'}}"));
    host.deploy("tools", "services: {box: {image: busybox, init: true, command: sleep 1d}}");
    trust_private_ca(&site);

    wait_for(&site.laptop, &curl(host.address, "-f https://a.lan/private"), "/private");
    wait_for(host, "dunlin exec tools/box -- busybox wget -qO- http://login.lan/token", "/token");
    host.sh("dunlin notify add https://login.lan/hook");
    wait_for(host, "dunlin notify test", "accepted");
}

#[test]
fn no_request_is_lost_in_an_update_a_drain_a_restart_or_an_upgrade() {
    if !can_run("no_request_is_lost_in_an_update_a_drain_a_restart_or_an_upgrade", &[]) {
        return;
    }
    for (disturbance, report) in post_during_disturbances(&start(3), 2, 40) {
        assert_matches!(read_report(&report), (1.., 0), "{disturbance}: {report}");
    }
}

#[test]
#[ignore = "nightly: needs Jupyter"]
fn chromium_logs_in_to_jupyter_over_http2_and_uses_its_terminal() {
    let programs = ["jupyter-notebook", "chromedriver", "certutil"];
    if !can_run("chromium_logs_in_to_jupyter_over_http2_and_uses_its_terminal", &programs) {
        return;
    }
    let site = Site::start(2);
    site.hosts[0].deploy(
        "lab",
        "services:
  jupyter:
    command: jupyter-notebook --allow-root --no-browser --ip 0.0.0.0 --port 8888 --NotebookApp.token=secret
    environment: {HOME: /root, SHELL: /bin/sh}
    x-dunlin: {http: {host: jupyter.internal, port: 8888}}
    deploy: {placement: {constraints: [node.hostname == h1]}}
",
    );
    trust_private_ca(&site);
    let entry = site.hosts[1].address;
    wait_for(&site.laptop, &curl(entry, "-f https://jupyter.internal/login"), "");
    site.laptop.sh("mkdir -p /shared/.pki/nssdb; certutil -d sql:/shared/.pki/nssdb -A -t C,, -n dunlin -i ca.pem");
    let browse = || {
        let browser = Browser::start_with(&format!("MAP jupyter.internal {entry}, "), Some(&site.shared_folder()));
        let browser = browser.expect("chromedriver");
        browser.open("http://jupyter.internal/");
        browser.click("//input[@id='password_input']");
        browser.press(&format!("secret{ENTER}"));
        browser.wait_for_text("body", "Logout");
        assert_eq!(browser.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol"), "h2");
        browser.evaluate(
            "fetch('/api/terminals', {method: 'POST', headers: {'X-XSRFToken': /_xsrf=([^;]*)/.exec(document.cookie)[1]}})
              .then((answer) => answer.json()).then(({name}) => {
                const socket = new WebSocket(`wss://${location.host}/terminals/websocket/${name}`);
                socket.onopen = () => socket.send(JSON.stringify(['stdin', 'echo $((6 * 7)) on $(hostname)\\r']));
                socket.onmessage = (message) => document.body.prepend(message.data);
              })",
        );
        browser.wait_for_text("body", "42 on h1");
        Ok(())
    };
    site.laptop.within(browse).expect("the laptop's network");
}

#[test]
#[ignore = "nightly: takes minutes"]
fn testssl_finds_nothing_above_low() {
    if !can_run("testssl_finds_nothing_above_low", &["testssl", "jq"]) {
        return;
    }
    let site = start(1);
    start_ca(&site, &format!("shop A {}", site.hosts[0].address), 90 * DAY);
    // testssl rates a page without any security header as "medium". Those are the application's choice.
    deploy_on_all_hosts(&site, "{host: shop.example.com, response_headers: {X-Content-Type-Options: nosniff}}");
    wait_for(&site.laptop, "curl -fsS --cacert ca.pem https://shop.example.com", "");
    let mut copy = std::process::Command::new("cp");
    assert!(copy.args(["-rL", "/etc/testssl"]).arg(site.laptop.path("/etc")).status().expect("cp").success());
    let report =
        site.laptop.sh("testssl --color 0 --warnings off --add-ca ca.pem --jsonfile found shop.example.com || :");
    assert!(report.contains("Done"), "{report}");
    assert_eq!(site.laptop.sh(r#"jq -c '.[] | select(.severity | test("MEDIUM|HIGH|CRITICAL|FATAL"))' found"#), "");
}
