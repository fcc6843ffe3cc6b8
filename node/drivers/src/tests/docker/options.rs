//! Tests that a spec's container options take effect inside the container.

use std::assert_matches;
use std::collections::BTreeMap;

use dunlin_core::contract::{Exit, StartFailure};
use dunlin_gossip::model::{AllocId, ContainerOption, HostDevice, Logging, Ulimit, Workload};
use dunlin_test_host::engine::docker;

use super::host::{Host, free_port, get, http, image};

/// A script that prints the container's settings from inside.
const REPORT_SCRIPT: &str = "grep -E '^(Uid|Gid|Groups|CapBnd|NoNewPrivs):' /proc/self/status
cat /proc/sys/kernel/hostname /proc/sys/net/core/somaxconn /proc/self/oom_score_adj /proc/1/comm
grep 'open files' /proc/self/limits
grep -E ' (/run|/dev/shm) ' /proc/mounts
grep peer /etc/hosts
touch /x
touch /run/x && ls -1 /run/x /dev/mine
[ -t 1 ] && echo terminal";

#[tokio::test]
async fn container_options_take_effect() {
    let Some(image) = image("container_options_take_effect", &[]) else { return };
    let mut host = Host::new().await;
    let pair = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let texts = |text: &str| vec![text.to_owned()];
    let mut spec = host.spec(1, &image.name, REPORT_SCRIPT);
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![
        ContainerOption::User("1234:5".into()),
        ContainerOption::Hostname("box".into()),
        ContainerOption::CapAdd(texts("NET_ADMIN")),
        ContainerOption::CapDrop(texts("ALL")),
        ContainerOption::ReadOnly,
        ContainerOption::Init(true),
        ContainerOption::Tmpfs(pair("/run", "size=1m")),
        ContainerOption::ShmSize(2 << 20),
        ContainerOption::Ulimits(BTreeMap::from([("nofile".to_owned(), Ulimit { soft: 100, hard: 200 })])),
        ContainerOption::Sysctls(pair("net.core.somaxconn", "99")),
        ContainerOption::GroupAdd(texts("77")),
        ContainerOption::SecurityOpt(texts("no-new-privileges")),
        ContainerOption::ExtraHosts(texts("peer:10.9.8.7")),
        ContainerOption::Devices(vec![HostDevice {
            source: "/dev/null".into(),
            target: "/dev/mine".into(),
            permissions: "rw".into(),
        }]),
        ContainerOption::OomScoreAdj(500),
        ContainerOption::Tty,
        ContainerOption::StdinOpen,
    ];
    host.run(spec).await;
    assert_eq!(host.exit(1).await, Exit::Code(0));
    let log = host.log(None).await;
    let lines: Vec<String> = log.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let has = |start: &str| assert!(lines.iter().any(|line| line.starts_with(start)), "no {start:?} in\n{log}");
    for start in [
        "Uid: 1234 1234",
        "Gid: 5 5",
        "Groups: 5 77",
        "CapBnd: 0000000000001000",
        "NoNewPrivs: 1",
        "box",
        "99",
        "500",
        "docker-init",
        "Max open files 100 200",
        "shm /dev/shm tmpfs rw,nosuid,nodev,noexec,relatime,size=2048k",
        "tmpfs /run tmpfs",
        "10.9.8.7 peer",
        "touch: /x: Read-only file system",
        "/run/x",
        "/dev/mine",
        "terminal",
    ] {
        has(start);
    }
    host.forget();
    host.no_containers().await;
}

#[tokio::test]
async fn container_can_use_host_network() {
    let Some(image) = image("container_can_use_host_network", &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    let port = free_port();
    let script = format!("cat /etc/resolv.conf > index.html; exec httpd -f -p {port}");
    let mut web = host.spec(1, &image.name, &script);
    let Workload::Docker(container) = &mut web.workload else { panic!("no container") };
    container.options = vec![ContainerOption::HostNetwork];
    web.ports = vec![http(port, port)];
    host.run(web.clone()).await;
    assert!(get(port).contains("nameserver 172.17.0.1"), "it uses the node's name server");
    let mode = docker(&["inspect", "--format", "{{.HostConfig.NetworkMode}}", &host.containers()[0]]);
    assert_eq!(mode.unwrap(), "host");

    web.alloc = AllocId(host.alloc().0 ^ 1);
    host.start(web);
    assert_matches!(host.failure().await, StartFailure::PortTaken(taken, _) if taken == port);
    host.forget();
    assert_eq!(host.exit(1).await, Exit::Code(137));
    host.no_containers().await;
}

#[tokio::test]
async fn logging_options_reach_engine() {
    let Some(image) = image("logging_options_reach_engine", &[]) else { return };
    let mut host = Host::new().await;
    for (attempt, driver, size) in [(1, None, "1m"), (2, Some("none"), "")] {
        let mut spec = host.spec(attempt, &image.name, &format!("echo {attempt}"));
        let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
        let options = [("max-size", size)].into_iter().filter(|(_, size)| !size.is_empty());
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        container.options = vec![ContainerOption::Logging(Logging { driver: driver.map(str::to_owned), options })];
        host.run(spec).await;
        assert_eq!(host.exit(attempt).await, Exit::Code(0));
        if driver.is_none() {
            let format = "{{.HostConfig.LogConfig.Type}} {{.HostConfig.LogConfig.Config}}";
            let inspected = docker(&["inspect", "--format", format, &host.containers()[0]]);
            assert_eq!(inspected.unwrap(), "json-file map[max-file:2 max-size:1m]");
        }
    }
    let log = host.log(None).await;
    assert!(log.starts_with("this output cannot be shown: "), "{log}");
    host.forget();
    host.no_containers().await;
}

#[tokio::test]
async fn missing_device_fails_start() {
    let Some(image) = image("missing_device_fails_start", &[]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, "");
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    let lacking = || "/dev/no-such-device".to_owned();
    let device = HostDevice { source: lacking(), target: lacking(), permissions: "rwm".into() };
    container.options = vec![ContainerOption::Devices(vec![device])];
    host.start(spec);
    match host.failure().await {
        StartFailure::Other(output) => assert!(output.contains("no-such-device"), "{output}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(host.containers(), [""; 0]);
}
