//! The users of the engine's socket, and `x-dunlin.docker`.

use std::assert_matches;

use dunlin_core::docker::{EXPOSE_LABEL, cluster_socket_constraint};
use dunlin_gossip::model::DockerView;

use super::{check, parse_ok, wrap};

const SOCKET: &str = "volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']";

/// The view of the service `s`, and the file's warnings.
fn view_in(text: &str) -> (DockerView, Vec<String>) {
    let project = parse_ok(text);
    let (_, service) = project.services.iter().find(|(name, _)| name.as_str() == "s").expect("the service");
    (service.spec.docker_view, project.warnings.iter().map(|warning| warning.what.clone()).collect())
}

fn view_of(image: &str, keys: &str) -> (DockerView, Vec<String>) {
    view_in(&wrap(&format!("image: {image}\n{keys}")))
}

fn assert_warns(found: (DockerView, Vec<String>), view: DockerView, start: &str) {
    assert_eq!(found.0, view);
    assert_matches!(&found.1[..], [one] if one.starts_with(start), "{:?}", found.1);
}

#[test]
fn reverse_proxy_with_the_socket_sees_its_networks() {
    for (image, keys) in [
        ("traefik", SOCKET),
        ("mine", "use_api_socket: true\ncommand: --providers.docker=true"),
        ("registry.example.com:5000/library/traefik:v3.7", "use_api_socket: true"),
        ("nginxproxy/nginx-proxy:1.6", "volumes: ['/var/run/docker.sock:/tmp/docker.sock:ro']"),
        ("lucaslorentz/caddy-docker-proxy", "volumes: ['/run/user/1000/podman/podman.sock:/var/run/docker.sock']"),
    ] {
        assert_eq!(view_of(image, keys).0, DockerView::Networks, "{image}");
    }
    assert_eq!(view_of("traefik", SOCKET).1, [""; 0]);
    assert_eq!(view_of("traefik", ""), (DockerView::Host, Vec::new()));
}

#[test]
fn other_user_of_the_socket_keeps_its_host_and_gets_one_warning() {
    assert_warns(view_of("traefik/whoami", SOCKET), DockerView::Host, "the service gets its host's Docker socket");
    assert_warns(view_of("containrrr/watchtower", SOCKET), DockerView::Host, "Watchtower replaces containers");
    let on_host = format!("{SOCKET}\nnetwork_mode: host");
    assert_warns(view_of("traefik", &on_host), DockerView::Host, "a reverse proxy on the host's network");
    let notifying = format!("{SOCKET}\ncommand: -notify-sighup nginx -watch a b");
    assert_warns(view_of("nginxproxy/docker-gen", &notifying), DockerView::Host, "docker-gen signals");
}

const SITE: &str = "  site: {image: i, labels: {traefik.enable: 'true'}}\n";

#[test]
fn only_reader_of_the_socket_beside_labelled_sites_is_taken_for_their_proxy() {
    let text = wrap(&format!("image: busybox\n{SOCKET}")) + SITE;
    assert_warns(view_in(&text), DockerView::Networks, "the service seems to be the file's reverse proxy");
}

#[test]
fn tool_beside_labelled_sites_keeps_its_hosts_socket() {
    let shared = SITE.to_owned() + "networks: {default: {name: proxy, external: true}}\n";
    for (image, keys, others) in [
        ("mine", SOCKET.replace(":ro", ""), SITE.to_owned()),
        ("mine", SOCKET.replace(']', ", '/sys:/sys:ro']"), SITE.to_owned()),
        ("mine", format!("{SOCKET}\nlabels: [traefik.enable=true]"), SITE.to_owned()),
        ("mine", format!("{SOCKET}\nnetwork_mode: host"), SITE.to_owned()),
        ("offen/docker-volume-backup", SOCKET.to_owned(), SITE.to_owned()),
        ("timberio/vector", SOCKET.to_owned(), SITE.to_owned()),
        ("containrrr/watchtower", SOCKET.to_owned(), SITE.to_owned()),
        ("mine", SOCKET.to_owned(), format!("{SITE}  t: {{image: traefik}}\n")),
        ("mine", SOCKET.to_owned(), format!("{SITE}  t: {{image: other, {SOCKET}}}\n")),
        ("mine", SOCKET.to_owned(), shared),
    ] {
        let text = wrap(&format!("image: {image}\n{keys}")) + &others;
        assert_eq!(view_in(&text).0, DockerView::Host, "{text}");
    }
}

#[test]
fn stated_view_overrides_the_default_without_a_warning() {
    for (image, word, view) in [
        ("traefik", "host", DockerView::Host),
        ("dozzle", "cluster", DockerView::Cluster),
        ("mine", "networks", DockerView::Networks),
    ] {
        assert_eq!(view_of(image, &format!("{SOCKET}\nx-dunlin: {{docker: {word}}}")), (view, Vec::new()));
    }
}

#[test]
fn only_a_stated_read_only_view_needs_a_node_that_serves_it() {
    let constraints = |keys: &str| {
        let project = parse_ok(&wrap(&format!("image: traefik\n{SOCKET}\n{keys}")));
        project.services.into_values().next().expect("a service").spec.constraints
    };
    assert_eq!(constraints("x-dunlin: {docker: cluster}"), [cluster_socket_constraint()]);
    assert_eq!(constraints("x-dunlin: {docker: networks}"), [cluster_socket_constraint()]);
    assert_eq!(constraints("x-dunlin: {docker: host}"), []);
    assert_eq!(constraints(""), []);
}

#[test]
fn stated_view_needs_a_known_word_and_the_socket() {
    check(&[
        ("x-dunlin: {docker: all}", &["4:24: services.s.x-dunlin.docker: \"all\" is not a view"]),
        ("x-dunlin: {docker: cluster}", &["4:24: services.s.x-dunlin.docker: the service does not mount"]),
    ]);
}

#[test]
fn traefik_in_swarm_mode_gets_a_warning() {
    for keys in [
        "command: [--providers.docker.swarmMode]",
        "command: [--providers.swarm=true]",
        "environment: {TRAEFIK_PROVIDERS_SWARM_ENDPOINT: x}",
    ] {
        assert_warns(view_of("traefik", &format!("{SOCKET}\n{keys}")), DockerView::Networks, "Traefik finds no sites");
    }
    assert_eq!(view_of("traefik", &format!("{SOCKET}\ncommand: [--providers.docker.swarmMode=false]")).1, [""; 0]);
}

#[test]
fn socket_proxy_sees_networks_only_if_it_serves_reverse_proxies_alone() {
    let file =
        |keys: &str, others: &str| wrap(&format!("image: tecnativa/docker-socket-proxy\n{SOCKET}\n{keys}")) + others;
    let traefik = "  t: {image: traefik, command: ['--providers.docker.endpoint=tcp://s:2375']}\n";
    assert_eq!(view_in(&file("environment: {CONTAINERS: 1, POST: 0}", traefik)), (DockerView::Networks, Vec::new()));
    let with_portainer = format!("{traefik}  p: {{image: portainer, command: -H tcp://s:2375}}\n");
    for text in [file("", ""), file("environment: {POST: 1}", traefik), file("", &with_portainer)] {
        assert_warns(view_in(&text), DockerView::Host, "the socket proxy gets its host's");
    }
}

#[test]
fn expose_is_kept_only_for_a_service_that_a_proxy_may_find() {
    let exposed = |keys: &str, others: &str| {
        let text = wrap(&format!("image: i\nexpose: [8080, 53/udp, 9000-9010]\n{keys}")) + others;
        parse_ok(&text).services.into_values().next().expect("a service").spec.labels.remove(EXPOSE_LABEL)
    };
    let ports = Some("8080/tcp,53/udp,9000/tcp".to_string());
    assert_eq!(exposed("labels: [traefik.enable=true]", ""), ports);
    assert_eq!(exposed("environment: [VIRTUAL_HOST=a.test]", ""), ports);
    assert_eq!(exposed("", &format!("  t: {{image: traefik, {SOCKET}}}\n")), ports);
    assert_eq!(exposed("", ""), None);
}
