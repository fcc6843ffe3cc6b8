//! Checks which containers reach each other, and by which names.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::hosts::{Container, GATEWAY, Hosts, can_run};
use dunlin_tests::wait::until;

use super::support::*;

fn shop() -> String {
    let client = "networks: [front, back, shared], hostname: till, mac_address: '02:00:00:00:00:2a', \
                  extra_hosts: ['host.docker.internal:host-gateway']";
    let probed = "networks: [front], ports: [{target: 80, published: 8080, name: http}], \
                  x-dunlin: {healthcheck: {http: {port: http, path: /}, interval: 1s}}";
    let process = "  process: {command: '${DUNLIN} hello', ports: ['8090:8090'], environment: {PORT: 8090}, \
                   networks: [front], deploy: {placement: {constraints: [node.hostname == h2]}}}\n";
    [
        "networks: {front: {}, back: {internal: true, ipam: {config: [{subnet: 172.28.0.0/24}]}}, shared: {name: shared}}\nservices:\n",
        &server("client", "h1", client),
        &server("web", "h2", probed),
        &server("db", "h2", "networks: {back: {aliases: [database], ipv4_address: 172.28.0.5}}"),
        &server("cache", "h1", "networks: [back]"),
        &server("mail", "h1", "networks: [front, back], dns: [172.28.0.5]"),
        &server_with_deploy("pair", "mode: global, endpoint_mode: dnsrr", "networks: [front]"),
        "  sidecar: {image: busybox, command: [httpd, -f, -p, '81', -h, /etc], network_mode: 'service:web'}\n",
        process,
    ]
    .concat()
}

fn blog() -> String {
    let networks = "networks: {shared: {external: true}}\nservices:\n";
    [networks, &server("api", "h2", "networks: [default, shared]"), &server("db", "h1", "")].concat()
}

/// The containers of both stacks.
struct Stacks {
    client: Container,
    web: Container,
    db: Container,
    cache: Container,
    blog_api: Container,
    blog_db: Container,
}

#[test]
fn containers_reach_the_members_of_their_networks_and_nobody_else() {
    if !can_run("containers_reach_the_members_of_their_networks_and_nobody_else") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&["--network-pool", "10.99.0.0/16"], &[]);
    hosts.deploy("shop", &shop());
    hosts.deploy("blog", &blog());
    let [h1, h2] = &hosts.all[..] else { unreachable!() };
    let stacks = Stacks {
        client: container(h1, "shop/client.1"),
        web: container(h2, "shop/web.1"),
        db: container(h2, "shop/db.1"),
        cache: container(h1, "shop/cache.1"),
        blog_api: container(h2, "blog/api.1"),
        blog_db: container(h1, "blog/db.1"),
    };
    assert_eq!(address(&stacks.client).octets()[..2], [10, 99], "addresses are from the pool of `init`");
    names_lead_to_unpublished_ports(&stacks);
    server_sees_the_address_of_its_client(&stacks);
    udp_and_icmp_arrive(&stacks);
    large_answer_arrives(&stacks);
    service_at_a_fixed_address_is_a_name_server(&hosts, &stacks);
    deploy_warns_of_a_network_that_exists_in_docker(&hosts, &stacks);
    other_networks_are_closed(&stacks);
    internal_network_has_no_way_out(&hosts, &stacks);
    dnsrr_returns_the_replicas(&hosts, &stacks);
    process_is_a_member(&hosts, &stacks);
    options_of_the_default_network_still_work(&hosts, &stacks);
    status_and_metrics_show_the_tunnel(&hosts);
    commands_show_networks_and_hosts(&hosts, &stacks);
    running_containers_move_to_another_pool(&hosts, &stacks);
}

fn running_containers_move_to_another_pool(hosts: &Hosts, before: &Stacks) {
    change_pool(&hosts.all);
    let client = container(&hosts.all[0], "shop/client.1");
    let web = container(&hosts.all[1], "shop/web.1");
    assert_eq!([&client.id, &web.id], [&before.client.id, &before.web.id]);
    expect_page(&client, "http://db/cgi-bin/client", &address(&client).to_string());
    expect_page(&client, &format!("http://{}:8080/", hosts.all[1].address), "web");
}

fn names_lead_to_unpublished_ports(Stacks { client, blog_api, .. }: &Stacks) {
    for (name, page) in [("web", "web"), ("db", "db"), ("cache", "cache"), ("database", "db"), ("db.shop", "db")] {
        expect_page(client, &format!("http://{name}/"), page);
    }
    expect_page(client, "http://client/", "client");
    expect_page(client, "http://172.28.0.5/", "db");
    // A container in the namespace of `web` serves at its address.
    until("the sidecar", TIMEOUT, || client.fetch("http://web:81/hosts"));
    // The external network connects both stacks, and each has its own `db` on port 80.
    expect_page(client, "http://api/", "api");
    expect_page(blog_api, "http://client/", "client");
    expect_page(blog_api, "http://db/", "db");
    assert_ne!(resolve_one(blog_api, "db"), resolve_one(client, "db"));
}

fn server_sees_the_address_of_its_client(Stacks { client, .. }: &Stacks) {
    // One server is on another host, and one is on the same bridge.
    for name in ["db", "cache"] {
        expect_page(client, &format!("http://{name}/cgi-bin/client"), &address(client).to_string());
    }
}

fn service_at_a_fixed_address_is_a_name_server(hosts: &Hosts, Stacks { db, .. }: &Stacks) {
    let mail = container(&hosts.all[0], "shop/mail.1");
    let server = db.within(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 53))).expect("a socket");
    // Answers each query with 192.0.2.99, until the test ends.
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = server.recv_from(&mut query) {
            let question = &query[12..][..query[12..].iter().position(|byte| *byte == 0).expect("a name") + 5];
            let header = [query[0], query[1], 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 192, 0, 2, 99];
            server.send_to(&[&header, question, &record].concat(), client).expect("it is sent");
        }
    });
    assert_eq!(resolve_one(&mail, "nas.example."), Ipv4Addr::new(192, 0, 2, 99));
    expect_page(&mail, "http://web/", "web");
}

fn deploy_warns_of_a_network_that_exists_in_docker(hosts: &Hosts, Stacks { client, web, .. }: &Stacks) {
    let [h1, h2] = &hosts.all[..] else { unreachable!() };
    let plan = || {
        let file = hosts.write_file(
            "wiki",
            "{services: {wiki: {image: busybox, networks: [proxy]}}, networks: {proxy: {external: true}}}",
        );
        h1.json(&["plan", "--stack", "wiki", "-f", &file.display().to_string()]).expect("a plan")["warnings"]
            .to_string()
    };
    h2.docker(&["network", "create", "proxy"]).expect("a network");
    assert!(!plan().contains("is not joined"), "nothing is in that network");
    let script = "echo ingress >/index.html; exec httpd -f -h /";
    let proxy =
        ["run", "-d", "--name", "ingress", "--network", "proxy", "-p", "8088:80", "busybox", "sh", "-c", script];
    h2.docker(&proxy).expect("a proxy");
    until("the warning", TIMEOUT, || match plan() {
        warnings if warnings.contains("network proxy on h2 is not joined") && warnings.contains("ingress") => Ok(()),
        warnings => Err(warnings),
    });

    // The warning's remedy, in both directions.
    for service in [web, client] {
        expect_page(service, &format!("http://{}:8088/", h2.address), "ingress");
    }
    let published = format!("http://{}:8080/", h2.address);
    assert_eq!(
        h2.docker(&["exec", "ingress", "/bin/busybox", "wget", "-qO-", &published]),
        web.fetch("http://127.0.0.1/")
    );
    h2.docker(&["rm", "--force", "ingress"]).expect("docker rm");
}

fn udp_and_icmp_arrive(Stacks { client, db, .. }: &Stacks) {
    let bind = |port: u16| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        socket.set_read_timeout(Some(ARRIVES)).map(|()| socket)
    };
    let server = db.within(|| bind(5353)).expect("a socket");
    for to in [resolve_one(client, "db"), address(db)] {
        let socket = client.within(|| bind(0)).expect("a socket");
        socket.connect((to, 5353)).expect("a route");
        // Larger than the MTU, so that it travels in fragments.
        let mut datagram = [7; 4_000];
        socket.send(&datagram).expect("it is sent");
        let (length, from) = server.recv_from(&mut datagram).expect("the question");
        assert_eq!(from.ip(), address(client));
        server.send_to(&datagram[..length], from).expect("it is sent");
        assert_eq!(socket.recv(&mut datagram).expect("the answer"), 4_000);
        client.run(&["ping", "-c", "1", "-W", "20", &to.to_string()]).expect("ping");
    }
}

fn large_answer_arrives(Stacks { client, db, .. }: &Stacks) {
    let listener = listen(db, 9000);
    let to = (resolve_one(client, "db"), 9000).into();
    let mut stream = client.within(|| TcpStream::connect_timeout(&to, ARRIVES)).expect("a connection");
    stream.set_read_timeout(Some(ARRIVES)).expect("a timeout");
    let answer: Vec<u8> = (0..=250).cycle().take(8 << 20).collect();
    let sent = answer.clone();
    std::thread::spawn(move || listener.accept()?.0.write_all(&sent));
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("the answer");
    assert!(received == answer, "{} of {} bytes", received.len(), answer.len());
}

fn other_networks_are_closed(Stacks { client, web, db, cache, blog_db, .. }: &Stacks) {
    // The pairs are neighbours on one bridge and containers on two hosts, within a stack and across stacks.
    for (from, to) in [(web, db), (web, cache), (client, blog_db), (blog_db, web)] {
        assert!(!can_connect(from, (address(to), 80)), "{from:?} reaches {to:?}");
    }
    assert!(!can_connect(web, (resolve_one(client, "db"), 80)), "the stable address of another network");
    assert_eq!(web.resolve("database"), [Ipv4Addr::UNSPECIFIED; 0]);
}

fn internal_network_has_no_way_out(hosts: &Hosts, Stacks { client, db, .. }: &Stacks) {
    let outside = hosts.at_gateway(|| TcpListener::bind((GATEWAY, 443))).expect("a listener");
    assert!(!can_connect(db, (GATEWAY, 443)));
    let _open = client.within(|| TcpStream::connect_timeout(&(GATEWAY, 443).into(), ARRIVES)).expect("the way out");
    assert_eq!(outside.accept().expect("the client").1.ip(), hosts.all[0].address, "it is masqueraded");
}

fn dnsrr_returns_the_replicas(hosts: &Hosts, Stacks { client, .. }: &Stacks) {
    let found: BTreeSet<Ipv4Addr> = until("two addresses", TIMEOUT, || match client.resolve("pair") {
        found if found.len() == 2 => Ok(found.into_iter().collect()),
        found => Err(format!("{found:?}")),
    });
    let subnets = hosts.all.iter().map(|host| network_status(host)["address"].as_str().expect("an address").to_owned());
    let subnet = |address: &str| address.rsplit_once('.').expect("an address").0.to_owned();
    let of_replicas: BTreeSet<String> = found.iter().map(|address| subnet(&address.to_string())).collect();
    assert_eq!(of_replicas, subnets.map(|address| subnet(&address)).collect());
    found.iter().for_each(|address| expect_page(client, &format!("http://{address}/"), "pair"));
}

fn process_is_a_member(hosts: &Hosts, Stacks { client, .. }: &Stacks) {
    until("the process", TIMEOUT, || client.fetch("http://process:8090/health"));
    let ask =
        ["exec", "shop/process", "busybox", "timeout", "5", "busybox", "wget", "-Y", "off", "-qO-", "http://client/"];
    expect("the page of a container", &"client\n".to_owned(), || text(&hosts.all[1].dunlin(&ask).stdout));
}

fn options_of_the_default_network_still_work(hosts: &Hosts, Stacks { client, web, .. }: &Stacks) {
    assert_eq!(client.run(&["hostname"]).as_deref(), Ok("till"));
    assert_eq!(client.run(&["hostname", "-i"]), Ok(address(client).to_string()));
    assert_eq!(client.run(&["cat", "/sys/class/net/eth0/address"]).as_deref(), Ok("02:00:00:00:00:2a"));
    let resolver = client.run(&["cat", "/etc/resolv.conf"]).expect("the file");
    assert!(!resolver.contains("127.0.0.11"), "the engine's own resolver is bypassed: {resolver}");
    let by_engine = client.run(&["nslookup", "-type=a", "db.", "127.0.0.11"]).expect("nginx configurations ask there");
    assert!(by_engine.contains(&resolve_one(client, "db").to_string()), "{by_engine}");

    let _on_host = hosts.all[0].within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 9100))).expect("a listener");
    let names = client.run(&["grep", "host.docker.internal", "/etc/hosts"]).expect("the name");
    let host: Ipv4Addr = names.split_whitespace().next().and_then(|first| first.parse().ok()).expect("an address");
    assert!(can_connect(client, (host, 9100)));

    let published = (hosts.all[1].address, 8080).into();
    hosts.at_gateway(|| TcpStream::connect_timeout(&published, ARRIVES)).expect("the published port");
    expect_page(client, &format!("http://{published}/"), "web");
    expect_page(web, &format!("http://{published}/"), "web");
}

fn commands_show_networks_and_hosts(hosts: &Hosts, Stacks { db, .. }: &Stacks) {
    let print = |args: &[&str]| String::from_utf8_lossy(&hosts.all[0].dunlin(args).stdout).into_owned();
    let networks = print(&["network", "ls"]);
    assert!(networks.lines().any(|line| line.starts_with("shared") && line.contains("blog/api")), "{networks}");
    let back = print(&["network", "inspect", "shop_back"]);
    assert!(back.contains(&address(db).to_string()) && back.contains("db, database"), "{back}");
    let front = hosts.all[0].json(&["network", "inspect", "shop_front"]).expect("the network");
    assert_eq!(front["admitted_hosts"], serde_json::json!(["h2"]), "the process runs there");
    let subnets = print(&["network", "hosts"]);
    assert!(subnets.lines().any(|line| line.starts_with("h2") && line.contains("10.99.")), "{subnets}");
    assert_eq!(hosts.all[0].dunlin(&["network", "inspect", "absent"]).status.code(), Some(1));
}

fn status_and_metrics_show_the_tunnel(hosts: &Hosts) {
    let status = network_status(&hosts.all[0]);
    assert!(status["kind"] == "kernel" || status["kind"] == "user-space", "{status}");
    assert!(status["failure"].is_null(), "{status}");
    until("the peer's metrics", TIMEOUT, || {
        let page = hosts.all[0].metrics()?;
        let value = |name: &str| {
            let line = page.lines().find(|line| line.starts_with(name) && line.contains("node=\"h2\""))?;
            line.rsplit(' ').next()?.parse::<u64>().ok()
        };
        let has_counted = value("dunlin_tunnel_received_bytes_total") > Some(8 << 20);
        if has_counted && value("dunlin_tunnel_last_handshake_seconds") > Some(0) { Ok(()) } else { Err(page) }
    });
}
