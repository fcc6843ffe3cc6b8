//! Whom containers ask for names.

use std::fs;

use dunlin_core::contract::{Adopted, Exit};
use dunlin_gossip::model::{ContainerOption, HostPath, Mount, MountSource, Workload};
use dunlin_test_host::engine::docker;
use dunlin_test_host::wait::until_true;

use crate::host::{Host, PATIENCE, image};

const STAYS: &str = "while :; do sleep 0.05; done";

async fn asks(host: &Host, servers: &[&str]) {
    until_true(&format!("it to ask {servers:?}"), PATIENCE, async || {
        let conf = docker(&["exec", &host.containers()[0], "cat", "/etc/resolv.conf"]).unwrap();
        let named: Vec<&str> = conf.lines().filter_map(|line| line.strip_prefix("nameserver ")).collect();
        named == servers
    })
    .await;
}

#[tokio::test]
async fn what_runs_is_told_of_other_name_servers_whichever_agent_started_it() {
    let test = "what_runs_is_told_of_other_name_servers_whichever_agent_started_it";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.here([172, 17, 0, 1].into());
    host.run(host.spec(1, &image.name, STAYS)).await;
    asks(&host, &["172.17.0.1"]).await;
    for last in [7, 8] {
        host.resolvers.elsewhere(Some([192, 0, 2, last].into()));
        asks(&host, &["172.17.0.1", &format!("192.0.2.{last}")]).await;
    }
    let files = host.dir.path().join("allocs").join(host.alloc().to_string());
    assert!(files.exists());

    // The next agent finds another before it knows where containers ask it.
    host = host.again(async || {}).await;
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    host.resolvers.elsewhere(Some([192, 0, 2, 9].into()));
    host.resolvers.here([172, 17, 0, 2].into());
    asks(&host, &["172.17.0.2", "192.0.2.9"]).await;
    host.forget();
    assert_eq!(host.exit(1).await, Exit::Code(137));
    host.no_containers().await;
    until_true("its files to be gone", PATIENCE, async || !files.exists()).await;
}

#[tokio::test]
async fn an_engine_that_cannot_have_the_file_is_told_the_servers() {
    let Some(image) = image("an_engine_that_cannot_have_the_file_is_told_the_servers", &[]) else { return };
    let mut host = Host::new().await;
    host.resolvers.here([172, 17, 0, 1].into());
    // Its author's is there already.
    let own = host.dir.path().join("own").display().to_string();
    fs::write(&own, "nameserver 192.0.2.53\n").unwrap();
    let source = HostPath { path: own, create: false, propagation: String::new(), relabel: String::new() };
    let mount = Mount { target: "/etc/resolv.conf".to_owned(), read_only: true, source: MountSource::Host(source) };
    let mut spec = host.spec(1, &image.name, STAYS);
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Mounts(vec![mount])];
    host.run(spec).await;
    asks(&host, &["192.0.2.53"]).await;
    let told = docker(&["inspect", "--format", "{{.HostConfig.Dns}} {{.HostConfig.DnsSearch}}", &host.containers()[0]]);
    assert_eq!(told.unwrap(), "[172.17.0.1] [t.dunlin.internal]");
}
