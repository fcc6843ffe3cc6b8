//! Which services count as talking through their host.

use dunlin_core::TOGETHER;

use super::parse_ok;

const HOST: &str = "network_mode: host";
const GATEWAY: &str = "extra_hosts: ['host.docker.internal:host-gateway']";

/// The marked services of a file with `a`, `b` and an unrelated third.
fn marked(a: &str, b: &str) -> Vec<String> {
    let project = parse_ok(&format!("services: {{a: {{image: i, {a}}}, b: {{image: i, {b}}}, c: {{image: i}}}}"));
    let services = project.services.iter().filter(|(_, service)| service.spec.labels.contains_key(TOGETHER));
    services.map(|(name, _)| name.to_string()).collect()
}

#[test]
fn client_and_server_are_marked_if_only_their_host_connects_them() {
    for (client, server) in [
        (HOST, "ports: ['127.0.0.1:81:80']"),
        (HOST, "ports: ['[::1]:81:80']"),
        (HOST, "ports: [{target: 80, published: 81, mode: host}]"),
        (HOST, HOST),
        (GATEWAY, HOST),
        (GATEWAY, "ports: [{target: 80, published: 81, mode: host}]"),
    ] {
        assert_eq!(marked(client, server), ["a", "b"], "{client} and {server}");
    }
}

#[test]
fn services_are_not_marked_if_sharing_a_host_changes_nothing() {
    for (client, server) in [
        ("init: true", "ports: ['127.0.0.1:81:80']"),
        (GATEWAY, "ports: ['127.0.0.1:81:80']"),
        (GATEWAY, GATEWAY),
        (GATEWAY, "ports: ['81:80']"),
        (HOST, "ports: ['81:80']"),
        (HOST, "ports: ['127.0.0.1::80']"),
        (HOST, "ports: ['192.168.1.5:81:80']"),
        ("network_mode: host, deploy: {mode: global}", "ports: ['127.0.0.1:81:80']"),
    ] {
        assert!(marked(client, server).is_empty(), "{client} and {server}");
    }
}

#[test]
fn constraints_and_replicas_that_prevent_one_host_are_no_error() {
    let on = |host: &str| format!("{HOST}, deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}");
    assert_eq!(marked(&on("x"), &on("y")), ["a", "b"]);
    assert_eq!(marked(&on("x"), "ports: ['127.0.0.1:81:80'], deploy: {replicas: 3}"), ["a", "b"]);
}
