//! A loss is safe only once the standby has the images, and a standby that cannot get them gives way.

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::failover::wait_until_armed;
use super::support::{IDLE, host_of, run, until_shown, wait_for_writes};

/// Only the first host has a registry there.
const REGISTRY: &str = "127.0.0.1:5000";
const WAIT: [&str; 5] = ["whatif", "--lose-any", "--wait", "--timeout", "180"];

fn deploy_shop(home: &Machine, image: &str, other_services: &str) {
    let db = format!("db: {{image: {image}, {IDLE}, volumes: ['./data:/data']}}");
    home.deploy("shop", &format!("services: {{{db}, {other_services}}}"));
}

fn import(host: &Machine, image: &str) {
    host.sh(&format!("docker import --change 'ENV NAME={image}' /run/busybox.tar {image}"));
}

fn find_standby(site: &Site) -> usize {
    let name = wait_for_writes(&site.hosts[0], "/root/shop/data");
    site.hosts.iter().position(|host| host.name == name).expect("a host")
}

#[test]
#[ignore = "takes two minutes"]
fn loss_is_safe_only_once_the_standby_has_each_new_image_from_the_home() {
    if !can_run("loss_is_safe_only_once_the_standby_has_each_new_image_from_the_home") {
        return;
    }
    let mut site = Site::start(3);
    let home = &site.hosts[0];
    let storage = "storage: {filesystem: {rootdirectory: /srv}}";
    home.write("/root/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}"));
    home.start_daemon("registry", &["docker-registry", "serve", "/root/registry.yml"]);
    let [old, new] = [1, 2].map(|tag| format!("{REGISTRY}/db:{tag}"));
    for image in [&old, &new] {
        import(home, image);
        until("the registry", TIMEOUT, || home.run("docker", &["push", image]));
    }
    home.sh("dunlin volume protect failover");
    deploy_shop(home, &format!("'{old}'"), "");
    let printed = run(home, "/root", &WAIT).unwrap();
    assert!(printed.contains("each application would survive"), "{printed}");

    // The home cannot get the new image while its registry hangs, so the standby cannot either.
    let standby = find_standby(&site);
    let digest = home.sh(&format!("docker inspect --format '{{{{index .RepoDigests 0}}}}' {new}"));
    home.sh(&format!("docker rmi {new}"));
    home.signal("registry", Signal::SIGSTOP);
    home.sh(&format!("sed -i 's|{old}|{digest}|' shop/compose.yaml"));
    run(home, "/root/shop", &["deploy"]).unwrap();
    let refused = home.dunlin("/root", &["whatif", "--lose", "node=h1", "--wait", "--timeout", "0"]);
    let printed = text(&refused.stderr);
    assert_eq!(refused.status.code(), Some(3), "{printed}");
    assert!(printed.contains(&format!("{} does not have the image", site.hosts[standby].name)), "{printed}");
    assert_eq!(home.query("volumes").unwrap()[0]["armed"], true);

    home.signal("registry", Signal::SIGCONT);
    run(home, "/root/shop", &["deploy", "--wait", "--timeout", "180"]).unwrap();
    run(home, "/root", &WAIT).unwrap();
    site.cut_power(0);
    assert_eq!(host_of(&site, "shop/db"), standby);
    let environment = site.hosts[standby].sh("docker exec $(docker ps --quiet) env");
    assert!(environment.contains(&format!("NAME={new}")), "{environment}");
}

#[test]
#[ignore = "takes two minutes"]
fn standby_without_the_image_gives_way_and_that_of_a_stopped_service_does_not_count() {
    if !can_run("standby_without_the_image_gives_way_and_that_of_a_stopped_service_does_not_count") {
        return;
    }
    let mut site = Site::start(3);
    let home = &site.hosts[0];
    import(home, "db");
    import(home, "tool");
    home.sh("dunlin volume protect failover");
    let tool = format!("tool: {{image: tool, pull_policy: never, {IDLE}, volumes: ['./data:/data']}}");
    deploy_shop(home, "db, pull_policy: never", &tool);
    let first = find_standby(&site);
    until_shown(home, &["whatif", "--lose-any"], "is not on this node");

    let other = 3 - first;
    import(&site.hosts[other], "db");
    run(home, "/root/shop", &["stop", "tool"]).unwrap();
    wait_until_armed(home, true);
    assert_eq!(find_standby(&site), other);
    run(home, "/root", &WAIT).unwrap();
    site.cut_power(0);
    assert_eq!(host_of(&site, "shop/db"), other);
}
