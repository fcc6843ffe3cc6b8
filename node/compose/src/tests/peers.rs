//! `network_mode`, `pid`, `ipc` and `volumes_from`.

use dunlin_gossip::model::{ContainerOption, Peer, ServiceName, VolumesFrom};

use super::*;

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("a name")
}

fn vpn() -> Peer {
    Peer::Service(name("vpn"))
}

/// A file with the services `vpn` and `app`, each with an image and these additional keys.
fn pair(vpn: &str, app: &str) -> String {
    format!("services:\n  vpn: {{image: i, {vpn}}}\n  app: {{image: i, {app}}}\nvolumes: {{data: }}\n")
}

fn options_of<'p>(project: &'p Project, service: &str) -> &'p [ContainerOption] {
    project.services[&name(service)].spec.workload.options()
}

fn near_vpn() -> Affinity {
    Affinity { stack: None, service: name("vpn"), label: None, anti: false, weight: None }
}

#[test]
fn service_in_the_namespaces_of_a_peer_must_be_on_its_node() {
    let project =
        parse_ok(&pair("ipc: shareable", "network_mode: 'service:vpn', pid: 'service:vpn', ipc: 'service:vpn'"));
    let expected = [ContainerOption::PidOf(vpn()), ContainerOption::IpcOf(vpn()), ContainerOption::NetworkOf(vpn())];
    assert_eq!(options_of(&project, "app"), expected);
    assert_eq!(options_of(&project, "vpn"), [ContainerOption::IpcMode("shareable".into())]);
    assert_eq!(project.services[&name("app")].spec.placing.affinities, [near_vpn()]);
    assert_eq!(project.warnings, []);
}

#[test]
fn container_name_of_a_service_means_that_service() {
    let project = parse_ok(&pair("container_name: tunnel", "network_mode: 'container:tunnel'"));
    assert_eq!(options_of(&project, "app"), [ContainerOption::NetworkOf(vpn())]);
    assert_eq!(project.services[&name("app")].spec.placing.affinities, [near_vpn()]);
}

#[test]
fn container_outside_the_file_is_left_to_the_engine_with_a_warning() {
    let project = parse_ok(&pair("", "network_mode: 'container:other', volumes_from: ['container:other:ro']"));
    let other = Peer::Container("other".into());
    let volumes = ContainerOption::VolumesFrom(vec![VolumesFrom { peer: other.clone(), read_only: true }]);
    assert_eq!(options_of(&project, "app"), [ContainerOption::NetworkOf(other), volumes]);
    assert_eq!(project.warnings.len(), 1, "{:?}", project.warnings);
}

#[test]
fn peer_gets_the_constraints_of_its_user_except_those_on_data() {
    let app =
        "network_mode: 'service:vpn', volumes: ['data:/d'], deploy: {placement: {constraints: [node.labels.a == b]}}";
    let project = parse_ok(&pair("", app));
    let constraints: Vec<String> =
        project.services[&name("vpn")].spec.constraints.iter().map(ToString::to_string).collect();
    assert_eq!(constraints, ["node.labels.a==b"]);
}

#[test]
fn volumes_from_running_service_marks_it_as_sharing_volumes() {
    let project = parse_ok(&pair("", "volumes_from: ['vpn:ro']"));
    let volumes = ContainerOption::VolumesFrom(vec![VolumesFrom { peer: vpn(), read_only: true }]);
    assert_eq!(options_of(&project, "app"), [volumes]);
    assert_eq!(options_of(&project, "vpn"), [ContainerOption::SharesVolumes]);
    assert_eq!(project.services[&name("app")].spec.placing.affinities, [near_vpn()]);
}

#[test]
fn volumes_from_service_that_exits_copies_its_named_mounts() {
    let project = parse_ok(&pair("restart: 'no', volumes: ['data:/d', /anonymous]", "volumes_from: ['vpn:ro']"));
    let direct = parse_ok(&pair("", "volumes: ['data:/d:ro']"));
    assert_eq!(project.services[&name("app")], direct.services[&name("app")]);
    assert!(
        project.warnings.iter().any(|warning| warning.key == "services.app.volumes_from"),
        "{:?}",
        project.warnings
    );
}

#[test]
fn other_network_modes_are_accepted() {
    assert_eq!(image("network_mode: none").spec.workload.options(), [ContainerOption::NoNetwork]);
    assert_eq!(image("network_mode: default"), image(""));
}

#[test]
fn peer_that_cannot_be_joined_is_refused() {
    for (vpn, app, expected) in [
        ("", "network_mode: 'service:vnp'", "services.app.network_mode: there is no service \"vnp\""),
        ("profiles: [x]", "volumes_from: [vpn]", "services.app.volumes_from: there is no service \"vpn\""),
        ("", "pid: 'service:app'", "services.app.pid: the service refers to itself"),
        ("", "pid: 'container:'", "services.app.pid: \"container:\" names no service or container"),
        ("", "ipc: shared", "services.app.ipc: \"shared\" is not an IPC mode"),
        ("", "volumes_from: ['vpn:rx']", "services.app.volumes_from[0]: \"rx\" is not an access mode"),
        ("", "network_mode: 'service:vpn', ports: ['80:80']", "services.app.ports: 'ports' cannot be set"),
        ("", "network_mode: 'service:vpn', dns: 1.1.1.1", "services.app.dns: 'dns' cannot be set"),
        ("pid: 'service:app'", "network_mode: 'service:vpn'", "affinity cycle"),
        ("", "pid: 'service:vpn', x-dunlin: {partition: majority}", "services.app.x-dunlin.partition: "),
    ] {
        let found = problems(&pair(vpn, app));
        assert!(found.contains(expected), "{app}: {found}");
    }
    let of_process = problems("services: {vpn: {command: c}, app: {image: i, network_mode: 'service:vpn'}}");
    assert!(of_process.contains("'vpn' is a host process"), "{of_process}");
}
