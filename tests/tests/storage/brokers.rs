//! Real message brokers fail over with their messages.

use dunlin_tests::site::{Site, can_run};

use super::databases::import;
use super::support::{host_of, inside, until_shown, wait_for_writes};

const COMPOSE: &str = include_str!("../../apps/brokers/compose.yaml");
const MESSAGES: &str = "order-1\norder-2\norder-3";

/// Runs `publish` in a broker, and cuts the power of its host. Returns the output of `consume` on the next host.
fn fail_over(broker: &str, publish: &str, consume: &str) -> String {
    let mut site = Site::start(3);
    for host in &site.hosts {
        import(host, "debian-brokers", "DUNLIN_BROKERS_IMAGE");
    }
    site.hosts[0].sh("dunlin volume protect failover");
    site.hosts[0].deploy("post", COMPOSE);
    let service = format!("post/{broker}");
    let home = host_of(&site, &service);
    let witness = (home + 1) % site.hosts.len();
    let loss = format!("node={}", site.hosts[home].name);
    until_shown(&site.hosts[witness], &["whatif", "--lose", &loss], "post would survive");

    inside(&site.hosts[home], &service, publish);
    // Both brokers answer these clients before they write.
    inside(&site.hosts[home], &service, &format!("grep -rq order-3 /var/lib/{broker}"));
    wait_for_writes(&site.hosts[home], &format!("post_{broker}"));
    site.cut_power(home);

    inside(&site.hosts[host_of(&site, &service)], &service, consume)
}

#[test]
#[ignore = "nightly: needs the image of `.ci/debian-apps FILE brokers`"]
fn rabbitmq_keeps_its_persistent_messages_after_a_power_cut_of_its_home() {
    if !can_run("rabbitmq_keeps_its_persistent_messages_after_a_power_cut_of_its_home") {
        return;
    }
    // RabbitMQ 3.10 can confirm a queue before Mnesia has written its commit. Any crash then loses the queue.
    let publish = "amqp-declare-queue --durable -q orders && tail -c 16 mnesia/*/LATEST.LOG | grep -q committed &&
        seq -f order-%g 3 | amqp-publish -l -p -r orders";
    let consume = "for n in 1 2 3; do amqp-get -q orders || exit; done";
    assert_eq!(fail_over("rabbitmq", publish, consume), MESSAGES);
}

#[test]
#[ignore = "nightly: needs the image of `.ci/debian-apps FILE brokers`"]
fn mosquitto_keeps_its_retained_messages_after_a_power_cut_of_its_home() {
    if !can_run("mosquitto_keeps_its_retained_messages_after_a_power_cut_of_its_home") {
        return;
    }
    let publish = "for n in 1 2 3; do mosquitto_pub --retain -q 1 -t orders/$n -m order-$n || exit; done";
    let consume = "for n in 1 2 3; do mosquitto_sub -t orders/$n -C 1 -W 5 || exit; done";
    assert_eq!(fail_over("mosquitto", publish, consume), MESSAGES);
}
