//! Data that no Compose file names survives crashes, restarts, power cuts, a prune and deploys from elsewhere.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

use super::support::{IDLE, host_of, inside, run, stop, until_shown};

#[test]
fn image_volume_and_changed_file_survive_everything_that_compose_survives() {
    if !can_run("image_volume_and_changed_file_survive_everything_that_compose_survives") {
        return;
    }
    let mut site = Site::start(2);
    for host in &site.hosts {
        host.sh("docker import -c 'VOLUME /db/data' /run/busybox.tar database; sync -f /");
    }
    let compose = format!(
        "name: shop
services:
  db: {{image: database, {IDLE}, volumes: ['data:/db', './acme.json:/acme.json', './uploads:/uploads']}}
  exporter: {{image: busybox, {IDLE}, volumes: ['./acme.json:/acme.json:ro']}}
volumes: {{data: {{}}}}"
    );
    for checkout in ["ann", "pipeline"] {
        site.laptop.write(&format!("/root/{checkout}/compose.yaml"), &compose);
        site.laptop.write(&format!("/root/{checkout}/acme.json"), "{}");
    }
    site.laptop.write("/root/pipeline/uploads/README.md", "Uploads go here.");
    let deploy = |site: &Site, address: &str, checkout: &str| {
        run(&site.laptop, &format!("/root/{checkout}"), &["-H", address, "deploy", "--wait", "--timeout", "120"])
            .unwrap()
    };
    let first = site.allow_ssh(0);
    let said = deploy(&site, &first, "ann");
    assert!(said.contains("note: shop/db keeps what it writes to /db/data"), "{said}");
    let read = |site: &Site| inside(&site.hosts[0], "shop/db", "echo $(cat /db/data/rows /acme.json /uploads/*)");
    inside(
        &site.hosts[0],
        "shop/db",
        "echo rows >/db/data/rows; echo certificates >/acme.json; echo photo >/uploads/a",
    );
    let all = "rows certificates photo";
    until_shown(&site.hosts[0], &["volume", "ls"], "shop/db.1:/db/data");
    until_shown(&site.hosts[0], &["exec", "shop/exporter", "--", "cat", "/acme.json"], "certificates");

    deploy(&site, &first, "pipeline");
    assert_eq!(read(&site), all, "after a deploy from another checkout");
    run(&site.hosts[0], "/root", &["restart", "shop/db", "--wait"]).unwrap();
    assert_eq!(read(&site), all, "after a restart");

    let home = host_of(&site, "shop/db");
    site.hosts[home].sh("sync -f /");
    site.cut_power(home);
    until_shown(&site.hosts[1 - home], &["ps", "shop/exporter"], "which is down");
    site.boot(home);
    assert_eq!(read(&site), all, "after a power cut");

    stop(&site, "shop/db");
    until("both holders", TIMEOUT, || {
        let holders = site.hosts[home].sh("docker ps --all --quiet --filter label=dunlin.holds");
        if holders.lines().count() == 2 { Ok(()) } else { Err(holders) }
    });
    // Before Docker 23, the command has no `--all` and always prunes named volumes.
    site.hosts[home].sh("docker volume prune --force --all || docker volume prune --force");
    run(&site.hosts[0], "/root", &["scale", "shop/db=1"]).unwrap();
    assert_eq!(read(&site), all, "after a prune");

    run(&site.hosts[0], "/root", &["rm", "shop", "--volumes"]).unwrap();
    assert_eq!(site.hosts[home].sh("docker volume ls --quiet").trim(), "");
}
