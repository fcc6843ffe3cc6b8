//! Tests the Compose keys that need driver logic beyond one API field: DNS, hooks, peers and limits.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_core::contract::{DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_gossip::model::{
    AllocId, ContainerOption, Content, CpuScheduling, EngineDevices, Hook, Mount, MountSource, Peer, ServiceName,
    Volume, VolumesFrom, Workload,
};
use dunlin_test_host::engine::{containers, docker};
use dunlin_test_host::wait::until_true;

use super::compose::name_of;
use super::host::{Host, TIMEOUT, collect, free_port, get, http, image};
use crate::LogQuery;

const LOOP_SCRIPT: &str = "trap 'echo signal; exit 0' TERM; echo ready; while :; do sleep 0.05; done";

fn with(mut spec: StartSpec, options: Vec<ContainerOption>) -> StartSpec {
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = options;
    spec
}

/// The newest container of the fixture's default allocation.
fn newest(host: &Host) -> String {
    containers(&format!("dunlin.alloc={}", host.alloc())).remove(0)
}

fn inspect(host: &Host, format: &str) -> String {
    docker(&["inspect", "--format", format, &newest(host)]).unwrap()
}

fn inside(host: &Host, script: &str) -> String {
    docker(&["exec", &newest(host), "sh", "-c", script]).unwrap()
}

fn hook(script: &str) -> Hook {
    Hook { command: ["sh", "-c", script].map(String::from).into(), ..Hook::default() }
}

fn peer() -> Peer {
    Peer::Service(ServiceName::new("peer").unwrap())
}

/// A second allocation whose peer is the fixture's default allocation.
fn user_of_peer(host: &Host, spec: StartSpec) -> StartSpec {
    let peers = [(ServiceName::new("peer").unwrap(), host.alloc())].into();
    StartSpec { alloc: AllocId(host.alloc().0 ^ 1), peers, ..spec }
}

#[tokio::test]
async fn dns_keys_reach_the_resolver_file_and_the_server_also_after_an_agent_restart() {
    let test = "dns_keys_reach_the_resolver_file_and_the_server_also_after_an_agent_restart";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    host.resolvers.set_second_server(Some([192, 0, 2, 7].into()));
    let options = vec![
        ContainerOption::DnsServers(vec![[192, 0, 2, 53].into(), [127, 0, 0, 1].into()]),
        ContainerOption::DnsSearch(vec!["corp.example".into()]),
        ContainerOption::DnsOptions(vec!["timeout:5".into(), "use-vc".into()]),
    ];
    host.run(with(host.spec(1, &image.name, LOOP_SCRIPT), options)).await;
    let expected = "nameserver 172.17.0.1\nsearch t.dunlin.internal corp.example\noptions ndots:1 timeout:5 use-vc";
    assert_eq!(inside(&host, "cat /etc/resolv.conf").trim(), expected);

    let address: IpAddr = inspect(&host, "{{.NetworkSettings.Networks.bridge.IPAddress}}").parse().unwrap();
    let servers = Some(vec![SocketAddr::from(([192, 0, 2, 53], 53)), SocketAddr::new(address, 53)]);
    until_true("its servers", TIMEOUT, async || host.resolvers.clients().servers_of(address) == servers).await;
    host = host.restart(async || {}).await;
    host.adopted().await;
    until_true("its servers again", TIMEOUT, async || host.resolvers.clients().servers_of(address) == servers).await;

    host.forget();
    host.exit(1).await;
    until_true("its entry to go", TIMEOUT, async || host.resolvers.clients().servers_of(address).is_none()).await;
}

#[tokio::test]
async fn dns_goes_to_the_engine_where_the_node_has_no_server() {
    let Some(image) = image("dns_goes_to_the_engine_where_the_node_has_no_server", &[]) else { return };
    let mut host = Host::new().await;
    let options = vec![ContainerOption::DnsServers(vec![[192, 0, 2, 53].into()])];
    host.run(with(host.spec(1, &image.name, "cat /etc/resolv.conf"), options)).await;
    host.exit(1).await;
    assert!(host.log(None).await.contains("nameserver 192.0.2.53"));
}

#[tokio::test]
async fn resolver_file_that_the_container_has_changed_is_left_alone() {
    let Some(image) = image("resolver_file_that_the_container_has_changed_is_left_alone", &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    let script = "echo nameserver 127.0.0.1 > /etc/resolv.conf; trap 'cat /etc/resolv.conf; exit 0' TERM; echo ready
                  while :; do sleep 0.05; done";
    host.run(host.spec(1, &image.name, script)).await;
    host.wait_for_log("ready").await;
    host.resolvers.set_second_server(Some([192, 0, 2, 7].into()));
    // The probe's round trip lets the allocation's task see the new server before the stop.
    host.probe("true", TIMEOUT).await;
    host.stop("SIGTERM", TIMEOUT);
    host.exit(1).await;
    assert_eq!(host.log(None).await, "ready\nnameserver 127.0.0.1\n");
}

#[tokio::test]
async fn hooks_run_after_the_start_and_before_the_signal_also_after_an_agent_restart() {
    let test = "hooks_run_after_the_start_and_before_the_signal_also_after_an_agent_restart";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    let first = Hook {
        user: Some("1234".into()),
        working_dir: Some("/bin".into()),
        environment: [("A".into(), Content("b".into()))].into(),
        ..hook("echo $(id -u) $PWD $A $GREETING > /dev/shm/hooks")
    };
    let options = vec![
        ContainerOption::PostStart(vec![first, hook("cp /dev/shm/hooks /tmp/second")]),
        ContainerOption::PreStop(vec![hook("exit 1"), hook("echo hook > /proc/1/fd/1")]),
    ];
    host.run(with(host.spec(1, &image.name, LOOP_SCRIPT), options)).await;
    assert_eq!(inside(&host, "cat /tmp/second"), "1234 /bin b hello");
    host.wait_for_log("ready").await;

    host = host.restart(async || {}).await;
    host.adopted().await;
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(0));
    assert_eq!(host.log(None).await, "ready\nhook\nsignal\n");
}

#[tokio::test]
async fn failed_post_start_fails_the_start_with_its_output() {
    let Some(image) = image("failed_post_start_fails_the_start_with_its_output", &[]) else { return };
    let mut host = Host::new().await;
    let options = vec![ContainerOption::PostStart(vec![hook("true"), hook("echo no luck; exit 3")])];
    host.start(with(host.spec(1, &image.name, LOOP_SCRIPT), options));
    let StartFailure::Other(output) = host.failure().await else { panic!("another failure") };
    assert!(output.starts_with("post_start[1]: the command exited with code 3: no luck"), "{output}");
    assert_eq!(host.containers(), [""; 0]);
}

#[tokio::test]
async fn pre_stop_that_hangs_does_not_prevent_the_stop() {
    let Some(image) = image("pre_stop_that_hangs_does_not_prevent_the_stop", &[]) else { return };
    let mut host = Host::new().await;
    let options = vec![ContainerOption::PreStop(vec![hook("sleep 1000")])];
    host.run(with(host.spec(1, &image.name, "sleep 1000"), options)).await;
    host.stop("SIGTERM", Duration::from_millis(300));
    assert_eq!(host.exit(1).await, Exit::Code(137));
}

#[tokio::test]
async fn container_joins_the_namespaces_of_its_peer_and_serves_the_peer_s_port() {
    let test = "container_joins_the_namespaces_of_its_peer_and_serves_the_peer_s_port";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    let port = free_port();
    let first = with(host.spec(1, &image.name, LOOP_SCRIPT), vec![ContainerOption::IpcMode("shareable".into())]);
    host.run(StartSpec { ports: vec![http(80, port)], ..first }).await;

    let look = "for kind in net pid ipc; do readlink /proc/self/ns/$kind; done; grep nameserver /etc/resolv.conf";
    let options =
        vec![ContainerOption::NetworkOf(peer()), ContainerOption::PidOf(peer()), ContainerOption::IpcOf(peer())];
    let second = host.spec(1, &image.name, &format!("({look}) > index.html; exec httpd -f -p 80"));
    host.run(user_of_peer(&host, with(second, options))).await;
    let served = get(port);
    let of_peer = inside(&host, look);
    assert!(served.contains(&of_peer) && of_peer.ends_with("172.17.0.1"), "{served}\n{of_peer}");
}

#[tokio::test]
async fn volumes_from_shares_anonymous_volumes_which_a_restart_of_the_peer_keeps() {
    let test = "volumes_from_shares_anonymous_volumes_which_a_restart_of_the_peer_keeps";
    let Some(image) = image(test, &["VOLUME /image"]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    let mount = Mount { target: "/file".into(), read_only: false, source: MountSource::Volume(Volume::default()) };
    let options = vec![ContainerOption::Mounts(vec![mount]), ContainerOption::SharesVolumes];
    for attempt in 1..=3 {
        let script = format!("echo -n {attempt} | tee -a /file/runs >> /image/runs");
        host.run(with(host.spec(attempt, &image.name, &script), options.clone())).await;
        assert_eq!(host.exit(attempt).await, Exit::Code(0));
    }

    let reader = host.spec(1, &image.name, "cat /file/runs /image/runs; touch /file/x");
    let source = VolumesFrom { peer: peer(), read_only: true };
    let reader = user_of_peer(&host, with(reader, vec![ContainerOption::VolumesFrom(vec![source])]));
    host.run(reader.clone()).await;
    assert_eq!(host.exit(1).await, Exit::Code(1));
    let log = collect(host.drivers.logs(reader.alloc, LogQuery::default())).await;
    assert!(log.contains("123123") && log.contains("Read-only file system"), "{log}");
}

#[tokio::test]
async fn container_that_is_only_created_lends_its_volumes_also_after_an_agent_restart() {
    let test = "container_that_is_only_created_lends_its_volumes_also_after_an_agent_restart";
    let Some(image) = image(test, &["VOLUME /image"]) else { return };
    let mut host = Host::new().await;
    let seed = with(host.spec(1, &image.name, "touch /image/seed"), vec![ContainerOption::SharesVolumes]);
    host.start(StartSpec { creates_only: true, ..seed });
    assert_eq!(host.event().await, DriverEvent::Created { alloc: host.alloc(), attempt: 1 });
    let mut host = host.restart(async || {}).await;
    assert_eq!(host.adopted().await.len(), 1);

    let reader = host.spec(1, &image.name, "grep -q ' /image ro' /proc/self/mountinfo && ! test -e /image/seed");
    let source = VolumesFrom { peer: peer(), read_only: true };
    let reader = user_of_peer(&host, with(reader, vec![ContainerOption::VolumesFrom(vec![source])]));
    host.run(reader).await;
    assert_eq!(host.exit(1).await, Exit::Code(0));
}

#[tokio::test]
async fn container_without_network_has_only_loopback_and_a_named_container_can_be_joined() {
    let test = "container_without_network_has_only_loopback_and_a_named_container_can_be_joined";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    host.run(with(host.spec(1, &image.name, LOOP_SCRIPT), vec![ContainerOption::NoNetwork])).await;
    assert_eq!(inside(&host, "ls /sys/class/net | grep -E '^(lo|eth)'"), "lo");

    let named = ContainerOption::NetworkOf(Peer::Container(name_of(&host.containers()[0])));
    let second = user_of_peer(&host, with(host.spec(1, &image.name, "readlink /proc/self/ns/net"), vec![named]));
    host.run(second.clone()).await;
    host.exit(1).await;
    let log = collect(host.drivers.logs(second.alloc, LogQuery::default())).await;
    assert_eq!(log.trim(), inside(&host, "readlink /proc/self/ns/net"));
}

#[tokio::test]
async fn engine_gets_the_limits_and_the_grace_period() {
    let Some(image) = image("engine_gets_the_limits_and_the_grace_period", &[]) else { return };
    let mut host = Host::new().await;
    let swap = "{{.HostConfig.MemorySwap}}";
    for (attempt, options, bytes) in [(1, vec![], 64 << 20), (2, vec![ContainerOption::MemorySwap(48 << 20)], 48 << 20)]
    {
        let mut spec = with(host.spec(attempt, &image.name, &format!("true {attempt}")), options);
        spec.limits.memory_bytes = 32 << 20;
        spec.stop.grace = Duration::from_millis(90_500);
        host.run(spec).await;
        host.exit(attempt).await;
        // An engine whose kernel does not account for swap reports -1.
        assert!([bytes.to_string(), "-1".to_owned()].contains(&inspect(&host, swap)), "{}", inspect(&host, swap));
    }
    assert_eq!(inspect(&host, "{{.Config.StopTimeout}}"), "91");
}

#[tokio::test]
async fn engine_applies_runtime_scheduler_names_seccomp_and_its_socket() {
    let Some(image) = image("engine_applies_runtime_scheduler_names_seccomp_and_its_socket", &[]) else { return };
    let mut host = Host::new().await;
    let profile = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["sync"],"action":"SCMP_ACT_KILL"}]}"#;
    let options = vec![
        ContainerOption::Runtime("runc".into()),
        ContainerOption::CpuScheduling(CpuScheduling {
            shares: 512,
            period: 50_000,
            quota: 40_000,
            ..Default::default()
        }),
        ContainerOption::DomainName("example.org".into()),
        ContainerOption::UserNamespace("host".into()),
        ContainerOption::MacAddress("02:42:ac:11:00:77".into()),
        ContainerOption::HostCgroupNamespace(true),
        ContainerOption::DeviceCgroupRules(vec!["c 189:* rmw".into()]),
        ContainerOption::SeccompProfile(Content(profile.into())),
        ContainerOption::EngineSocket,
    ];
    let script = "cat /proc/sys/kernel/domainname /sys/class/net/eth0/address; [ -S /var/run/docker.sock ] && echo socket; /bin/busybox sync || echo denied";
    host.run(with(host.spec(1, &image.name, script), options)).await;
    host.exit(1).await;
    let log = host.log(None).await;
    assert!(
        ["example.org\n", "02:42:ac:11:00:77\n", "socket\n", "denied\n"].iter().all(|line| log.contains(line)),
        "{log}"
    );
    let format = "{{with .HostConfig}}{{.Runtime}} {{.CPUShares}} {{.CPUPeriod}} {{.CPUQuota}} {{.UsernsMode}} \
                  {{.CgroupnsMode}} {{.DeviceCgroupRules}}{{end}}";
    assert_eq!(inspect(&host, format), "runc 512 50000 40000 host host [c 189:* rmw]");
}

#[tokio::test]
async fn runtime_or_device_driver_that_the_engine_lacks_fails_the_start_by_name() {
    let test = "runtime_or_device_driver_that_the_engine_lacks_fails_the_start_by_name";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    let devices = EngineDevices { driver: Some("missing".into()), count: -1, ..EngineDevices::default() };
    for option in [ContainerOption::Runtime("missing".into()), ContainerOption::EngineDevices(vec![devices])] {
        host.start(with(host.spec(1, &image.name, "true"), vec![option]));
        let StartFailure::Other(output) = host.failure().await else { panic!("another failure") };
        assert!(output.contains("missing"), "{output}");
    }
}

#[tokio::test]
async fn image_s_own_port_variable_wins_over_the_default_but_not_over_the_file() {
    let test = "image_s_own_port_variable_wins_over_the_default_but_not_over_the_file";
    let Some(image) = image(test, &["ENV PORT=3000 PORT_admin=3001"]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, "echo $PORT $PORT_http $PORT_admin");
    spec.environment.extend(["PORT", "PORT_http", "PORT_admin"].map(|name| (name.to_owned(), "80".to_owned())));
    spec.default_variables = ["PORT", "PORT_http"].map(String::from).into();
    host.run(spec).await;
    host.exit(1).await;
    assert_eq!(host.log(None).await, "3000 80 80\n");
}

#[tokio::test]
async fn variable_without_a_value_unsets_the_image_s() {
    let Some(image) = image("variable_without_a_value_unsets_the_image_s", &["ENV GONE=1 KEPT=2"]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, "echo ${GONE-unset} $KEPT $GREETING");
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options.push(ContainerOption::UnsetVariables(["GONE", "GREETING"].map(String::from).into()));
    host.run(spec).await;
    host.exit(1).await;
    assert_eq!(host.log(None).await, "unset 2 hello\n");
}

#[tokio::test]
async fn warning_of_the_engine_becomes_an_event() {
    let Some(image) = image("warning_of_the_engine_becomes_an_event", &[]) else { return };
    let mut host = Host::new().await;
    // Docker warns of this option with either version of control groups.
    let options = vec![ContainerOption::OomKillDisable];
    host.run(with(host.spec(1, &image.name, LOOP_SCRIPT), options)).await;
    let event = tokio::time::timeout(TIMEOUT, host.drivers.next_engine_warning()).await.unwrap().to_string();
    assert!(
        event.starts_with("the container engine warns about t/web: ") && event.to_lowercase().contains("oom"),
        "{event}"
    );
}
