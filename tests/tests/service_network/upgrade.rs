//! A cluster that runs without the service network, gets it host by host, and turns it off again.

use std::net::SocketAddr;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::{Hosts, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::support::*;

const OFF: [&str; 2] = ["--network", "off"];

#[test]
fn running_containers_join_the_network_without_losing_a_connection() {
    if !can_run("running_containers_join_the_network_without_losing_a_connection") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &OFF);
    assert_eq!(network_status(&hosts.all[0])["reason"], "the agent runs with --network off");
    assert_eq!(traces_of_network(&hosts.all[0]), [""; 0]);

    let services =
        [server("client", "h1", ""), server("db", "h2", "ports: ['9000:9000']"), server("cache", "h2", "expose: [80]")];
    let printed = hosts.deploy("shop", &format!("services:\n{}", services.concat()));
    assert!(printed.contains("no service network on"), "a deploy that relies on the network says so: {printed}");
    let client = container(&hosts.all[0], "shop/client.1");
    let db = container(&hosts.all[1], "shop/db.1");
    assert_eq!(resolve_one(&client, "db"), hosts.all[1].address);
    let listener = listen(&db, 9000);
    let published = SocketAddr::from((hosts.all[1].address, 9000));
    let connections = Connections::open(&client, published, &listener, 100);

    for (n, replica, before) in [(1, "shop/db.1", &db), (0, "shop/client.1", &client)] {
        hosts.all[n].stop_agent(Signal::SIGTERM);
        hosts.start_agent(n, &[]);
        let after = until("its address", TIMEOUT, || {
            connections.exchange().expect("the connections from before");
            Some(hosts.all[n].container(replica)?).filter(|found| found.address().is_some()).ok_or_else(String::new)
        });
        assert_eq!(after.id, before.id, "the container goes on");
        Connections::open(&client, (resolve_one(&client, "db"), 9000).into(), &listener, 1);
    }
    let client = container(&hosts.all[0], "shop/client.1");
    expect_page(&client, "http://cache/cgi-bin/client", &address(&client).to_string());
    connections.exchange().expect("the connections from before");
    Connections::open(&client, published, &listener, 1).exchange().expect("the published port");

    restart_by_hand_keeps_the_routes(&hosts);
    change_pool(&hosts.all);
    expect_page(&container(&hosts.all[0], "shop/client.1"), "http://cache/", "cache");
    turning_off_removes_the_network(&mut hosts);
}

fn restart_by_hand_keeps_the_routes(hosts: &Hosts) {
    let host = &hosts.all[0];
    host.docker(&["restart", "--time", "0", &container(host, "shop/client.1").id]).expect("docker restart");
    until("the other host", TIMEOUT, || host.container("shop/client.1")?.fetch("http://cache/"));
}

fn turning_off_removes_the_network(hosts: &mut Hosts) {
    hosts.all[0].stop_agent(Signal::SIGTERM);
    hosts.start_agent(0, &OFF);
    expect_event(&hosts.all[0], "service network removed");
    assert_eq!(traces_of_network(&hosts.all[0]), [""; 0]);
    let client = container(&hosts.all[0], "shop/client.1");
    expect("the host's address for `db`", &vec![hosts.all[1].address], || client.resolve("db"));
}
