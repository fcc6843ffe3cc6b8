//! The rules of the comparison. The end-to-end tests of `move-in` have containers that Compose has created.

use std::time::Duration;

use dunlin_gossip::model::{CheckOverrides, HealthCheck, Mode, PortSpec, Protocol, ServiceName, ServiceSpec, Workload};

use super::*;

fn service(options: Vec<ContainerOption>) -> Service {
    let image = Image { image: "db".into(), entrypoint: None, command: None, working_dir: None, options };
    let mut spec = ServiceSpec::bare(Workload::Docker(image));
    spec.restart.condition = RestartCondition::None;
    Service { mode: Mode::Replicated(1), spec }
}

fn compare(service: &Service, sample: &Value, running: &Value) -> Vec<String> {
    let wanted = Wanted::new(&StackName::new("shop").unwrap(), service, service.spec.workload.image().unwrap());
    let is_peer = |id: &str, peer: &Peer| matches!(peer, Peer::Service(name) if name.as_str() == id);
    let differences = wanted.compare(sample, running, &is_peer);
    differences.iter().map(|it| it.to_string().replace("differs from the file in ", "")).collect()
}

#[test]
fn differences_name_settings_without_their_values() {
    let sample = json!({"Config": {"Env": ["PASSWORD", "A=1"], "Cmd": ["a", "b"]}});
    let running = json!({
        "Config": {"Env": ["A=1", "PASSWORD=secret"], "Cmd": ["b", "a"], "Labels": {"auth": "secret"}},
        "HostConfig": {"CapDrop": ["ALL"], "Tmpfs": {"/run": ""}, "FieldOfLaterEngine": 1},
    });
    assert_eq!(
        compare(&service(Vec::new()), &sample, &running),
        ["cap_drop", "command", "field_of_later_engine", "label auth", "tmpfs", "variable PASSWORD"]
    );
}

#[test]
fn other_spellings_and_defaults_of_older_engines_are_no_difference() {
    let sample = json!({
        "Config": {"Hostname": "0123456789ab", "StopSignal": "SIGINT", "Labels": {"enable": "true"}},
        "HostConfig": {
            "CapAdd": ["CHOWN", "NET_ADMIN"], "CpuPeriod": 100_000, "CpuQuota": 30_000, "NanoCpus": 0,
            "SecurityOpt": ["no-new-privileges", "seccomp={\n\"a\": 1}"], "MaskedPaths": ["/a", "/b"],
            "CgroupnsMode": "private", "IpcMode": "private", "Runtime": "nvidia", "LogConfig": {"Type": "local"},
        },
    });
    let running = json!({
        "Config": {
            "Hostname": "ba9876543210", "StopSignal": "2", "Labels": {"enable": "True"},
            "Env": ["affinity:container==1"],
        },
        "HostConfig": {
            "CapAdd": ["CAP_NET_ADMIN", "chown"], "CpuQuota": 0, "NanoCpus": 300_000_011, "OomKillDisable": false,
            "SecurityOpt": ["seccomp:{\"a\":1}", "no-new-privileges:true"], "MaskedPaths": ["/a"],
            "CgroupnsMode": "host", "IpcMode": "shareable", "Runtime": "runc", "LogConfig": {"Type": "json-file"},
        },
    });
    assert_eq!(compare(&service(Vec::new()), &sample, &running), [""; 0]);
}

#[test]
fn template_differs_although_both_have_its_text() {
    let container = json!({"Config": {"Env": ["SLOT={{.Task.Slot}}"]}});
    let differences = compare(&service(vec![ContainerOption::Templates]), &container, &container);
    assert!(differences.concat().starts_with("templates"), "{differences:?}");
}

#[test]
fn restart_policy_differs_in_either_direction() {
    let with_policy = |name: &str| json!({"HostConfig": {"RestartPolicy": {"Name": name}}});
    let mut service = service(Vec::new());
    assert_eq!(compare(&service, &json!({}), &with_policy("always")), ["restart"]);

    service.spec.restart.condition = RestartCondition::Any;
    assert_eq!(compare(&service, &json!({}), &with_policy("unless-stopped")), [""; 0]);
    assert_eq!(compare(&service, &json!({}), &with_policy("no")), ["restart"]);
}

#[test]
fn port_differs_if_it_leaves_its_address() {
    let mut service = service(Vec::new());
    let port = PortSpec { name: "http".into(), target: Some(80), published: Some(8080), protocol: Protocol::Tcp };
    service.spec.ports.push(port);
    let running = json!({"HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]}}});
    let expected = "publishes 127.0.0.1:8080:80, and the file has 0.0.0.0:8080:80";
    assert_eq!(compare(&service, &json!({}), &running), [expected]);

    service.spec.local_ports.push(0);
    assert_eq!(compare(&service, &json!({}), &running), [""; 0]);
}

#[test]
fn namespace_differs_unless_it_has_the_same_owner() {
    let in_network = |mode: &str| json!({"HostConfig": {"NetworkMode": mode}});
    let sample = in_network("bridge");
    let joining = service(vec![ContainerOption::NetworkOf(Peer::Service(ServiceName::new("vpn").unwrap()))]);
    assert_eq!(compare(&joining, &sample, &in_network("container:vpn")), [""; 0]);
    assert_eq!(compare(&joining, &sample, &in_network("container:other")), ["network_mode"]);
    assert_eq!(compare(&service(Vec::new()), &sample, &in_network("container:vpn")), ["network_mode"]);
    assert_eq!(compare(&service(Vec::new()), &sample, &in_network("shop_default")), [""; 0]);
}

#[test]
fn check_may_inherit_only_the_times_that_the_file_omits() {
    let with_check = |line: &str, seconds: u64| {
        let check = json!({"Test": ["CMD-SHELL", line], "Interval": seconds * 1_000_000_000});
        json!({"Config": {"Healthcheck": check}})
    };
    let mut service = service(Vec::new());
    let check = HealthCheck {
        probe: Probe::Command(["/bin/sh", "-c", "own"].map(String::from).into()),
        interval: Duration::from_secs(30),
        timeout: Duration::from_secs(30),
        retries: 3,
        start_period: Duration::ZERO,
    };
    service.spec.health = Some(check);
    service.spec.check_overrides = Some(CheckOverrides::default());
    let sample = with_check("of image", 5);
    assert_eq!(compare(&service, &sample, &with_check("own", 5)), [""; 0]);
    assert_eq!(compare(&service, &sample, &with_check("own", 6)), ["healthcheck"]);
    assert_eq!(compare(&service, &sample, &with_check("other", 5)), ["healthcheck"]);

    service.spec.check_overrides = Some(CheckOverrides { interval_ms: 30_000, ..CheckOverrides::default() });
    assert_eq!(compare(&service, &sample, &with_check("own", 30)), [""; 0]);
    assert_eq!(compare(&service, &sample, &with_check("own", 5)), ["healthcheck"]);
}

#[test]
fn stated_sigterm_replaces_the_signal_of_the_image() {
    let with_signal = |name: &str| json!({"Config": {"StopSignal": name}});
    let mut service = service(Vec::new());
    assert_eq!(compare(&service, &with_signal("SIGQUIT"), &with_signal("SIGTERM")), ["stop_signal"]);

    service.spec.stop.signal = "TERM".into();
    let wanted = Wanted::new(&StackName::new("shop").unwrap(), &service, service.spec.workload.image().unwrap());
    assert_eq!(wanted.request_sample("id")["StopSignal"], "TERM");
    assert_eq!(compare(&service, &with_signal("TERM"), &with_signal("SIGTERM")), [""; 0]);
    assert_eq!(compare(&service, &with_signal("TERM"), &with_signal("SIGQUIT")), ["stop_signal"]);
}
