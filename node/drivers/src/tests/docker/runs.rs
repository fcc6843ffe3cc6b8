//! Tests a container's lifecycle: start, output, stop, adoption and exit.

use std::assert_matches;
use std::time::Duration;

use dunlin_core::contract::{Adopted, DriverCommand, DriverEvent, Exit, ProbeOutcome, ProbeRequest, StartFailure};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, PortHolder, Probe, Resources};
use dunlin_test_host::engine::docker;

use super::compose::name_of;
use super::host::{Host, TIMEOUT, collect, free_port, get, http, image};
use crate::LogQuery;

#[tokio::test]
async fn output_environment_and_exit_code_are_reported() {
    let Some(image) = image("output_environment_and_exit_code_are_reported", &[]) else { return };
    let mut host = Host::new().await;
    host.run(host.spec(1, &image.name, "echo $GREETING; pwd; echo err >&2; exit 3")).await;
    assert_eq!(host.exit(1).await, Exit::Code(3));
    let log = host.log(None).await;
    let mut lines: Vec<&str> = log.lines().collect();
    // Output and errors come through two pipes, so the engine decides their order.
    lines.sort_unstable();
    assert_eq!(lines, ["/tmp", "err", "hello"]);

    host.run(host.spec(2, &image.name, "echo one; echo two; exit 4")).await;
    assert_eq!(host.exit(2).await, Exit::Code(4));
    assert_eq!(host.log(Some(1)).await, "two\n");

    let label = async |name: &str| {
        let format = format!("{{{{index .Config.Labels \"dunlin.{name}\"}}}}");
        docker(&["inspect", "--format", &format, &host.containers()[0]]).unwrap()
    };
    assert_eq!(label("cluster").await, ClusterId([7; 16]).to_string());
    assert_eq!(label("node").await, host.node().to_string());
    assert_eq!(label("alloc").await, host.alloc().to_string());
    assert_eq!(label("epoch").await, "77");
    assert_eq!(label("replica").await, "t/web.1");

    host.forget();
    host.no_containers().await;
}

#[tokio::test]
async fn stop_sends_signal_then_kills() {
    let Some(image) = image("stop_sends_signal_then_kills", &[]) else { return };
    let mut host = Host::new().await;
    let polite = "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    host.run(host.spec(1, &image.name, polite)).await;
    host.wait_for_log("ready").await;
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(0));
    assert!(host.log(None).await.ends_with("bye\n"));
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(0), "the exit is reported again");

    let own = "trap 'exit 7' USR1; echo own; while :; do sleep 0.05; done";
    host.run(host.spec(2, &image.name, own)).await;
    host.wait_for_log("own").await;
    host.stop("SIGUSR1", TIMEOUT);
    assert_eq!(host.exit(2).await, Exit::Code(7));

    host.run(host.spec(3, &image.name, "trap '' TERM; echo deaf; while :; do sleep 0.05; done")).await;
    host.wait_for_log("deaf").await;
    host.stop("SIGTERM", Duration::from_millis(100));
    assert_eq!(host.exit(3).await, Exit::Code(137));

    // Forgetting an allocation kills its container.
    host.run(host.spec(4, &image.name, "trap '' TERM; while :; do sleep 0.05; done")).await;
    host.forget();
    assert_eq!(host.exit(4).await, Exit::Code(137));
    host.no_containers().await;
}

#[tokio::test]
async fn next_agent_adopts_only_own_containers() {
    let Some(image) = image("next_agent_adopts_only_own_containers", &[]) else { return };
    let mut host = Host::new().await;
    let alloc = host.alloc();
    let script = "echo begun; while [ ! -e go ]; do sleep 0.05; done; echo ended; exit 6";
    host.run(host.spec(1, &image.name, script)).await;
    host.wait_for_log("begun").await;
    let before = host.containers();

    for (cluster, node) in [(ClusterId([8; 16]), host.node()), (ClusterId([7; 16]), NodeId([3; 16]))] {
        let mut stranger = host.neighbour(cluster, node).await;
        assert_eq!(stranger.adopted().await, [], "labels of another cluster or node");
    }

    host = host.restart(async || {}).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    assert_eq!(host.containers(), before, "it was not disturbed");
    let follower = host.drivers.logs(alloc, LogQuery { follow: true, ..LogQuery::default() });
    // The container may exit first, and take this command with it.
    let _may_fail = docker(&["exec", &before[0], "touch", "/tmp/go"]);
    assert_eq!(host.exit(1).await, Exit::Code(6));
    host.forget();
    host.no_containers().await;
    assert_eq!(collect(follower).await, "begun\nended\n", "the log covers both agents");
}

#[tokio::test]
async fn exit_without_agent_is_reported_at_adoption() {
    let Some(image) = image("exit_without_agent_is_reported_at_adoption", &[]) else { return };
    let mut host = Host::new().await;
    let alloc = host.alloc();
    host.run(host.spec(1, &image.name, "while [ ! -e go ]; do sleep 0.05; done; echo over; exit 6")).await;
    let id = host.containers().remove(0);
    let meanwhile = async || {
        docker(&["exec", &id, "touch", "/tmp/go"]).unwrap();
        assert_eq!(docker(&["wait", &id]).unwrap(), "6");
    };
    host = host.restart(meanwhile).await;
    let exit = Some(Exit::Code(6));
    assert_eq!(host.adopted().await, [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit }]);
    assert_eq!(host.log(None).await, "over\n");
    host.run(host.spec(2, &image.name, "exit 0")).await;
    assert_eq!(host.exit(2).await, Exit::Code(0));
    // A user removes a running container.
    host.run(host.spec(3, &image.name, "while :; do sleep 0.05; done")).await;
    docker(&["rm", "--force", &host.containers()[0]]).unwrap();
    assert_matches!(host.exit(3).await, Exit::Lost | Exit::Code(137));
}

#[tokio::test]
async fn ports_are_published_at_the_service_address() {
    let Some(image) = image("ports_are_published_at_the_service_address", &[]) else { return };
    let mut host = Host::new().await;
    let outer = free_port();
    let mut web = host.spec(1, &image.name, "echo page > index.html; exec httpd -f -p 8080");
    web.ports = vec![http(8080, outer)];
    host.run(web.clone()).await;
    assert!(get(outer).contains("page"));

    web.alloc = AllocId(host.alloc().0 ^ 1);
    web.attempt = 1;
    host.start(web.clone());
    let failure = host.failure().await;
    let previous = PortHolder::PreviousContainer(name_of(&host.containers()[0]));
    assert_eq!(failure, StartFailure::PortTaken(outer, Some(previous)));
    // The same port is free at another address of this host.
    web.address = "127.9.8.7".parse().unwrap();
    let alloc = web.alloc;
    host.run(web).await;
    host.drivers.command(DriverCommand::Forget { alloc });
    assert_matches!(host.event().await, DriverEvent::Exited { .. });
    host.forget();
    assert_eq!(host.exit(1).await, Exit::Code(137));
    host.no_containers().await;
}

#[tokio::test]
async fn ports_behind_nat_are_published_at_agent_bind_address() {
    let Some(image) = image("ports_behind_nat_are_published_at_agent_bind_address", &[]) else { return };
    let mut host = Host::new().await;
    let outer = free_port();
    let mut web = host.spec(1, &image.name, "echo page > index.html; exec httpd -f -p 8080");
    web.ports = vec![http(8080, outer)];
    // A documentation address (RFC 5737), so no interface has it.
    web.address = "192.0.2.1".parse().unwrap();
    let address = web.address;
    let ports = web.ports.clone();
    host.run(web).await;
    assert!(get(outer).contains("page"));
    let probe = Probe::Http { port: "http".into(), path: "/index.html".into() };
    let alloc = host.alloc();
    let trial = Box::new(ProbeRequest { probe, ports, address, is_at_container: false, timeout: TIMEOUT });
    host.drivers.command(DriverCommand::Probe { alloc, token: 1, trial });
    let passed = DriverEvent::Probed { alloc, token: 1, outcome: ProbeOutcome::Passed };
    assert_eq!(host.event().await, passed);
    host.forget();
    assert_eq!(host.exit(1).await, Exit::Code(137));
    host.no_containers().await;
}

#[tokio::test]
async fn log_follower_gets_output_of_every_run() {
    let Some(image) = image("log_follower_gets_output_of_every_run", &[]) else { return };
    let mut host = Host::new().await;
    host.run(host.spec(1, &image.name, "echo first")).await;
    let mut follower = host.drivers.logs(host.alloc(), LogQuery { follow: true, ..LogQuery::default() });
    let mut output = String::new();
    let mut hear = async |text: &str| {
        while !output.contains(text) {
            let piece = tokio::time::timeout(TIMEOUT, follower.recv()).await.expect("no output").expect("closed");
            output.push_str(std::str::from_utf8(&piece).unwrap());
        }
    };
    hear("first\n").await;
    assert_eq!(host.exit(1).await, Exit::Code(0));
    host.run(host.spec(2, &image.name, "echo second; while :; do sleep 0.05; done")).await;
    hear("second\n").await;
    host.stop("SIGKILL", TIMEOUT);
    assert_eq!(host.exit(2).await, Exit::Code(137));
    host.forget();
    host.no_containers().await;
}

#[tokio::test]
async fn resource_limits_reach_engine() {
    let Some(image) = image("resource_limits_reach_engine", &[]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, "while :; do sleep 0.05; done");
    spec.limits = Resources { cpu_milli: 250, memory_bytes: 32 << 20 };
    spec.pids_limit = 20;
    host.run(spec).await;
    let format = "{{.HostConfig.CpuQuota}} {{.HostConfig.CpuPeriod}} {{.HostConfig.Memory}} {{.HostConfig.MemorySwap}} \
                  {{.HostConfig.PidsLimit}}";
    let inspected = docker(&["inspect", "--format", format, &host.containers()[0]]).unwrap();
    assert_eq!(inspected, "25000 100000 33554432 67108864 20");
    host.stop("SIGKILL", Duration::ZERO);
    host.exit(1).await;
}

#[tokio::test]
async fn command_probe_passes_fails_or_times_out() {
    let Some(image) = image("command_probe_passes_fails_or_times_out", &[]) else { return };
    let mut host = Host::new().await;
    host.run(host.spec(1, &image.name, "touch /tmp/well; echo ready; while :; do sleep 0.05; done")).await;
    host.wait_for_log("ready").await;
    assert_eq!(host.probe("test -f /tmp/well", TIMEOUT).await, ProbeOutcome::Passed);
    let failed = host.probe("echo no such luck; exit 3", TIMEOUT).await;
    assert_eq!(failed, ProbeOutcome::Failed("the command exited with code 3: no such luck".into()));
    let late = host.probe("sleep 1000 || exit 1", Duration::from_millis(800)).await;
    assert_matches!(&late, ProbeOutcome::Failed(why) if why == "no answer within 800ms");
    // The next probe checks that the timed-out command was killed.
    assert_eq!(host.probe("! ps | grep -q '[s]leep 1000'", TIMEOUT).await, ProbeOutcome::Passed);
    host.stop("SIGKILL", Duration::ZERO);
    host.exit(1).await;
}
