//! Input that Docker Compose accepts and dunlin simplifies, either silently or with one warning.

use std::assert_matches;

use super::*;

/// Parses a container service with these lines, and returns it with its warnings.
fn read_service(body: &str) -> (Service, Vec<String>) {
    let project = parse_ok(&wrap(&format!("image: i\n{body}")));
    let warnings = project.warnings.into_iter().map(|warning| warning.what).collect();
    (project.services.into_values().next().expect("one service"), warnings)
}

#[test]
fn equivalent_spelling_is_accepted_without_warning() {
    for (written, meant) in [
        ("expose: [3306, '53/udp', 3000-3001, '80:80']", ""),
        ("develop: {watch: [{path: ., action: rebuild}]}", ""),
        ("platform: ''\nworking_dir: ''\nrestart: ${EMPTY}\nstop_signal: ''\nuser: ''\nhostname: ''", ""),
        ("profiles: ['${EMPTY}']", ""),
        ("platform: linux", ""),
        ("platform: amd64", "platform: linux/amd64"),
        ("platform: linux/arm/v7", "deploy: {placement: {constraints: [node.platform.arch == arm]}}"),
        ("environment: [A=1, B=1, A=2, B]", "environment: {A: 2, B: }"),
        ("environment: ['A B=1']", "environment: {A B: 1}"),
        ("labels: [a=1, a=2]\ndeploy: {labels: {a: 3}}", "labels: {a: 2}"),
        ("ports: ['80:80', '80:80/TCP', 81, 81]", "ports: ['80:80', 81]"),
        ("ports: [':80', '0:81', {target: 82, published: ''}]", "ports: [80, 81, 82]"),
        ("privileged: yes\ntty: 'On'\nread_only: n", "privileged: true\ntty: true"),
        ("restart: none", "restart: 'no'"),
        ("cpus: 0.0625", "cpus: 0.063"),
        ("deploy: {resources: {limits: {cpus: '0.0', memory: 0M, pids: -1}}}", ""),
        ("deploy: {placement: {max_replicas_per_node: 0, preferences: [spread: node.id]}}", ""),
        ("deploy: {restart_policy: {window: 0s}}", "restart: always"),
        ("healthcheck: {test: x, interval: 0s, timeout: 0s, retries: 0}", "healthcheck: {test: x}"),
        ("healthcheck: {test: x, disable: true}", "healthcheck: {test: [NONE]}"),
        ("healthcheck: {test: [], retries: 0}", ""),
        ("command: echo $$(date +%s) $1", "command: [echo, '$$(date +%s)', '$$1']"),
    ] {
        assert_eq!(read_service(written), (image(meant), Vec::new()), "{written}");
    }
}

#[test]
fn unsupported_value_is_approximated_with_one_warning() {
    for (written, meant, warning) in [
        (
            "deploy: {placement: {constraints: [node.role == manager, node.role!=worker]}}",
            "",
            "constraints on node.role",
        ),
        (
            "deploy: {placement: {constraints: [engine.labels.a == b]}}",
            "deploy: {placement: {constraints: [node.labels.a == b]}}",
            "engine.labels are read as node.labels",
        ),
        ("deploy: {mode: global, replicas: 1}", "deploy: {mode: global}", "a global service runs once"),
        ("deploy: {mode: replicated-job}\nrestart: always", "deploy: {mode: replicated-job}", "a job restarts only"),
        ("deploy: {mode: replicated-job, update_config: {}}", "deploy: {mode: replicated-job}", "'update_config' is"),
        ("cpus: 1\ndeploy: {resources: {reservations: {cpus: 2}}}", "cpus: 1", "the CPU reservation exceeds"),
        ("platform: wasi/wasm", "", "the platform \"wasi/wasm\" is ignored"),
        ("working_dir: app", "working_dir: /app", "a relative working_dir"),
        ("command: a b && c", "command: a b", "no shell runs this command"),
        ("command: !shell a", "command: a", "the YAML tag !shell is ignored"),
        ("ports: [{target: 80, app_protocol: a/b}]", "ports: [80]", "\"a/b\" is not a valid protocol name"),
        ("ports: [{target: 80, name: web ui}]", "ports: [80]", "\"web ui\" is not a valid port name"),
    ] {
        let (service, warnings) = read_service(written);
        assert_eq!(service, image(meant), "{written}");
        assert_matches!(warnings.as_slice(), [one] if one.starts_with(warning), "{written}: {warnings:?}");
    }
}

#[test]
fn repeated_warning_is_reported_once_at_first_position() {
    let warnings =
        parse_ok("version: '3'\nservices:\n  b: {image: i, working_dir: b}\n  a: {image: j, working_dir: a}\n")
            .warnings;
    assert_eq!(warnings.iter().map(|warning| warning.key.as_str()).collect::<Vec<_>>(), ["services.b.working_dir"]);
}

#[test]
fn process_refuses_values_that_container_tolerates() {
    check_process(&[
        ("user: ${EMPTY}", &["4:11: services.s.user: \"\" is not a valid user"]),
        ("working_dir: app", &["4:18: services.s.working_dir: \"app\" is relative"]),
        ("entrypoint: a && b", &["4:17: services.s.entrypoint: '&' needs a shell"]),
        ("stop_signal: SIGRTMIN+3", &["4:18: services.s.stop_signal: only a container can be stopped"]),
    ]);
    assert_eq!(image("stop_signal: rtmin+3").spec.stop.signal, "SIGRTMIN+3");
}

#[test]
fn global_service_with_zero_replicas_is_refused() {
    check(&[("scale: 0\ndeploy: {mode: global}", &["4:12: services.s.scale: a global service runs once"])]);
}

#[test]
fn secret_with_labels_or_given_twice_is_mounted_once() {
    let project =
        parse_ok("services: {s: {image: i, secrets: [a, a]}}\nsecrets: {a: {environment: TAG, labels: {b: c}}}");
    assert_eq!(project.services.values().flat_map(|service| service.spec.workload.files()).count(), 1);
}

#[test]
fn service_name_may_have_dots_or_be_reserved_word() {
    for name in ["laravel.test", "node", "17"] {
        let project = parse_ok(&format!("services: {{{name}: {{image: i}}}}"));
        assert_eq!(project.services.keys().map(|name| name.as_str()).collect::<Vec<_>>(), [name]);
    }
}

#[test]
fn project_name_is_normalized() {
    let project = parse_ok("name: My App.2\nservices: {s: {image: 'i:${COMPOSE_PROJECT_NAME}'}}");
    assert_eq!(project.name.expect("a name").as_str(), "myapp2");
}
