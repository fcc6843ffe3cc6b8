//! Data moves to another host while a container writes to it, and loses nothing.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

use super::old_copies::wait_for_link;
use super::support::{IDLE, host_of, inside, run, stop, until_shown};

/// `db` counts in a volume, a folder and an unnamed volume, and tells the test of each number that it has written.
const STACK: &str = r#"name: shop
services:
  db:
    image: busybox
    command:
      - sh
      - -c
      - |
        # A trap runs between any two commands, so an exit in it could leave a number half told.
        trap 'is_stopping=1' TERM
        until [ "$$is_stopping" ]; do
          n=$$(($$(wc -l </data/rows || echo 0) + 1))
          echo $$n >>/data/rows; echo $$n >>/uploads/rows; echo $$n >>/told/rows
          sleep 0.02
        done
        echo stopped >>/saved/on-stop
    volumes:
      - data:/data
      - ./uploads:/uploads
      - /saved
      - {type: bind, source: /shared, target: /told, x-dunlin: {shared: true}}
volumes: {data: {labels: {kind: table}}}
"#;

/// Checks that the container has written each number once, and that its data has all of them.
fn assert_nothing_is_lost(site: &Site) {
    let told = std::fs::read_to_string(site.shared_folder().join("rows")).unwrap();
    let count = told.lines().count();
    assert!(told.lines().eq((1..=count).map(|n| n.to_string()).collect::<Vec<_>>().iter()), "{told}");
    for file in ["/data/rows", "/uploads/rows"] {
        assert_eq!(inside(&site.hosts[0], "shop/db", &format!("head -n {count} {file}")), told.trim(), "{file}");
    }
}

fn wait_for_rows(site: &Site) {
    let count = || std::fs::read_to_string(site.shared_folder().join("rows")).unwrap_or_default().lines().count();
    let before = count();
    until("more rows", TIMEOUT, || if count() > before + 5 { Ok(()) } else { Err(String::new()) });
}

#[test]
fn data_moves_with_its_service_and_replaces_nothing_unasked() {
    if !can_run("data_moves_with_its_service_and_replaces_nothing_unasked") {
        return;
    }
    let mut site = Site::start(2);
    run(&site.hosts[0], "/root", &["volume", "protect", "off"]).unwrap();
    site.hosts[0].deploy("shop", STACK);
    assert_eq!(host_of(&site, "shop/db"), 0, "its folder is beside the Compose file");
    inside(&site.hosts[0], "shop/db", "cd /data; ln -s /etc link; mkfifo pipe; ln rows twin; chown 70:71 rows");
    wait_for_rows(&site);

    let said = run(&site.hosts[0], "/root", &["volume", "move", "shop_data", "h2"]).unwrap();
    assert!(said.contains("warning: /shared is not copied") && said.matches("warning").count() == 1, "{said}");
    assert_eq!(host_of(&site, "shop/db"), 1);
    wait_for_rows(&site);
    assert_nothing_is_lost(&site);
    let facts = "echo $(cat /saved/on-stop; readlink /data/link; stat -c '%u:%g %h' /data/rows; stat -c %F /data/pipe)";
    assert_eq!(inside(&site.hosts[0], "shop/db", facts), "stopped /etc 70:71 2 fifo");
    assert_eq!(site.hosts[1].sh("docker volume inspect --format '{{.Labels.kind}}' shop_data").trim(), "table");

    let refusal = run(&site.hosts[0], "/root", &["volume", "move", "shop_data", "h1"]).unwrap_err();
    assert!(refusal.contains("`dunlin volume move --replace`"), "{refusal}");
    until_shown(&site.hosts[1], &["volume", "ls"], "failed: h1: ");
    wait_for_link(&site.hosts[0], "/root/shop/uploads");
    let old = site.hosts[0].sh("cat /var/lib/dunlin/old-copies/.dunlin-copy-*/folder/rows");
    run(&site.hosts[1], "/root", &["volume", "move", "shop_data", "h1", "--replace"]).unwrap();
    assert_eq!(host_of(&site, "shop/db"), 0);
    wait_for_rows(&site);
    assert_nothing_is_lost(&site);
    assert_eq!(site.hosts[0].sh("cat shop/uploads.replaced-*/rows"), old);

    wait_for_link(&site.hosts[1], "/root/shop/uploads");
    site.hosts[1].sh("eval \"$(sed -n 's/^Delete the old copy: *sudo //p' shop/uploads.DUNLIN-MOVED.txt)\"");
    site.hosts[1].sh("docker container prune --force; docker volume rm $(docker volume ls --quiet)");
    run(&site.hosts[0], "/root", &["node", "drain", "h1", "--move-data", "--wait"]).unwrap();
    site.cut_power(0);
    site.hosts.swap(0, 1);
    wait_for_rows(&site);
    assert_nothing_is_lost(&site);
}

#[test]
fn data_that_would_arrive_incomplete_does_not_move() {
    if !can_run("data_that_would_arrive_incomplete_does_not_move") {
        return;
    }
    let site = Site::start(2);
    let first = &site.hosts[0];
    first.sh("mkdir -p /srv/app /mnt/db; echo rows >/mnt/db/rows; ln -s /mnt/db /srv/app/db");
    let services = "services:
  app: {image: busybox, IDLE, volumes: ['/srv/app:/app', '/srv/app/db:/db']}
  cache: {image: busybox, IDLE, volumes: ['./cache:/cache']}
";
    first.deploy("shop", &services.replace("IDLE", IDLE));
    let refusal = |path: &str| run(first, "/root", &["volume", "move", path, "h2"]).unwrap_err();
    assert!(refusal("/srv/app").contains("/srv/app/db is a link to /mnt/db"));

    first.sh("docker run --detach --name stranger --volume /root/shop:/shop busybox sleep 600");
    assert!(refusal("./shop/cache").contains("container stranger writes to /root/shop/cache"));
    first.sh("docker rm --force stranger");

    // A restore has left the folder empty.
    stop(&site, "shop/cache");
    run(first, "/root", &["volume", "home", "./shop/cache", "h1"]).unwrap();
    assert!(refusal("./shop/cache").contains("is empty: restore it"));
}
