//! The surroundings of HTTPS by name on a [`Site`]: Knot and Pebble on the switch, nginx as a replica, and `wrk`.

use std::net::Ipv4Addr;

use nix::sys::signal::Signal;

use crate::cluster::TIMEOUT;
use crate::env::{dunlin, has_program, skip_test};
use crate::site::{self, Machine, Site};
use crate::wait::until;

/// The floating address to which names lead.
pub const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 50);
/// The address of the name server of `example.com`. The switch does not have it until a test adds it.
pub const NAME_SERVER: &str = "10.79.0.253";
/// The key with which Knot accepts updates.
pub const UPDATE_KEY: &str = "hmac-sha256:dunlin:a2V5IG9mIHRoZSB0ZXN0cyBvZiBkdW5saW4=";

/// True if this machine can run a site with these further programs. If not, it records the test as skipped.
#[must_use]
pub fn can_run(test: &str, further: &[&str]) -> bool {
    let usual = ["pebble", "knotd", "kdig", "nginx", "wrk", "curl", "openssl"];
    if let Some(missing) = usual.iter().chain(further).find(|program| !has_program(program)) {
        skip_test(test, &format!("it needs {missing}"));
        return false;
    }
    site::can_run(test)
}

/// Gives each host the image `nginx`. It exposes port 8081, and answers with the client's address and 1 KB.
pub fn import_nginx(site: &Site) {
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path /tmp;"));
    let configuration = format!(
        "daemon off; user root; pid /tmp/pid; events {{ worker_connections 8192; }}
         http {{ access_log off; keepalive_requests 10000000; {}
           server {{ listen 8081; return 200 '$http_x_forwarded_for $request_uri {}'; }} }}",
        folders.concat(),
        " ".repeat(1_000)
    );
    for host in &site.hosts {
        host.write("/root/nginx/nginx.conf", &configuration);
        host.sh(r#"cd nginx; mkdir tmp
            cp -L --parents /usr/sbin/nginx /etc/passwd /etc/group $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') .
            tar -c . | docker import -c 'EXPOSE 8081 80/udp' -c 'CMD ["nginx", "-e", "stderr", "-c", "/nginx.conf"]' - nginx"#);
    }
}

/// A Compose file with one nginx. `keys` are further keys of the service, in flow style.
#[must_use]
pub fn nginx(keys: &str) -> String {
    format!("services: {{web: {{image: nginx, stop_signal: SIGQUIT, {keys}}}}}\n")
}

/// Serves `example.com` with these records to all machines, and makes Pebble the cluster's CA. The laptop trusts it.
pub fn start_ca(site: &Site, records: &str, lifetime_seconds: u32) {
    let switch = &site.switch;
    let secret = UPDATE_KEY.rsplit(':').next().unwrap_or_default();
    switch.write(
        "/root/example.com.zone",
        format!("@ 1 SOA ns root 1 1 1 1 1\n@ NS ns\nns A {NAME_SERVER}\n{records}\n"),
    );
    switch.write(
        "/root/knot.conf",
        format!(
            "server:\n  listen: 0.0.0.0@53\n  rundir: /run\ndatabase:\n  storage: /root\n\
             key:\n  - id: dunlin\n    algorithm: hmac-sha256\n    secret: {secret}\n\
             acl:\n  - id: update\n    key: dunlin\n    action: update\n\
             zone:\n  - domain: example.com\n    storage: /root\n    acl: update\n"
        ),
    );
    switch.start_daemon("knot", &["knotd", "-c", "/root/knot.conf"]);
    wait_for(&site.laptop, "kdig +short ns.example.com", NAME_SERVER);
    start_pebble(site, switch, lifetime_seconds);
}

/// Makes Pebble on `machine` the cluster's CA, which the laptop trusts. It asks that machine's name server.
pub fn start_pebble(site: &Site, machine: &Machine, lifetime_seconds: u32) {
    let at = machine.address;
    machine.sh(&format!(
        "openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble \
         -addext subjectAltName=IP:{at} -keyout key.pem -out /shared/pebble.pem"
    ));
    let settings = serde_json::json!({"pebble": {
        "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443,
        "certificate": "/shared/pebble.pem", "privateKey": "/root/key.pem",
        "certificateValidityPeriod": lifetime_seconds, "ocspResponderURL": "http://ocsp.example.com",
    }});
    machine.write("/root/pebble.json", settings.to_string());
    let habits = "PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0";
    machine.start_daemon(
        "pebble",
        &["sh", "-c", &format!("{habits} exec pebble -config /root/pebble.json -dnsserver {at}:53")],
    );
    wait_for(&site.laptop, &format!("curl -fsS --cacert /shared/pebble.pem https://{at}:15000/roots/0 -o ca.pem"), "");
    wait_for(&site.hosts[0], &format!("dunlin cert acme https://{at}:14000/dir --root /shared/pebble.pem"), "");
}

/// Lets the laptop trust the private CA, once there is one.
pub fn trust_private_ca(site: &Site) {
    site.laptop.write("/root/ca.pem", wait_for(&site.hosts[0], "dunlin cert root", "CERTIFICATE"));
}

/// Repeats a script until it succeeds and prints `wanted`. Returns all that it has printed.
pub fn wait_for(machine: &Machine, script: &str, wanted: &str) -> String {
    until(&format!("{wanted:?} from `{script}`"), 3 * TIMEOUT, || {
        let output = machine.run("sh", &["-c", &format!("exec 2>&1; {script}")])?;
        if output.contains(wanted) { Ok(output) } else { Err(output) }
    })
}

/// The command with which the laptop fetches a URL at an address.
#[must_use]
pub fn curl(address: Ipv4Addr, url: &str) -> String {
    format!("curl -sS -m 20 --cacert ca.pem --connect-to ::{address}: {url}")
}

/// The requests in a report of `wrk`, and how many of them have failed.
#[must_use]
pub fn read_report(report: &str) -> (u64, u64) {
    let numbers = |line: &str| line.split([' ', ',']).filter_map(|word| word.parse::<u64>().ok()).sum::<u64>();
    let count = |label| report.lines().filter(|line| line.contains(label)).map(numbers).sum::<u64>();
    (count("requests in"), count("Socket errors") + count("Non-2xx"))
}

/// Posts to a route at the floating address during each planned disturbance, for at least `seconds` each and with a
/// pause after each request. Returns the report of `wrk` for each. A proxy never repeats a `POST` that it has sent.
///
/// # Panics
/// If a disturbance does not end.
#[must_use]
pub fn post_during_disturbances(site: &Site, seconds: u32, pause_ms: u32) -> [(&'static str, String); 5] {
    let first = &site.hosts[0];
    let deploy = |version: u8, replicas: u8| {
        let keys = format!("deploy: {{replicas: {replicas}, update_config: {{monitor: 1s}}}}");
        first.deploy(
            "shop",
            &nginx(&format!("x-dunlin: {{http: shop.internal}}, {keys}, environment: {{V: {version}}}")),
        );
    };
    first.sh(&format!("dunlin address add {FLOATING}"));
    deploy(1, 2);
    trust_private_ca(site);
    site.laptop.sh(&format!("echo {FLOATING} shop.internal >>/etc/hosts"));
    site.laptop.write(
        "/root/post.lua",
        format!("wrk.method = 'POST'; wrk.body = 'x'; delay = function() return {pause_ms} end"),
    );
    let holds_address = |host: &&Machine| host.sh("ip address").contains(&format!("{FLOATING}/"));
    let restart = |host: &Machine| {
        host.stop("agent", Signal::SIGTERM);
        host.start_agent();
        site.wait_for_engines();
    };
    let drain = || {
        let owner = site.hosts.iter().find(holds_address).expect("an owner");
        first.sh(&format!("dunlin node drain {} --wait", owner.name));
        wait_for(owner, &format!("! ip address | grep {FLOATING}/"), "");
        first.sh(&format!("dunlin node uncordon {}", owner.name));
    };
    let upgrade = || {
        let old = site.hosts.iter().map(|host| {
            let pid = host.sh("cat /var/lib/dunlin/network/http/build-*/lock");
            host.install(dunlin());
            restart(host);
            (host, pid)
        });
        for (host, pid) in old.collect::<Vec<_>>() {
            wait_for(host, &format!("! grep http-proxy /proc/{pid}/cmdline"), "");
        }
    };
    let disturbances: [(&str, &dyn Fn()); 5] = [
        ("a rolling update", &|| deploy(2, 2)),
        ("a drain of the address's owner", &drain),
        ("a restart of each agent", &|| site.hosts.iter().for_each(restart)),
        ("an upgrade of each node", &upgrade),
        ("an update to a single replica", &|| deploy(3, 1)),
    ];
    disturbances.map(|(name, disturb)| {
        wait_for(&site.laptop, &curl(FLOATING, "-f https://shop.internal"), "");
        let load = "exec wrk -t1 -c8 -d1h --timeout 30s -s /root/post.lua https://shop.internal >/root/report";
        site.laptop.start_daemon("load", &["sh", "-c", load]);
        disturb();
        wait_for(&site.laptop, &format!("[ $(ps -o etimes= $(cat /run/load.pid)) -ge {seconds} ]"), "");
        site.laptop.stop("load", Signal::SIGINT);
        (name, site.laptop.sh("cat report"))
    })
}
