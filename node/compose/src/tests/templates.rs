//! Swarm's templates: which the parser fills in, which it leaves to the node, and which it refuses.

use dunlin_core::template::is_on;
use dunlin_gossip::model::{MountSource, ProtectionLevel, ServiceSpec};

use super::*;

/// A file of the stack `shop` with the container `s`, and the volume `d` with this declaration.
fn file(body: &str, volume: &str) -> String {
    format!("name: shop\n{}volumes: {{d: {volume}}}", wrap(&format!("image: i\n{body}")))
}

fn spec_of(body: &str, volume: &str) -> ServiceSpec {
    parse_ok(&file(body, volume)).services.into_values().next().expect("one service").spec
}

fn list_sources(spec: &ServiceSpec) -> Vec<&str> {
    let sources = spec.workload.mounts().iter().filter_map(|mount| match &mount.source {
        MountSource::Host(host) => Some(host.path.as_str()),
        MountSource::Volume(volume) => volume.name.as_deref(),
        MountSource::Memory { .. } => None,
    });
    sources.collect()
}

fn list_data(spec: &ServiceSpec) -> Vec<&str> {
    spec.constraints.iter().filter_map(Constraint::data).collect()
}

#[test]
fn templates_of_other_programs_stay_text_without_a_warning() {
    let project = parse_ok(&file("environment: {A: '{{.Names}}', B: '{{ range .Alerts }}a{{ end }}'}", ""));
    assert_eq!(project.warnings, []);
    let spec = &project.services.values().next().expect("one service").spec;
    assert_eq!(spec.environment["A"], "{{.Names}}");
    assert!(!is_on(spec), "the revision stays");
}

#[test]
fn process_keeps_its_text() {
    let spec = process("environment: {A: '{{.Service.Labels.a}}'}").spec;
    assert_eq!(spec.environment["A"], "{{.Service.Labels.a}}");
}

#[test]
fn fields_of_the_service_are_filled_in_and_the_others_are_left_to_the_node() {
    let labels = r#"{{.Service.Labels.a}} {{index .Service.Labels "com.docker.stack.namespace"}}"#;
    let variables = format!("A: '{labels}', B: '{{{{.Service.Name}}}}.{{{{.Task.Slot}}}}'");
    let spec = spec_of(&format!("deploy: {{labels: {{a: b}}}}\nenvironment: {{{variables}}}"), "");
    assert_eq!(spec.environment["A"], "b shop");
    assert_eq!(spec.environment["B"], "shop_s.{{.Task.Slot}}");
    assert!(is_on(&spec));
}

#[test]
fn braces_in_a_label_are_escaped_for_the_node() {
    let spec = spec_of("labels: {a: '{{ .Name }}'}\nenvironment: {A: '{{.Service.Labels.a}}-{{.Task.Slot}}'}", "");
    assert_eq!(spec.environment["A"], r#"{{"{{"}} .Name }}-{{.Task.Slot}}"#);
    assert!(is_on(&spec));
}

#[test]
fn host_name_is_an_alias_of_the_service_only_if_all_replicas_have_it() {
    assert_eq!(spec_of("hostname: '{{.Service.Name}}'", ""), spec_of("hostname: shop_s", ""));
    assert_eq!(spec_of("hostname: 'mq-{{.Task.Slot}}'", "").networks.attachments, []);
}

#[test]
fn function_is_a_warning_in_a_variable_and_an_error_elsewhere() {
    let text = r#"{{printf "%02s" .Task.Slot}}"#;
    let project = parse_ok(&file(&format!("environment: {{A: '{text}'}}"), ""));
    assert!(project.warnings[0].what.contains("the template in A is not expanded"));
    assert!(problems(&file(&format!("hostname: '{text}'"), "")).contains("not supported"));
    assert!(problems(&file(&format!("volumes: ['/srv/{text}:/a']"), "")).contains("not supported"));
}

#[test]
fn volume_of_an_only_replica_is_ordinary_data_that_gets_no_second_replica() {
    let volume = "{name: '{{.Service.Name}}-{{.Task.Slot}}', x-dunlin: {protect: failover}}";
    let mut project = parse_ok(&file("volumes: ['d:/a', 'd:/b']", volume));
    assert_eq!(project.protect, [("shop_s-1".to_string(), ProtectionLevel::Failover)].into());
    let service = project.services.values_mut().next().expect("one service");
    assert_eq!(list_sources(&service.spec), ["shop_s-1"; 2]);
    assert_eq!(list_data(&service.spec), ["shop_s-1"]);

    service.mode = Mode::Replicated(2);
    assert_eq!(dunlin_core::validate::contradictions::find_contradictions(None, &project.services).len(), 1);
}

#[test]
fn step_gets_the_volume_of_its_service() {
    let text = file("volumes: ['d:/a']\npre_start: [{command: c}]", "{name: '{{.Service.Name}}'}");
    let project = parse_ok(&text);
    let sources: Vec<_> = project.services.values().flat_map(|service| list_sources(&service.spec)).collect();
    assert_eq!(sources, ["shop_s"; 2]);
}

#[test]
fn volume_without_a_home_is_left_to_the_node() {
    let nfs = "{name: 'd-{{.Task.Slot}}', driver_opts: {type: nfs, device: ':/d/{{.Task.Slot}}'}}";
    for (deploy, volume) in [("{replicas: 3}", nfs), ("{mode: global}", "{name: 'd-{{.Task.Slot}}'}")] {
        let spec = spec_of(&format!("volumes: ['d:/a']\ndeploy: {deploy}"), volume);
        assert_eq!(list_sources(&spec), ["d-{{.Task.Slot}}"]);
        assert_eq!(list_data(&spec), [""; 0]);
        assert!(is_on(&spec));
    }
}

#[test]
fn data_with_a_home_that_would_differ_between_replicas_or_hosts_is_refused() {
    for (body, volume) in [
        ("volumes: ['d:/a']\nscale: 2", "{name: 'd-{{.Task.Slot}}'}"),
        ("volumes: ['d:/a']\nscale: 2", "{driver_opts: {type: none, o: bind, device: '/d/{{.Task.Slot}}'}}"),
        ("volumes: ['d:/a']", "{name: 'd-{{.Node.Hostname}}'}"),
        ("volumes: ['/srv/{{.Task.Slot}}:/a']", ""),
    ] {
        assert!(problems(&file(body, volume)).contains("at /a would differ"), "{body} {volume}");
    }
}

#[test]
fn volume_name_is_checked_once_it_is_filled_in() {
    let text = file("volumes: ['d:/a']\nlabels: {a: /etc}", "{name: '{{.Service.Labels.a}}'}");
    assert!(problems(&text).contains("is not a valid volume name"));
}

#[test]
fn host_path_keeps_its_settings_under_its_new_name() {
    let mount = "{type: bind, source: '/nfs/{{.Service.Name}}/{{.Task.Slot}}', target: /a, x-dunlin: {shared: true}}";
    let project =
        read(&file(&format!("volumes: [{mount}, '/srv/{{{{.Service.Name}}}}:/b']"), "")).expect("it is valid");
    let spec = &project.services.values().next().expect("one service").spec;
    assert_eq!(list_sources(spec), ["/nfs/shop_s/{{.Task.Slot}}", "/srv/shop_s"]);
    assert!(project.paths["/nfs/shop_s/{{.Task.Slot}}"].is_shared);
    assert!(project.paths["/srv/shop_s"].may_create);
}
