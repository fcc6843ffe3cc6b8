//! The keys for commands, environment, health checks, restarts and labels: their meaning and their errors.

use std::assert_matches;

use super::*;

#[test]
fn pids_limit_is_reserved_and_explicit_default_reservation_is_firm() {
    let demand = |body: &str| image(body).spec;
    let limited = image("deploy: {resources: {limits: {memory: 1g, pids: 50}}}").spec;
    assert_eq!((limited.limits.memory_bytes, limited.pids_limit, limited.placing.further.pids), (1 << 30, 50, 50));
    assert_eq!(demand("x-dunlin: {pids: 5}").pids_limit, 0);
    let plain = demand("");
    assert_eq!((plain.pids_limit, plain.firm_cpu, plain.firm_memory), (0, false, false));
    let firm = demand("deploy: {resources: {reservations: {cpus: '0.1'}, limits: {memory: 64m}}}");
    assert!(firm.firm_cpu && firm.firm_memory);
    let other = demand("deploy: {resources: {reservations: {cpus: '0.2'}}}");
    assert!(!other.firm_cpu && !other.firm_memory);
    check(&[(
        "deploy: {resources: {limits: {pids: 5}}}\nx-dunlin: {pids: 6}",
        &["5:22: services.s.x-dunlin.pids: the reservation exceeds the limit"],
    )]);
    let check = image("healthcheck: {test: [CMD, curl, x]}").spec.health.expect("containers have checks too");
    assert_eq!(check.probe, Probe::Command(vec!["curl".into(), "x".into()]));
}

#[test]
fn command_and_entrypoint_are_parsed_or_refused() {
    let cases: &[(&str, &[&str])] = &[
        ("command: sleep 5", &["sleep", "5"]),
        ("command: [sleep, '5']", &["sleep", "5"]),
        ("entrypoint: /bin/x -a\ncommand: [b, c d]", &["/bin/x", "-a", "b", "c d"]),
        ("entrypoint: [/bin/x]", &["/bin/x"]),
        ("command: sh -c 'a && b'", &["sh", "-c", "a && b"]),
        ("command: >\n  python -m\n  http.server", &["python", "-m", "http.server"]),
        ("command: [echo, $$HOME, '${N}']", &["echo", "$HOME", "3"]),
    ];
    for (body, expect) in cases {
        assert_eq!(argv(&service(body)), *expect, "{body}");
    }
    assert_matches!(image("command: []").spec.workload, Workload::Docker(i) if i.command == Some(vec![]));
    assert_matches!(image("command:").spec.workload, Workload::Docker(i) if i.command.is_none());
    check(&[
        ("command: \"a 'b\"", &["4:14: services.s.command: a ' is never closed"]),
        ("command: a\\", &["4:14: services.s.command: the command ends in a lone backslash"]),
        ("command: [a, 5, b]", &["4:18: services.s.command[1]: expected a string, found the number 5"]),
        ("command: {a: b}", &["4:14: services.s.command: expected a string or a list, found a mapping"]),
        ("command: 7", &["4:14: services.s.command: expected a string, found the number 7"]),
        ("command: \"a\\0b\"", &["4:14: services.s.command: the string contains a NUL"]),
    ]);
    check_text(&wrap("environment: {A: b}"), &["2:3: services.s: the service has neither an image nor a command"]);
    check_text(&wrap("command: ['', a]"), &["3:14: services.s.command: the name of the program is empty"]);
    check_text(&wrap("image: ''"), &["3:12: services.s.image: \"\" is not a valid image reference"]);
    check_text(&wrap("image: 'a b'"), &["3:12: services.s.image: \"a b\" is not a valid image reference"]);
    check_text(&wrap("image: 1.29"), &["3:12: services.s.image: expected a string, found the number 1.29"]);
    check_text(&wrap("image: [a]"), &["3:12: services.s.image: expected a string, found a list"]);
    check_text(
        &wrap("image:\ncommand: x\nvolumes: [/a]\nrestart: x"),
        &["3:5: services.s.image: 'image' is empty", "6:14: services.s.restart: \"x\" is not a valid restart policy"],
    );
    check_text("services:\n  s:\n", &["2:3: services.s: expected a mapping, found nothing"]);
}

#[test]
fn environment_is_parsed_or_refused() {
    let both =
        ["environment: {A: 1, B: x=y, C: true, LEVEL: , UNSET: }", "environment: [A=1, B=x=y, C=true, LEVEL, UNSET]"];
    for body in both {
        let found = image(body).spec.environment;
        let pairs: Vec<(&str, &str)> = found.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        assert_eq!(pairs, [("A", "1"), ("B", "x=y"), ("C", "true"), ("LEVEL", "debug")], "{body}");
    }
    assert_eq!(image("environment: ['A=']").spec.environment["A"], "");
    assert_eq!(image("environment: {A: '${EMPTY}'}").spec.environment["A"], "");
    check(&[
        ("environment:\n  A: [1]", &["5:10: services.s.environment.A: expected a string or number, found a list"]),
        ("environment: A=1", &["4:18: services.s.environment: expected a mapping or a list, found the string \"A=1\""]),
        ("environment: [=1]", &["4:19: services.s.environment[0]: \"\" is not a valid variable name"]),
        (
            "environment:\n  DUNLIN_NODE: a",
            &["5:7: services.s.environment.DUNLIN_NODE: DUNLIN_NODE is set by the node"],
        ),
        ("environment: [5]", &["4:19: services.s.environment[0]: expected a string, found the number 5"]),
    ]);
}

#[test]
fn health_checks_become_probes() {
    let probe = |body: &str| process(body).spec.health.map(|h| h.probe);
    let inside = |body: &str| image(body).spec.health.map(|h| h.probe);
    let command = |words: &[&str]| Some(Probe::Command(words.iter().map(ToString::to_string).collect()));
    assert_eq!(probe("healthcheck: {test: curl -f x || exit 1}"), command(&["/bin/sh", "-c", "curl -f x || exit 1"]));
    assert_eq!(probe("healthcheck: {test: [CMD, curl, x]}"), command(&["curl", "x"]));
    assert_eq!(probe("healthcheck: {test: [CMD-SHELL, 'a | b']}"), command(&["/bin/sh", "-c", "a | b"]));
    let words = "healthcheck: {test: [CMD-SHELL, 'a $$0', b, c]}";
    assert_eq!(inside(words), command(&["/bin/sh", "-c", "a $0", "b", "c"]), "as Docker does");
    assert!(parse_ok(&wrap(&format!("image: i\n{words}"))).warnings[0].what.contains("the other items as arguments"));
    assert_eq!(probe("healthcheck: {test: [NONE]}"), None);
    assert_eq!(probe("healthcheck: {disable: true}"), None);
    let times =
        process("healthcheck: {test: x, interval: 1m30s, timeout: 500ms, retries: 5, start_period: 0s}").spec.health;
    let times = times.expect("a check");
    assert_eq!((times.interval.as_secs(), times.timeout.as_millis(), times.retries), (90, 500, 5));
    let http = |port: &str| Some(Probe::Http { port: port.into(), path: "/".into() });
    assert_eq!(probe("ports: ['9090']\nx-dunlin: {healthcheck: {http: {path: /}}}"), http("http"));
    assert_eq!(probe("ports: ['90', '91']\nx-dunlin: {healthcheck: {http: {port: 91, path: /}}}"), http("91"));
    assert_eq!(inside("ports: ['8080:80']\nx-dunlin: {healthcheck: {http: {port: 80, path: /}}}"), http("http"));
    assert_eq!(probe("ports: ['22']\nx-dunlin: {healthcheck: {tcp: }}"), Some(Probe::Tcp { port: "22".into() }));
    assert_eq!(probe("ports: ['22']\nx-dunlin: {healthcheck: {tcp: {}}}"), Some(Probe::Tcp { port: "22".into() }));
    assert_eq!(inside("healthcheck: {disable: true}"), None);
}

#[test]
fn health_check_records_what_it_changes_in_that_of_the_image() {
    use dunlin_gossip::model::CheckOverrides;
    let read = |check: &str| {
        let project = parse_ok(&wrap(&format!("image: i\nhealthcheck: {check}")));
        assert_eq!(project.warnings, []);
        project.services.values().next().expect("a service").spec.check_overrides
    };
    let unchanged = CheckOverrides::default();
    assert_eq!(read("{disable: true}"), Some(CheckOverrides { disable: true, ..unchanged }));
    assert_eq!(
        read("{interval: 5s, retries: 9}"),
        Some(CheckOverrides { interval_ms: 5_000, retries: 9, ..unchanged })
    );
    assert_eq!(read("{test: x, interval: 30s}"), Some(CheckOverrides { interval_ms: 30_000, ..unchanged }));
    assert_eq!(read("{test: x, interval: 1s, timeout: 1s, retries: 1, start_period: 1s, start_interval: 1s}"), None);
    assert_eq!(read("{disable: false}"), None);
}

#[test]
fn invalid_health_check_is_refused() {
    check_process(&[
        (
            "healthcheck: {test: [curl, x]}",
            &["4:25: services.s.healthcheck.test: a test must start with CMD, CMD-SHELL or NONE"],
        ),
        ("healthcheck: {test: [CMD]}", &["4:25: services.s.healthcheck.test: the command of the test is missing"]),
        (
            "healthcheck: {test: [CMD-SHELL]}",
            &["4:25: services.s.healthcheck.test: the command of the test is missing"],
        ),
        (
            "healthcheck: {test: x, interval: 5}",
            &["4:38: services.s.healthcheck.interval: expected a duration, found the number 5"],
        ),
        (
            "healthcheck: {test: x, interval: 5us}",
            &["4:38: services.s.healthcheck.interval: the duration is shorter than 1ms"],
        ),
        (
            "healthcheck: {test: x, timeout: 1y}",
            &["4:37: services.s.healthcheck.timeout: expected a duration, found the string"],
        ),
        ("healthcheck: {test: x, retries: many}", &["4:37: services.s.healthcheck.retries: expected a whole number"]),
        ("healthcheck: {disable: maybe}", &["4:28: services.s.healthcheck.disable: expected a boolean"]),
        ("healthcheck: {test: x, start_interval: 1}", &["4:44: services.s.healthcheck.start_interval: expected"]),
        ("x-dunlin: {healthcheck: {tcp: {}}}", &["4:35: services.s.x-dunlin.healthcheck.tcp: the check needs a port"]),
        (
            "x-dunlin: {healthcheck: {}}",
            &["4:29: services.s.x-dunlin.healthcheck: the health check needs 'http' or 'tcp'"],
        ),
        (
            "ports: [1, 2]\nx-dunlin: {healthcheck: {tcp: {}}}",
            &["5:35: services.s.x-dunlin.healthcheck.tcp: the service has several"],
        ),
        (
            "ports: [1]\nx-dunlin: {healthcheck: {tcp: {port: x}}}",
            &["5:42: services.s.x-dunlin.healthcheck.tcp.port: the service has no port \"x\""],
        ),
        (
            "ports: [1]\nx-dunlin: {healthcheck: {tcp: , http: {path: /}}}",
            &["5:30: services.s.x-dunlin.healthcheck.tcp: 'http' and 'tcp'"],
        ),
        (
            "ports: [1]\nx-dunlin: {healthcheck: {http: {path: a}}}",
            &["5:43: services.s.x-dunlin.healthcheck.http.path: \"a\" is not a valid path"],
        ),
        (
            "ports: [1]\nx-dunlin: {healthcheck: {http: {}}}",
            &["5:36: services.s.x-dunlin.healthcheck.http: the HTTP check has no 'path'"],
        ),
        (
            "ports: [1]\nhealthcheck: {test: x}\nx-dunlin: {healthcheck: {tcp: {}}}",
            &["6:29: services.s.x-dunlin.healthcheck: the service has two"],
        ),
        (
            "x-dunlin: {healthcheck: {test: x}}",
            &[
                "4:29: services.s.x-dunlin.healthcheck: the health check needs",
                "4:30: services.s.x-dunlin.healthcheck.test: 'test' is not allowed",
            ],
        ),
    ]);
}

#[test]
fn restart_and_stop_keys_are_parsed_or_refused() {
    use RestartCondition::{Any, None as Never, OnFailure};
    let cases = [
        ("restart: no", Never, None),
        ("restart: \"no\"", Never, None),
        ("restart: always", Any, None),
        ("restart: unless-stopped", Any, None),
        ("restart: on-failure", OnFailure, None),
        ("restart: on-failure:4", OnFailure, Some(4)),
        ("restart: on-failure:0", OnFailure, None),
        ("deploy: {restart_policy: {condition: none}}", Never, None),
        ("deploy: {restart_policy: {condition: 'no'}}", Never, None),
        ("deploy: {restart_policy: {condition: always}}", Any, None),
        ("restart: always\ndeploy: {restart_policy: {condition: unless-stopped}}", Any, None),
        ("deploy: {restart_policy: {condition: any, max_attempts: 2}}", Any, Some(2)),
        ("restart: on-failure\ndeploy: {restart_policy: {max_attempts: 2}}", OnFailure, Some(2)),
        ("restart: always\ndeploy: {restart_policy: {condition: any}}", Any, None),
    ];
    for (body, condition, attempts) in cases {
        let found = image(body).spec.restart;
        assert_eq!((found.condition, found.max_attempts), (condition, attempts), "{body}");
        assert_eq!(parse_ok(&wrap(&format!("image: i\n{body}"))).warnings, [], "{body}");
    }
    let both = parse_ok(&wrap("image: i\nrestart: on-failure:4\ndeploy: {restart_policy: {condition: any}}"));
    let found = &both.services.values().next().expect("one service").spec.restart;
    assert_eq!((found.condition, found.max_attempts), (Any, None), "the policy of 'deploy' wins");
    assert!(both.warnings[0].to_string().starts_with("f:5:42: services.s.deploy.restart_policy.condition: 'restart'"));
    let stop = |body: &str| image(body).spec.stop.signal;
    let signals = ["SIGINT", "INT", "sigint", "2"].map(|s| stop(&format!("stop_signal: {s}")));
    assert!(signals.iter().all(|s| s == "SIGINT"), "{signals:?}");
    check(&[
        ("restart: sometimes", &["4:14: services.s.restart: \"sometimes\" is not a valid restart policy"]),
        ("restart: on-failure:x", &["4:14: services.s.restart: \"on-failure:x\" is not a valid restart policy"]),
        ("restart: true", &["4:14: services.s.restart: expected a string, found the boolean true"]),
        (
            "deploy: {restart_policy: {condition: never}}",
            &["4:42: services.s.deploy.restart_policy.condition: \"never\" is not a valid condition"],
        ),
        ("stop_signal: SIGNONE", &["4:18: services.s.stop_signal: there is no signal \"SIGNONE\""]),
        ("stop_signal: 0", &["4:18: services.s.stop_signal: there is no signal \"0\""]),
        ("stop_grace_period: 10", &["4:24: services.s.stop_grace_period: expected a duration, found the number 10"]),
        ("stop_grace_period: 9999999h", &["4:24: services.s.stop_grace_period: 9999999h is longer than a year"]),
    ]);
}

#[test]
fn service_and_deploy_labels_merge_into_one_set() {
    let labels = |body: &str| image(body).spec.labels.clone().into_iter().collect::<Vec<_>>();
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let both = [pair("com.example.a", "1"), pair("primary", ""), pair("version", "2")];
    assert_eq!(labels("labels: {version: 2, primary: }\ndeploy: {labels: [com.example.a=1, version=2]}"), both);
    assert_eq!(labels("labels: [primary, version=2, com.example.a=1]"), both);
    assert_eq!(image("labels: {}").spec, image("").spec, "empty labels do not change the revision");
    assert_eq!(labels("labels: [pre-start-for=web]"), [pair("pre-start-for", "web")]);
    let protocols = |last: usize| format!("h2, {}", "x".repeat(last));
    let alpn = |last: usize| format!("labels: {{dns-alpn: '{}'}}", protocols(last));
    assert_eq!(labels(&alpn(255)), [pair("dns-alpn", &protocols(255))]);
    check(&[
        ("labels: 1", &["4:13: services.s.labels: expected a mapping or a list, found the number 1"]),
        ("labels: ['=a']", &["4:14: services.s.labels[0]: \"\" is not a valid label name"]),
        ("labels: {dunlin.node: a}", &["4:14: services.s.labels.dunlin.node: dunlin.node is set by the node"]),
        ("labels: [dunlin-healthcheck=a]", &["4:14: services.s.labels[0]: dunlin-healthcheck is reserved"]),
        ("labels: [dunlin-guessed-port=true]", &["4:14: services.s.labels[0]: dunlin-guessed-port is reserved"]),
        ("labels: [dunlin-port-variable=false]", &["4:14: services.s.labels[0]: dunlin-port-variable is reserved"]),
        ("labels: [pre-start-for=00000000000000ab]", &["4:14: services.s.labels[0]: pre-start-for with 16 hex"]),
        ("labels: {dns-weight: some}", &["4:14: services.s.labels.dns-weight: \"some\" is not a valid dns-weight"]),
        ("labels: {dns-alpn: 'h2,,h3'}", &["4:14: services.s.labels.dns-alpn: \"h2,,h3\" is not a valid dns-alpn"]),
        ("labels: ['dns-alpn=h2,']", &["4:14: services.s.labels[0]: \"h2,\" is not a valid dns-alpn"]),
        (alpn(256).as_str(), &["4:14: services.s.labels.dns-alpn: \"h2, xxx"]),
    ]);
}

#[test]
fn autoscale_starts_at_its_minimum_and_is_refused_where_it_cannot_work() {
    let service = image("x-dunlin: {autoscale: {min: 2, max: 9, cpu: 60 %}}\ncpus: 0.5");
    assert_eq!(service.mode.count(), Some(2));
    assert_eq!(service.spec.autoscale.unwrap().target_milli(service.spec.reservation.cpu_milli), 300);
    check(&[(
        "x-dunlin: {autoscale: {min: 2, max: 9, cpu: 60%}, canary: {count: 2}}\ncpus: 1",
        &["4:27: services.s.x-dunlin.autoscale: 'min' must be above"],
    )]);
    for (setting, rest, error) in [
        ("cpu: 60%", "", "4:27: services.s.x-dunlin.autoscale: 'autoscale' needs 'max'"),
        ("max: 2", "", "4:27: services.s.x-dunlin.autoscale: 'autoscale' needs either"),
        ("max: 2, min: 3, cpu: 1%", "", "4:33: services.s.x-dunlin.autoscale.max: "),
        ("max: 2, cpu: 0.6", "", "4:41: services.s.x-dunlin.autoscale.cpu: expected a percentage"),
        ("max: 2, cpu: 60%", "", "4:27: services.s.x-dunlin.autoscale: 'autoscale.cpu' is a share"),
        ("max: 2, cpu: 95%", "cpus: 1", "4:27: services.s.x-dunlin.autoscale: the CPU limit keeps"),
        ("max: 2, requests: 5", "", "4:27: services.s.x-dunlin.autoscale: 'autoscale.requests' needs"),
        ("max: 2, requests: 5", "deploy: {mode: global}", "4:27: services.s.x-dunlin.autoscale: a job or a global"),
    ] {
        check(&[(&format!("x-dunlin: {{autoscale: {{{setting}}}}}\n{rest}"), &[error])]);
    }
}

#[test]
fn copy_pause_is_a_duration_within_limits() {
    assert_eq!(image("x-dunlin: {copy_pause: 20s}").spec.copy_pause.map(|pause| pause.as_secs()), Some(20));
    check(&[
        ("x-dunlin: {copy_pause: 21s}", &["4:28: services.s.x-dunlin.copy_pause: the pause is out of range"]),
        ("x-dunlin: {copy_pause: 500ms}", &["4:28: services.s.x-dunlin.copy_pause: the pause is out of range"]),
    ]);
}

#[test]
fn dns_ttl_is_whole_seconds_up_to_limit() {
    let ttl = |text: &str| image(&format!("x-dunlin: {{dns_ttl: {text}}}")).spec.naming.ttl;
    assert_eq!(["0", "0s", "5s", "58s"].map(ttl), [0, 0, 5, 58]);
    assert_eq!(image("x-dunlin: {dns_ttl: 1s}").spec, image("").spec, "the default does not change the revision");
    check(&[
        ("x-dunlin: {dns_ttl: 5}", &["4:25: services.s.x-dunlin.dns_ttl: expected a duration, found the number 5"]),
        ("x-dunlin: {dns_ttl: long}", &["4:25: services.s.x-dunlin.dns_ttl: expected a duration, found the string"]),
        ("x-dunlin: {dns_ttl: 1500ms}", &["4:25: services.s.x-dunlin.dns_ttl: DNS counts a TTL in whole seconds"]),
        ("x-dunlin: {dns_ttl: 59s}", &["4:25: services.s.x-dunlin.dns_ttl: the TTL is above 58s"]),
        ("x-dunlin: {dns_ttl: 58.5s}", &["4:25: services.s.x-dunlin.dns_ttl: the TTL is above 58s"]),
        ("deploy: {dns_ttl: 5s}", &["4:14: services.s.deploy.dns_ttl: 'deploy' has no key 'dns_ttl'"]),
    ]);
}

/// The lists are what `docker compose config` of version 2.40 changes and keeps.
#[test]
fn variables_that_compose_would_rewrite_are_listed() {
    let count_warnings = |value: &str| {
        let variables = format!("{{A: {value}, B: {value}}}");
        let list = "c: {image: i, environment: [C=True]}";
        parse_ok(&format!("services: {{a: {{image: i, environment: {variables}}}, {list}}}")).unquoted.len()
    };
    for value in "True FALSE 1.10 1.0 1. .5 +5 -0 010 0x1F 1e3 1_000 1000000.5 0.00001 .inf".split(' ') {
        assert_eq!(count_warnings(value), 2, "{value}");
    }
    for value in "true tRue yes 'True' '1.10' 0 -5 1.5 0.0001 1.2.3 12345678901234567890".split(' ') {
        assert_eq!(count_warnings(value), 0, "{value}");
    }
}

#[test]
fn stated_sigterm_differs_from_the_default_only_for_a_container() {
    for name in ["SIGTERM", "TERM", "15"] {
        assert_eq!(image(&format!("stop_signal: {name}")).spec.stop.signal, "TERM");
        assert_eq!(process(&format!("stop_signal: {name}")).spec.stop.signal, "SIGTERM");
    }
    assert_eq!(image("").spec.stop.signal, "SIGTERM");
}
