//! A service leaves its host with all its writes and with its host name.

use dunlin_tests::site::{Site, can_run};

use super::support::{IDLE, host_of, inside, run, wait_for_writes};

/// `db` writes a last row as it stops, and is ready some seconds after its start.
fn start_shop() -> Site {
    let site = Site::start(2);
    let compose = format!(
        "services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"echo last >>/data/rows; exit\" TERM; sleep 3; httpd -h /data; sleep 1d & wait']
    healthcheck: {{test: pidof httpd, interval: 1s, start_period: 60s}}
    volumes: ['./data:/data']
  web: {{image: busybox, {IDLE}}}"
    );
    site.hosts[0].deploy("shop", &compose);
    inside(&site.hosts[0], "shop/db", "echo one >/data/rows");
    wait_for_writes(&site.hosts[0], "/root/shop/data");
    site
}

#[test]
fn drain_returns_once_the_service_is_ready_elsewhere_under_its_host_name() {
    if !can_run("drain_returns_once_the_service_is_ready_elsewhere_under_its_host_name") {
        return;
    }
    let site = start_shop();
    let host = &site.hosts[0];
    let name = inside(host, "shop/db", "hostname");

    host.sh("dunlin node drain h1 --wait");
    let rows = host.json(&["ps", "shop/db"]).unwrap();
    let is_ready = rows.as_array().unwrap().iter().any(|row| row["node"] == "h2" && row["ready"] == true);
    assert_eq!((is_ready, &inside(host, "shop/db", "hostname")), (true, &name));
    assert_eq!(inside(host, "shop/web", &format!("wget -qO- http://{name}/rows")), "one\nlast");
}

#[test]
fn uninstall_moves_the_data_first_and_refuses_while_it_cannot() {
    if !can_run("uninstall_moves_the_data_first_and_refuses_while_it_cannot") {
        return;
    }
    let site = start_shop();
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    home.sh("dunlin node cordon h2");
    let refusal = run(home, "/root", &["uninstall", "--yes"]).unwrap_err();
    assert!(refusal.contains("/root/shop/data has not moved"), "{refusal}");

    home.sh("dunlin node uncordon h2");
    run(home, "/root", &["uninstall", "--yes"]).unwrap();
    assert_eq!(host_of(&site, "shop/db"), 1);
    assert_eq!(standby.sh("cat shop/data/rows"), "one\nlast");
}
