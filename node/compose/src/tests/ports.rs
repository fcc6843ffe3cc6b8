//! `ports`: the meaning of each form, default names, and errors.

use super::*;

#[test]
fn port_ranges_and_loopback_ports_are_parsed_or_refused() {
    let of = |body: &str| {
        let spec = image(body).spec;
        let ports: Vec<_> = spec.ports.iter().map(|p| (p.target.unwrap_or(0), p.published.unwrap_or(0))).collect();
        let ranges: Vec<_> = spec.port_ranges.iter().map(|r| (r.port, r.first, r.last)).collect();
        (ports, ranges, spec.local_ports.clone())
    };
    assert_eq!(of("ports: ['8000-8010:80']"), (vec![(80, 0)], vec![(0, 8_000, 8_010)], vec![]));
    assert_eq!(of("ports: [3000-3001]"), (vec![(3_000, 0), (3_001, 0)], vec![], vec![]));
    assert_eq!(of("ports: ['9090-9091:80-81']"), (vec![(80, 9_090), (81, 9_091)], vec![], vec![]));
    assert_eq!(of("ports: [{target: 80, published: 81-82}]"), (vec![(80, 0)], vec![(0, 81, 82)], vec![]));
    assert_eq!(of("ports: ['127.0.0.1:80:80', '0.0.0.0:81:81']"), (vec![(80, 80), (81, 81)], vec![], vec![0]));
    assert_eq!(of("ports: ['127.0.0.1::80']"), (vec![(80, 0)], vec![], vec![0]));
    assert_eq!(of("ports:\n  - target: 80\n    host_ip: 127.0.0.1"), (vec![(80, 0)], vec![], vec![0]));
    let both = "ports: [{target: 80, name: a}, {target: 81, published: 81, name: b}]\nx-dunlin: {ports: 500-509}";
    assert_eq!(of(both).1, [(0, 500, 509)]);
    let spec = process("ports: ['80']\nx-dunlin: {ports: 500-509}").spec;
    assert_eq!((spec.ports[0].target, spec.port_ranges.len()), (None, 1));
    let spec = process("ports: ['80:80', '127.0.0.1:81:81', '127.0.0.1::82']").spec;
    let published: Vec<_> = spec.ports.iter().map(|port| port.published).collect();
    assert_eq!(
        (published, &*spec.local_ports),
        (vec![Some(80), Some(81), None], &[1, 2][..]),
        "a process binds the published port itself"
    );
    check(&[
        (
            "ports: ['80-82:80-81']",
            &["4:13: services.s.ports[0]: the ranges differ in length: 3 published ports for 2 targets"],
        ),
        ("ports: [1-1000]", &["4:13: services.s.ports[0]: 1000 ports in one item"]),
        ("ports: ['9-8:80']", &["4:13: services.s.ports[0]: \"9-8\" is not a valid published port"]),
        ("ports: ['localhost:80:80']", &["4:13: services.s.ports[0]: \"localhost\" is not an IP address"]),
        ("ports: ['80:80']\nx-dunlin: {ports: 5-9}", &["5:23: services.s.x-dunlin.ports: no port uses this range"]),
        ("ports: ['80']\nx-dunlin: {ports: some}", &["5:23: services.s.x-dunlin.ports: \"some\" is not a valid range"]),
        (
            "ports: ['80', '81']\nx-dunlin: {ports: 500-500}",
            &["4:13: services.s.ports[0]: one replica needs 2 ports from 500-500, which has 1"],
        ),
    ]);
    check_process(&[
        (
            "ports: ['500-509:80']",
            &["4:13: services.s.ports[0]: a host process has no port mapping: it must listen on the chosen port"],
        ),
        (
            "ports: ['127.0.0.1:81:80']",
            &["4:13: services.s.ports[0]: a host process has no port mapping: it must listen on 81"],
        ),
    ]);
}

#[test]
fn host_network_container_publishes_only_its_target_ports() {
    let of = |ports: &str| image(&format!("network_mode: host\nports: [{ports}]")).spec.ports;
    assert_eq!(of("8123"), image("ports: ['8123:8123']").spec.ports);
    assert_eq!(of("'8123:8123'"), of("8123"));
    let fault = "5:13: services.s.ports[0]: with 'network_mode: host' the published port must equal the target";
    check(&[
        ("network_mode: host\nports: ['8080:80']", &[fault]),
        ("network_mode: host\nports: ['8000-8010:80']", &[fault]),
        ("network_mode: host\nports: ['80:80', 80]", &["5:22: services.s.ports[1]: port 80/tcp is published twice"]),
    ]);
}

#[test]
fn process_cannot_override_port_variable_with_other_value() {
    check_process(&[
        (
            "environment: {PORT: 3000}\nports: [3000]",
            &["4:19: services.s.environment.PORT: PORT is set by the node to the port that it chooses"],
        ),
        (
            "environment: [PORT=3000]\nports: ['8080:8080']",
            &["4:19: services.s.environment[0]: PORT is set by the node to the published port, 8080"],
        ),
        (
            "environment: {PORT_my_api: 1}\nports: [{name: my-api}]",
            &["4:19: services.s.environment.PORT_my_api: PORT_my_api is set by the node to the port"],
        ),
    ]);
    let port = |service: Service| service.spec.environment["PORT"].clone();
    assert_eq!(port(process("environment: {PORT: 8080}\nports: ['8080:8080']")), "8080", "an equal value is allowed");
    assert_eq!(port(process("environment: {PORT: 3000}")), "3000", "without ports the node sets no PORT");
    assert_eq!(port(image("environment: {PORT: 3000}\nports: ['8080:3000']")), "3000", "a container may set PORT");
}

fn port(text: &str) -> (String, Option<u16>, Option<u16>, Protocol) {
    let spec = image(&format!("ports: [{text}]")).spec.ports.into_iter().next().expect("one port");
    (spec.name, spec.target, spec.published, spec.protocol)
}

#[test]
fn short_and_long_ports_are_parsed_or_refused() {
    use Protocol::{Tcp, Udp};
    assert_eq!(port("\"8080:80\""), ("http".into(), Some(80), Some(8080), Tcp));
    assert_eq!(port("8080:80"), ("http".into(), Some(80), Some(8080), Tcp));
    assert_eq!(port("5432"), ("5432".into(), Some(5432), None, Tcp));
    assert_eq!(port("53:53/udp"), ("53".into(), Some(53), Some(53), Udp));
    assert_eq!(port("8080/udp"), ("8080".into(), Some(8080), None, Udp));
    assert_eq!(port("{target: 80, published: \"81\", protocol: udp, name: q}"), ("q".into(), Some(80), Some(81), Udp));
    assert_eq!(port("{target: 3000, mode: host}"), ("http".into(), Some(3000), None, Tcp));
    let names = |body: &str| -> Vec<String> { image(body).spec.ports.into_iter().map(|p| p.name).collect() };
    assert_eq!(names("ports: ['80', '443']"), ["80", "443"]);
    assert_eq!(names("ports: ['53:53', '53:53/udp']"), ["53", "53-udp"]);
    assert_eq!(names("ports: ['80:80', '8080:80']"), ["80", "80-8080"]);
    assert_eq!(names("ports: ['53:53', '53:53/udp', '54:53', '54:53/udp']"), ["53", "53-udp", "53-54", "53-54-udp"]);
    check(&[
        ("ports: ['80/sctp']", &["4:13: services.s.ports[0]: \"sctp\" is not a supported protocol"]),
        ("ports: [70000]", &["4:13: services.s.ports[0]: \"70000\" is not a valid port"]),
        ("ports: [web]", &["4:13: services.s.ports[0]: \"web\" is not a valid port"]),
        ("ports: [[80]]", &["4:13: services.s.ports[0]: expected a port, found a list"]),
        ("ports: 80", &["4:12: services.s.ports: expected a list, found the number 80"]),
        ("ports:\n  - 80:80\n  - 80:81", &["6:9: services.s.ports[1]: port 80/tcp is published twice, first at 5:9"]),
        (
            "ports: [{name: a, target: 1}, {name: A, target: 2}]",
            &["4:35: services.s.ports[1]: the port name 'A' is given"],
        ),
        ("ports:\n  - published: 80", &["5:9: services.s.ports[0]: the port has no 'target'"]),
        ("ports:\n  - target: 80\n    host_ip: eth0", &["6:18: services.s.ports[0].host_ip: \"eth0\" is not an IP"]),
        (
            "ports:\n  - target: 80\n    mode: vip",
            &["6:15: services.s.ports[0].mode: \"vip\" is not a valid port mode"],
        ),
        ("ports:\n  - target: 80\n    tagret: 80", &["6:9: services.s.ports[0].tagret: a port has no key 'tagret'"]),
    ]);
    let two = |a: &str, b: &str| {
        format!("services:\n  a: {{image: i, ports: ['80:1'], {a}}}\n  b: {{image: i, ports: ['80:2'], {b}}}\n")
    };
    let warned = |text: String| parse_ok(&text).warnings.into_iter().map(|warning| warning.what).collect::<Vec<_>>();
    let shared = ["port 80/tcp is also published by the service 'a', at 2:25"];
    assert_eq!(warned(two("", "")), shared);
    assert_eq!(warned(two("", "deploy: {replicas: 0}")), [""; 0]);
    let on = |v: &str| format!("deploy: {{placement: {{constraints: [node.labels.z == {v}]}}}}");
    assert_eq!(warned(two(&on("a"), &on("b"))), [""; 0]);
    assert_eq!(warned(two(&on("a"), &on("a"))), shared);
    assert_eq!(parse_ok(&wrap("image: i\nports: [{target: 80, mode: ingress}]")).warnings.len(), 0);
}

#[test]
fn app_protocol_is_default_port_name() {
    let names = |body: &str| {
        let good = parse_ok(&wrap(&format!("image: i\nports: [{body}]")));
        let service = good.services.into_values().next().expect("one service");
        (service.spec.ports.into_iter().map(|p| p.name).collect::<Vec<_>>(), good.warnings.len())
    };
    let named = |all: &[&str], warnings| (all.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(), warnings);
    assert_eq!(names("{target: 8443, app_protocol: https}"), named(&["https"], 0));
    assert_eq!(names("{target: 80, app_protocol: h2c}"), named(&["h2c"], 0), "not http");
    let two = "{target: 81, app_protocol: http}, {target: 82, app_protocol: http}, {target: 443, app_protocol: https}";
    assert_eq!(names(two), named(&["http", "82", "https"], 0), "only the first http port is named http");
    assert_eq!(names("{target: 80, name: http, app_protocol: http}"), named(&["http"], 0));
    assert_eq!(names("{target: 80, name: api, app_protocol: h2c}"), named(&["api"], 1), "the explicit name wins");
}

#[test]
fn https_port_with_other_name_gets_dns_https_label() {
    let label = |body: &str| image(body).spec.labels.get("dns-https").cloned();
    let secure = "{target: 443, name: secure, app_protocol: https}, {target: 80, name: http, app_protocol: http}";
    assert_eq!(parse_ok(&wrap(&format!("image: i\nports: [{secure}]"))).warnings.len(), 0);
    assert_eq!(label(&format!("ports: [{secure}]")).as_deref(), Some("secure"));
    assert_eq!(
        label(&format!("ports: [{secure}]\nlabels: {{dns-https: ''}}")).as_deref(),
        Some(""),
        "an explicit label wins"
    );
    let three =
        "{target: 1, app_protocol: https}, {target: 2, app_protocol: https}, {target: 3, name: b, app_protocol: https}";
    assert_eq!(label(&format!("ports: [{three}]")).as_deref(), Some("2,b"), "port 1 is named https and needs no label");
    assert_eq!(label("ports: [{target: 443, app_protocol: https}]"), None);
}

#[test]
fn process_port_has_no_separate_target() {
    let port = |text: &str| {
        let spec = service(&format!("command: x\nports: [{text}]")).spec.ports.into_iter().next().expect("one port");
        (spec.name, spec.target, spec.published)
    };
    assert_eq!(port("8080"), ("http".into(), None, None));
    assert_eq!(port("'9000'"), ("9000".into(), None, None));
    assert_eq!(port("'8080:8080'"), ("http".into(), Some(8080), Some(8080)));
    assert_eq!(port("{name: api}"), ("api".into(), None, None));
    assert_eq!(port("{name: api, published: 99}"), ("api".into(), Some(99), Some(99)));
    check_text(
        &wrap("command: x\nports: ['8080:80']"),
        &["4:13: services.s.ports[0]: a host process has no port mapping"],
    );
    check_text(&wrap("command: x\nports: [{published: 1}]"), &["4:13: services.s.ports[0]: the port has no 'target'"]);
}

#[test]
fn host_ip_sets_port_addresses_and_constrains_node() {
    let of = |ports: &str| {
        let spec = image(&format!("ports: [{ports}]")).spec;
        assert_eq!(spec.ports.len(), 1, "{ports}");
        let addresses: Vec<String> = spec.host_ips.of("http").iter().map(ToString::to_string).collect();
        let constraints: Vec<String> = spec.constraints.iter().map(ToString::to_string).collect();
        (addresses.join(" "), spec.is_local_port(0), constraints.join(" "))
    };
    for (ports, addresses, is_local, constraints) in [
        ("'80:80'", "", false, ""),
        ("'127.0.0.1:80:80'", "", true, ""),
        ("'127.0.0.1:80:80', '[::1]:80:80'", "127.0.0.1 ::1", true, ""),
        ("'0.0.0.0:80:80', '[::]:80:80'", "0.0.0.0 ::", false, ""),
        ("{target: 80, published: 80, host_ip: 10.0.0.1}", "10.0.0.1", false, "node.address==10.0.0.1"),
        (
            "'10.0.0.1:80:80', '10.0.0.2:80:80'",
            "10.0.0.1 10.0.0.2",
            false,
            "node.address==10.0.0.1 node.address==10.0.0.2",
        ),
    ] {
        assert_eq!(of(ports), (addresses.into(), is_local, constraints.into()), "{ports}");
    }
    assert_eq!(process("ports: ['0.0.0.0:80:80']"), process("ports: ['80:80']"), "a process binds by itself");
}

#[test]
fn fixed_ports_of_a_container_without_a_host_address_are_cluster_ports() {
    let indexes = |service: Service| service.spec.cluster_ports.iter().map(|it| it.port).collect::<Vec<_>>();
    let mixed = "ports: ['80:80', '81', '82-83:82', '127.0.0.1:84:84', '10.0.0.1:85:85', '[::]:86:86', '53:53/udp']";
    assert_eq!(indexes(image(mixed)), [0, 5, 6]);
    let modes = "ports: [{target: 80, published: 80, mode: host}, {target: 81, published: 81, mode: ingress}]";
    assert_eq!(indexes(image(modes)), [1]);
    assert_eq!(indexes(process("ports: ['80:80']")), [0_u32; 0]);
    for other in ["x-dunlin: {publish: host}", "network_mode: host", "deploy: {mode: replicated-job}"] {
        assert_eq!(indexes(image(&format!("ports: ['80:80']\n{other}"))), [0_u32; 0], "{other}");
    }
    let internal = "services: {s: {image: i, ports: ['80:80'], networks: [n]}}\nnetworks: {n: {internal: true}}";
    assert!(parse_ok(internal).services.values().all(|service| service.spec.cluster_ports.is_empty()));
}

#[test]
fn ports_bound_on_the_host_are_forwarded_unless_the_file_restricts_them() {
    let numbers = |body: &str| Vec::from_iter(image(body).spec.forwarded_ports.iter().map(|it| it.port.number));
    assert_eq!(numbers("ports: [{target: 80, published: 81, mode: host}, {target: 82, mode: host}, '83:83']"), [81]);
    let on_host = "network_mode: host\nports: ['80', '127.0.0.1:81:81', '10.0.0.1:82:82']";
    assert_eq!(numbers(on_host), [80]);
    for other in ["x-dunlin: {publish: host}", "deploy: {mode: replicated-job}"] {
        assert_eq!(numbers(&format!("{on_host}\n{other}")), [0_u16; 0], "{other}");
    }
    assert!(process("ports: ['80:80']").spec.forwarded_ports.is_empty());
}

#[test]
fn publish_sets_the_scope_or_is_reported() {
    use dunlin_gossip::model::PublishScope::{Private, Public, Subnet};
    for (value, scope) in [("subnet", Subnet), ("private", Private), ("public", Public)] {
        let spec = image(&format!("ports: ['80:80']\nx-dunlin: {{publish: {value}}}")).spec;
        assert_eq!(spec.cluster_ports[0].scope, scope);
    }
    let text = |body: &str| problems(&wrap(&format!("image: i\n{body}")));
    let invalid = text("ports: ['80:80']\nx-dunlin: {publish: all}");
    assert!(invalid.contains("\"all\" is not a valid value of 'publish'"), "{invalid}");
    let unused = parse_ok(&wrap("image: i\nports: ['80']\nx-dunlin: {publish: public}")).warnings;
    assert!(unused[0].to_string().contains("'publish' has no effect on any port of this service"), "{unused:?}");
}

#[test]
fn ports_that_replicas_can_share_cause_no_contradiction() {
    for port in ["80:80", "10.0.0.51:80:80"] {
        let global = "deploy: {mode: global, update_config: {order: start-first}}";
        let one_node = "deploy: {replicas: 2, placement: {constraints: ['node.hostname == a']}}";
        for deploy in [global, one_node] {
            assert_eq!(problems(&wrap(&format!("image: i\nports: ['{port}']\n{deploy}"))), "");
        }
    }
    let apart = "services: {a: {image: i, ports: ['80:80']}, b: {image: i, ports: ['10.0.0.51:80:80']}}";
    assert_eq!(parse_ok(apart).warnings.len(), 0);
}

#[test]
fn port_variable_of_a_service_wins_over_that_of_the_file() {
    let project = parse_ok(
        "x-dunlin: {port_variable: false}
services: {a: {image: i}, b: {image: i, ports: [80], x-dunlin: {port_variable: true}}, c: {command: i}}",
    );
    let choices = project.services.values().map(|service| service.spec.port_variable);
    assert_eq!(Vec::from_iter(choices), [Some(false), None, None]);
    assert!(image("").spec.labels.is_empty());
    check_process(&[(
        "x-dunlin: {port_variable: false}",
        &["4:31: services.s.x-dunlin.port_variable: a host process"],
    )]);
}

#[test]
fn container_with_ports_gets_port_variables_only_if_it_asks() {
    assert_eq!(image("ports: [80]").spec.port_variable, Some(false));
    assert_eq!(image("ports: [80]\nx-dunlin: {port_variable: true}").spec.port_variable, None);
    assert_eq!(image("").spec.port_variable, None);
}
