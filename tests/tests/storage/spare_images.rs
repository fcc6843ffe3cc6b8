//! Hosts fetch the images of replicas that they may take over, as far as their budget and their disk allow.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{IDLE, host_of};

/// Only the first host has a registry there.
const REGISTRY: &str = "127.0.0.1:5000";

fn wait_for_images(host: &Machine, count: usize) {
    until(&format!("{count} spare images on {}", host.name), 3 * TIMEOUT, || {
        let names = host.sh("docker images --format '{{.Repository}}:{{.Tag}}'");
        if names.lines().filter(|name| name.starts_with(REGISTRY)).count() == count { Ok(()) } else { Err(names) }
    });
}

#[test]
#[ignore = "takes three minutes"]
fn replica_of_a_lost_host_starts_from_a_spare_image_that_yields_to_budget_and_disk() {
    if !can_run("replica_of_a_lost_host_starts_from_a_spare_image_that_yields_to_budget_and_disk") {
        return;
    }
    let mut site = Site::new(3);
    site.hosts[2].agent_args.extend(["--spare-images", "1K"].map(str::to_owned));
    site.form_cluster();
    let first = &site.hosts[0];
    let storage = "storage: {filesystem: {rootdirectory: /srv}}";
    first.write("/root/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}"));
    first.start_daemon("registry", &["docker-registry", "serve", "/root/registry.yml"]);
    first.sh("dunlin node cordon h2; dunlin node cordon h3");
    for name in ["one", "two"] {
        let image = format!("{REGISTRY}/{name}:1");
        first.sh(&format!("docker import --change 'ENV NAME={name}' /run/busybox.tar {image}"));
        until("the registry", TIMEOUT, || first.run("docker", &["push", &image]));
        first.deploy(name, &format!("services: {{app: {{image: '{image}', {IDLE}}}}}"));
    }
    first.sh("dunlin node uncordon h2; dunlin node uncordon h3");

    wait_for_images(&site.hosts[1], 2);
    let small = &site.hosts[2];
    until("the budget to be used up", TIMEOUT, || {
        if small.log("agent").contains("no room for a spare image") { Ok(()) } else { Err(small.log("agent")) }
    });
    wait_for_images(small, 1);
    small.sh("fallocate -l 6G /filler");
    wait_for_images(small, 0);

    first.sh("dunlin node cordon h3");
    site.cut_power(0);
    assert_eq!([host_of(&site, "one/app"), host_of(&site, "two/app")], [1, 1]);
}
