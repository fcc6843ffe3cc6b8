//! A service leaves its host with all its writes and with its host name.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Site, can_run, can_run_systemd};
use dunlin_tests::wait::until;

use super::failover::{arm, start_shop_with};
use super::support::{IDLE, host_of, inside, remedy, run, wait_for_writes};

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
#[ignore = "takes half a minute"]
fn disk_and_vpn_outlast_the_agent_at_a_shutdown() {
    if !can_run_systemd("disk_and_vpn_outlast_the_agent_at_a_shutdown") {
        return;
    }
    let mut site = Site::with_init(1, Init::Systemd);
    site.form_cluster();
    let host = &site.hosts[0];
    let vpn = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=touch /run/link\nExecStop=rm /run/link";
    host.write("/etc/systemd/system/wg-quick@.service", vpn);
    // `nofail` takes the same order away: that before `local-fs.target`.
    let disk = "[Unit]\nDefaultDependencies=no\nConflicts=shutdown.target\n[Mount]\nWhat=disk\nWhere=/mnt\nType=tmpfs";
    host.write("/etc/systemd/system/mnt.mount", disk);
    // The pause stands for a handover.
    let handover = "[Service]\nExecStop=sh -c 'sleep 3; ls /mnt/rows /run/link >/root/seen 2>&1; sync /root/seen'";
    host.write("/etc/systemd/system/dunlin.service.d/handover.conf", handover);
    host.sh("systemctl daemon-reload; systemctl start wg-quick@wg0 mnt.mount; touch /mnt/rows");
    host.shut_down();

    site.boot(0);
    assert_eq!(site.hosts[0].sh("cat /root/seen"), "/mnt/rows\n/run/link");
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
fn removal_of_a_live_home_is_refused_until_its_data_has_moved() {
    if !can_run("removal_of_a_live_home_is_refused_until_its_data_has_moved") {
        return;
    }
    let site = start_shop();
    let standby = &site.hosts[1];
    let refusal = run(standby, "/root", &["node", "rm", "h1"]).unwrap_err();

    standby.sh(&remedy(&refusal, "dunlin node drain").join(" "));
    run(standby, "/root", &["node", "rm", "h1"]).unwrap();
    assert_eq!(inside(standby, "shop/db", "cat /data/rows"), "one\nlast");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn home_can_be_removed_right_after_a_power_cut() {
    if !can_run("home_can_be_removed_right_after_a_power_cut") {
        return;
    }
    let mut site = start_shop();
    site.cut_power(0);
    let said = run(&site.hosts[1], "/root", &["node", "rm", "h1"]).unwrap();
    assert!(said.contains("check `docker ps` there"), "{said}");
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

#[test]
fn wipe_deletes_only_the_volumes_whose_data_has_moved() {
    if !can_run("wipe_deletes_only_the_volumes_whose_data_has_moved") {
        return;
    }
    let site = Site::start(2);
    let [home, other] = &site.hosts[..] else { unreachable!() };
    home.sh(
        "dunlin node cordon h2; dunlin volume protect off; docker volume create theirs; docker volume create outer",
    );
    let compose = format!(
        "services:
  db: {{image: busybox, {IDLE}, volumes: ['moved:/data', 'outer:/outer', 'edited:/edited']}}
  log: {{image: busybox, {IDLE}, volumes: ['only:/data']}}
volumes: {{moved: , edited: , only: , outer: {{external: true}}}}"
    );
    home.deploy("shop", &compose);
    inside(home, "shop/db", "echo one | tee /data/rows /outer/rows /edited/rows");
    home.sh("dunlin node uncordon h2; dunlin volume move shop_moved h2");
    home.sh("docker run --rm -v shop_edited:/edited busybox sh -c 'echo two >>/edited/rows'");

    let printed = run(home, "/root", &["uninstall", "--yes", "--wipe", "--timeout", "1"]).unwrap();
    assert_eq!(home.sh("docker volume ls -q | sort | xargs"), "outer shop_edited shop_only theirs", "{printed}");
    for line in ["deleted volume shop_moved", "kept volume shop_only", "kept an old copy of volume outer"] {
        assert!(printed.contains(line), "{printed}");
    }
    assert_eq!(inside(other, "shop/db", "cat /data/rows"), "one");
}

#[test]
fn removed_node_keeps_no_secret_and_its_uninstall_names_its_volume() {
    if !can_run("removed_node_keeps_no_secret_and_its_uninstall_names_its_volume") {
        return;
    }
    let site = Site::start(2);
    let [removed, other] = &site.hosts[..] else { unreachable!() };
    removed.sh("dunlin node cordon h2; dunlin volume protect off");
    removed.write("/root/shop/token", "sesame-in-a-file");
    let keys = format!("image: busybox, {IDLE}, secrets: [token], environment: [PASSWORD=sesame-in-a-variable]");
    let compose = format!(
        "services: {{db: {{{keys}, volumes: ['db:/data']}}, paused: {{{keys}}}}}
volumes: {{db: }}
secrets: {{token: {{file: token}}}}"
    );
    removed.deploy("shop", &compose);
    removed.sh("dunlin stop shop/paused");

    other.sh("dunlin node rm h1");
    until("the secrets to go", 2 * TIMEOUT, || {
        let found = removed
            .sh("grep -rlsa sesame-in-a /var/lib/dunlin /var/lib/docker/containers /var/lib/docker/dunlin* || true
            ls -d /var/lib/dunlin/keys 2>/dev/null || true");
        if found.is_empty() { Ok(()) } else { Err(found) }
    });
    let printed = run(removed, "/root", &["uninstall", "--yes", "--wipe"]).unwrap();
    assert!(printed.contains("kept volume shop_db"), "{printed}");
}

#[test]
#[ignore = "takes a minute"]
fn uninstall_of_a_home_with_failover_keeps_only_its_copies() {
    if !can_run_systemd("uninstall_of_a_home_with_failover_keeps_only_its_copies") {
        return;
    }
    let site = start_shop_with(Init::Systemd);
    let home = &site.hosts[0];
    arm(home);
    home.sh("dunlin uninstall --yes");
    assert_eq!(home.sh("ls /var/lib/dunlin 2>/dev/null | sed /copies$/d"), "");
}

#[test]
fn replica_keeps_its_host_name_when_its_path_gets_a_home() {
    if !can_run("replica_keeps_its_host_name_when_its_path_gets_a_home") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("mkdir /srv/queue");
    let names = [true, false].map(|is_shared| {
        let mount = format!("{{type: bind, source: /srv/queue, target: /data, x-dunlin: {{shared: {is_shared}}}}}");
        host.deploy("shop", &format!("services:\n  db: {{image: busybox, {IDLE}, volumes: [{mount}]}}"));
        inside(host, "shop/db", "hostname")
    });
    assert_eq!(names[0], names[1]);
    assert!(host.sh("dunlin volume ls").contains("/srv/queue"));
}

/// Adds a row to its data ten times a second, and acknowledges it outside its host. It ignores its stop signal.
const WRITER: &str = "services:
  db:
    image: busybox
    command: [sh, -c, 'while :; do echo $$RANDOM$$RANDOM | tee -a /data/rows /shared/acknowledged; sleep 0.1; done']
    stop_grace_period: 30s
    volumes:
      - /mnt/data:/data
      - {type: bind, source: /shared, target: /shared, x-dunlin: {shared: true}}";

/// Shuts down the home of [`WRITER`], after a script has prepared it. Returns how many acknowledged rows are missing.
fn count_rows_lost_by_shutdown(preparation: &str) -> usize {
    let site = Site::with_init(3, Init::Systemd);
    site.form_cluster();
    let home = &site.hosts[0];
    home.sh(preparation);
    home.sh("mkdir /mnt/data; echo first >/mnt/data/rows");
    home.deploy("shop", WRITER);
    arm(home);
    home.shut_down();

    let acknowledged = site.laptop.sh("cat /shared/acknowledged");
    let rows = inside(&site.hosts[1], "shop/db", "cat /data/rows");
    assert!(rows.starts_with("first\n"), "{rows}");
    acknowledged.lines().filter(|row| !rows.contains(row)).count()
}

#[test]
#[ignore = "takes two minutes"]
fn shutdown_loses_no_write_of_a_container_that_does_not_stop() {
    if can_run_systemd("shutdown_loses_no_write_of_a_container_that_does_not_stop") {
        assert_eq!(count_rows_lost_by_shutdown(""), 0);
    }
}

#[test]
#[ignore = "takes two minutes"]
fn service_returns_with_its_data_after_a_shutdown_that_unmounts_its_disk_first() {
    if !can_run_systemd("service_returns_with_its_data_after_a_shutdown_that_unmounts_its_disk_first") {
        return;
    }
    let lost = count_rows_lost_by_shutdown(
        "mkdir /disk; mount --bind /disk /mnt
        printf '%s\\n' [Unit] After=dunlin.service [Service] Type=oneshot RemainAfterExit=yes 'ExecStop=umount -l /mnt' \\
          >/etc/systemd/system/disk.service
        systemctl start disk",
    );
    println!("the takeover lacks {lost} rows");
}

#[test]
#[ignore = "takes four minutes"]
fn service_gets_its_time_to_stop_when_all_hosts_shut_down() {
    if !can_run_systemd("service_gets_its_time_to_stop_when_all_hosts_shut_down") {
        return;
    }
    let mut site = Site::with_init(3, Init::Systemd);
    site.form_cluster();
    // The stop takes longer than the `TimeoutStopSec` of the agents.
    let compose = "services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"sleep 100; echo saved >>/data/rows; exit\" TERM; touch /data/rows; sleep 1d & wait']
    stop_grace_period: 3m
    volumes: ['./data:/data']";
    site.hosts[0].deploy("shop", compose);
    arm(&site.hosts[0]);
    std::thread::scope(|scope| {
        for host in &site.hosts {
            scope.spawn(|| host.shut_down());
        }
    });

    // The home stays off, so the last write must have reached the standby.
    for n in [1, 2] {
        site.boot(n);
    }
    assert_eq!(inside(&site.hosts[1], "shop/db", "cat /data/rows"), "saved");
}
