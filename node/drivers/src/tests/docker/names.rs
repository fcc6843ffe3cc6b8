//! Tests the name servers of containers.

use std::fs;

use dunlin_core::contract::{Adopted, Exit};
use dunlin_gossip::model::{ContainerOption, HostPath, Mount, MountSource, Workload};
use dunlin_test_host::engine::docker;
use dunlin_test_host::wait::until_true;

use super::host::{Host, TIMEOUT, image};

const LOOP_SCRIPT: &str = "while :; do sleep 0.05; done";

async fn wait_for_servers(host: &Host, servers: &[&str]) {
    until_true(&format!("it to ask {servers:?}"), TIMEOUT, async || {
        let conf = docker(&["exec", &host.containers()[0], "cat", "/etc/resolv.conf"]).unwrap();
        let named: Vec<&str> = conf.lines().filter_map(|line| line.strip_prefix("nameserver ")).collect();
        named == servers
    })
    .await;
}

#[tokio::test]
async fn running_container_gets_new_name_servers_after_agent_restart() {
    let test = "running_container_gets_new_name_servers_after_agent_restart";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    host.run(host.spec(1, &image.name, LOOP_SCRIPT)).await;
    wait_for_servers(&host, &["172.17.0.1"]).await;
    for last in [7, 8] {
        host.resolvers.set_second_server(Some([192, 0, 2, last].into()));
        wait_for_servers(&host, &["172.17.0.1", &format!("192.0.2.{last}")]).await;
    }
    let files = host.dir.path().join("allocs").join(host.alloc().to_string());
    assert!(files.exists());

    // The restarted agent finds another node's DNS server before it knows the address of its own.
    host = host.restart(async || {}).await;
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    host.resolvers.set_second_server(Some([192, 0, 2, 9].into()));
    host.resolvers.set_container_server([172, 17, 0, 2].into());
    wait_for_servers(&host, &["172.17.0.2", "192.0.2.9"]).await;
    host.forget();
    assert_eq!(host.exit(1).await, Exit::Code(137));
    host.no_containers().await;
    until_true("its files to be gone", TIMEOUT, async || !files.exists()).await;
}

#[tokio::test]
async fn engine_gets_name_servers_if_resolv_conf_mount_fails() {
    let Some(image) = image("engine_gets_name_servers_if_resolv_conf_mount_fails", &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.set_container_server([172, 17, 0, 1].into());
    // The Compose file already mounts its own `resolv.conf`.
    let own = host.dir.path().join("own").display().to_string();
    fs::write(&own, "nameserver 192.0.2.53\n").unwrap();
    let source = HostPath { path: own, create: false, propagation: String::new(), relabel: String::new() };
    let mount = Mount { target: "/etc/resolv.conf".to_owned(), read_only: true, source: MountSource::Host(source) };
    let mut spec = host.spec(1, &image.name, LOOP_SCRIPT);
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Mounts(vec![mount])];
    host.run(spec).await;
    wait_for_servers(&host, &["192.0.2.53"]).await;
    let inspected =
        docker(&["inspect", "--format", "{{.HostConfig.Dns}} {{.HostConfig.DnsSearch}}", &host.containers()[0]]);
    assert_eq!(inspected.unwrap(), "[172.17.0.1] [t.dunlin.internal]");
}
