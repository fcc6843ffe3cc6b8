//! Figures of standby copies and moves, on hosts with their own disks.

use std::ffi::OsStr;
use std::fs;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::watch_until;
use serde_json::Value;

use crate::report::Figure;
use crate::sleep;

/// The time for a first copy or a first point.
const LONG: Duration = Duration::from_secs(900);
/// The length of one measurement of transactions or of idle cost.
const WINDOW: u64 = 20;
/// pgbench's scale for a database of 1 GB.
const SCALE: u32 = 68;
const IDLE_GROUPS: usize = 30;
const ARMED_GROUPS: usize = 50;

const POSTGRES: &str = r#"services:
  db:
    image: debian-apps
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    stop_signal: SIGINT
    stop_grace_period: 1m
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] || { initdb --no-sync; echo 'host all all all trust' >>$$PGDATA/pg_hba.conf; }
        exec postgres -c listen_addresses='*' -c jit=off
    volumes: ['./data:/var/lib/postgresql']
    healthcheck: {test: /usr/lib/postgresql/*/bin/pg_isready -h localhost, interval: 10s, start_period: 3m}
  client:
    image: debian-apps
    command: [sleep, infinity]
    environment: {PGHOST: db, PGUSER: postgres}
    deploy: {placement: {constraints: [node.hostname == h2]}}
"#;

/// Inserts numbers until some seconds after an outage. Prints the longest pause, and the lost rows.
const INSERTER: &str = "
import psycopg2, time
db, acked, last, gap, end = None, set(), time.time(), 0, None
while not end or time.time() < end:
    try:
        db = db or psycopg2.connect(connect_timeout=2); db.autocommit = True; row = time.time_ns()
        db.cursor().execute('insert into acked values (%s)', (row,)); acked.add(row)
        gap = max(gap, time.time() - last); last = time.time()
        if end == 0: end = last + 3
    except psycopg2.Error:
        db, end = None, 0
    time.sleep(0.02)
rows = db.cursor(); rows.execute('select * from acked'); print(gap, len(acked - {row for row, in rows}))
";

fn start_site() -> Site {
    let site = Site::start(2);
    site.hosts[0].sh("dunlin volume protect off");
    site
}

/// Deploys a stack whose service idles beside the folder `/root/STACK/data` of this host.
pub(crate) fn deploy_idle(host: &Machine, stack: &str) {
    host.deploy(stack, "services: {app: {image: busybox, command: [sleep, '86400'], volumes: ['./data:/data']}}");
}

/// A script that fills a folder with small files, a hundred to each subfolder.
pub(crate) fn create_files(folder: &str, count: usize) -> String {
    format!(
        "python3 -c \"import os
for n in range({count}):
    if n % 100 == 0: os.mkdir(f'{folder}/{{n // 100}}')
    open(f'{folder}/{{n // 100}}/file-{{n}}.txt', 'wb').write(os.urandom(1000))\""
    )
}

pub(crate) fn wait_for_rows(host: &Machine, route: &str, is_done: impl Fn(&Value) -> bool) {
    watch_until("the copies", LONG, || {
        let rows = host.query(route)?;
        let mut protected = rows.as_array().into_iter().flatten().filter(|row| row["protect"] == "standby").peekable();
        if protected.peek().is_some() && protected.all(&is_done) { Ok(()) } else { Err(rows.to_string()) }
    });
}

/// Protects all data, and returns the seconds until all copies are current.
fn protect(host: &Machine) -> f64 {
    let began = Instant::now();
    host.sh("dunlin volume protect standby");
    wait_for_rows(host, "volumes", |row| row["copy_state"] == "current");
    began.elapsed().as_secs_f64()
}

/// Waits until the standby has saved its first points, which would disturb a measurement.
pub(crate) fn wait_for_history(host: &Machine) {
    wait_for_rows(host, "copies", |row| {
        sleep(Duration::from_millis(50));
        row["copy"]["history_ms"].is_u64()
    });
}

pub(crate) fn measure_first_copies(runs: usize) -> Vec<Figure> {
    let large = "head -c 1G /dev/urandom >shop/data/file".to_owned();
    let mut figures = Vec::new();
    for (what, fill) in [("1 GB", large), ("100,000 small files", create_files("shop/data", 100_000))] {
        let mut ratios = Vec::new();
        let mut sent = Vec::new();
        for _ in 0..runs {
            let site = start_site();
            let home = &site.hosts[0];
            let peer = site.allow_ssh(1).replace("ssh://", "");
            for file in ["id_ed25519", "config"] {
                home.write(&format!("/root/.ssh/{file}"), site.laptop.sh(&format!("cat .ssh/{file}")) + "\n");
            }
            deploy_idle(home, "shop");
            home.sh(&format!("chmod 600 .ssh/*; {fill}; sync -f /"));
            let began = Instant::now();
            home.sh(&format!("rsync -aHAX shop/data {peer}:/root/ && ssh {peer} sync -f /"));
            let by_rsync = began.elapsed().as_secs_f64();
            let by_dunlin = protect(home);
            eprintln!("{what}: rsync and sync {by_rsync:.1} s, dunlin {by_dunlin:.1} s");
            ratios.push(by_dunlin / by_rsync);
            if what == "1 GB" {
                sent.push(measure_changed_page(home));
            }
        }
        let label = format!("first copy of {what}, to `rsync -aHAX` over SSH and `sync`");
        figures.push(Figure::new(&label, "ratio", [Some(1.2), None], ratios));
        figures.extend((!sent.is_empty()).then(|| {
            Figure::new("sent for one changed page of 1 GB, with all other traffic", "KB", [None, Some(64.0)], sent)
        }));
    }
    figures
}

fn measure_changed_page(home: &Machine) -> f64 {
    let count = || home.sh("cat /sys/class/net/eth0/statistics/tx_bytes").trim().parse::<f64>().expect("a number");
    let before = count();
    home.sh("dd if=/dev/urandom of=shop/data/file bs=8k count=1 seek=70000 conv=notrunc");
    sleep(Duration::from_secs(8));
    (count() - before) / 1_000.0
}

/// Runs a script of PostgreSQL's programs in the container of `db` or of `client`.
fn run_in(site: &Site, service: &str, script: &str) -> Result<String, String> {
    let script = format!("PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; {script}");
    site.hosts[1].run("dunlin", &["exec", &format!("shop/{service}"), "--", "bash", "-ec", &script])
}

/// Starts a database of 1 GB on the first host, and its client on the second.
fn start_postgres(image: &OsStr, hosts: u8) -> Site {
    let site = Site::start(hosts);
    site.hosts[0].sh("dunlin volume protect off");
    site.import_image("debian-apps", image);
    site.hosts[0].sh("mkdir -p shop/data; chmod 777 shop/data");
    site.hosts[0].deploy("shop", POSTGRES);
    let fill = format!("pgbench -qi -s {SCALE}; psql -c 'create table acked (id bigint)' -c checkpoint");
    run_in(&site, "db", &fill).expect("the tables");
    site
}

/// Makes the database busy. A page costs most at its first change after a checkpoint, so each measurement follows one.
fn warm_up(site: &Site) {
    run_in(site, "db", "pgbench -n -c 4 -T 10; psql -c checkpoint").expect("pgbench");
}

/// The client runs beside the database, because a tunnel in user space would take more of the cores than the copy.
fn count_transactions(site: &Site) -> f64 {
    let said = run_in(site, "db", &format!("taskset -c 0 pgbench -n -c 4 -T {WINDOW}")).expect("pgbench");
    let rate = said.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.expect("a rate")
}

/// Gives the database the first core, and the other hosts the rest. The home's agent runs where the kernel puts it.
fn separate_cores(site: &Site) {
    let last = std::thread::available_parallelism().map_or(1, usize::from) - 1;
    assert!(last > 0, "the standby needs a second core");
    let pin = |cores: &str| {
        format!("cd /proc; taskset -apc {cores} 1; for pid in [0-9]*; do taskset -apc {cores} $pid || :; done")
    };
    run_in(site, "db", &pin("0")).expect("taskset");
    for host in &site.hosts[1..] {
        host.sh(&pin(&format!("1-{last}")));
    }
}

pub(crate) fn measure_postgres(image: &OsStr, runs: usize) -> Vec<Figure> {
    // Only the level `failover` has a tail, and it needs three hosts.
    let site = start_postgres(image, 3);
    let home = &site.hosts[0];
    // The disks of a site are files on one device, and the standby is to have another.
    for host in &site.hosts[1..] {
        host.sh("for folder in shop /var/lib/dunlin/copies; do mkdir -p $folder; mount -t tmpfs none $folder; done");
    }
    separate_cores(&site);
    let mut ratios = Vec::new();
    let mut tail_ratios = Vec::new();
    let mut lags = Vec::new();
    for _ in 0..runs {
        protect(home);
        wait_for_history(home);
        warm_up(&site);
        let protected = std::thread::scope(|scope| {
            let load = scope.spawn(|| count_transactions(&site));
            while !load.is_finished() {
                sleep(Duration::from_millis(370));
                let rows = home.query("copies").unwrap_or_default();
                lags.push(rows[0]["copy"]["behind_ms"].as_f64().map_or(f64::INFINITY, |ms| ms / 1_000.0));
            }
            load.join().expect("pgbench")
        });

        home.sh("dunlin volume protect failover");
        warm_up(&site);
        let with_tail = count_transactions(&site);
        let rows = home.query("copies").expect("the copies").to_string();
        assert!(!rows.contains("a takeover would lose"), "the database has had no tail: {rows}");
        tail_ratios.push(protected / with_tail);

        home.sh("dunlin volume protect off");
        warm_up(&site);
        let plain = count_transactions(&site);
        eprintln!(
            "transactions a second: {plain:.0} plain, {protected:.0} with cuts alone, {with_tail:.0} with a tail"
        );
        ratios.push(plain / protected);
    }
    vec![
        Figure::new("lag of a busy 1 GB PostgreSQL", "s", [Some(2.0), None], lags),
        Figure::new("its time for a transaction, to the plain folder", "ratio", [Some(1.0 / 0.9), None], ratios),
        Figure::new("that time with a tail, to cuts alone", "ratio", [Some(1.0 / 0.9), None], tail_ratios),
    ]
}

pub(crate) fn measure_drains(image: &OsStr, runs: usize) -> Vec<Figure> {
    let mut pauses = Vec::new();
    let mut lost = Vec::new();
    for _ in 0..runs {
        let site = start_postgres(image, 2);
        let home = &site.hosts[0];
        protect(home);
        wait_for_history(home);
        let outcome = std::thread::scope(|scope| {
            let insert = || site.hosts[1].run("dunlin", &["exec", "shop/client", "--", "python3", "-c", INSERTER]);
            let inserter = scope.spawn(insert);
            // It ends when the database stops.
            scope.spawn(|| run_in(&site, "client", "pgbench -n -c 4 -T 900"));
            sleep(Duration::from_secs(5));
            home.sh("dunlin node drain h1 --wait");
            inserter.join().expect("the client").expect("the client")
        });
        let (pause, rows) = outcome.split_once(' ').expect("two numbers");
        pauses.push(pause.parse().expect("seconds"));
        lost.push(rows.parse().expect("a number"));
    }
    vec![
        Figure::new("drain of a busy 1 GB PostgreSQL: time without service", "s", [Some(5.0), None], pauses),
        Figure::new("drain of a busy 1 GB PostgreSQL: rows lost", "rows", [None, Some(0.0)], lost),
    ]
}

/// The seconds that a home has needed for the cut of an update, according to its log.
fn read_wait(home: &Machine, update: &str) -> Option<f64> {
    let log = home.log("agent");
    let (_, rest) = log.split_once(&format!("update={update} waited="))?;
    let time = rest.split_whitespace().next()?;
    let units = [("µs", 1e-6), ("ms", 1e-3), ("s", 1.0)];
    units.into_iter().find_map(|(unit, seconds)| Some(time.strip_suffix(unit)?.parse::<f64>().ok()? * seconds))
}

/// Updates another service of the database's stack, so the load goes on during each cut.
pub(crate) fn measure_updates(image: &OsStr, runs: usize) -> Vec<Figure> {
    let site = start_postgres(image, 2);
    let home = &site.hosts[0];
    let deploy = |version: usize| {
        for host in &site.hosts {
            host.sh(&format!("docker tag debian-apps app:{version}"));
        }
        let app = format!("{{image: 'app:{version}', pull_policy: never, init: true, command: sleep 1d}}");
        home.deploy("shop", &format!("{POSTGRES}  app: {app}\n"));
    };
    deploy(0);
    protect(home);
    wait_for_history(home);

    let mut waits = Vec::new();
    let mut missed = 0;
    for version in 1..=runs {
        std::thread::scope(|scope| {
            let load = scope.spawn(|| run_in(&site, "db", &format!("pgbench -n -c 4 -T {WINDOW}")));
            sleep(Duration::from_millis(8_000 + 370 * version as u64));
            deploy(version);
            load.join().expect("pgbench").expect("pgbench");
        });
        let updates = home.json(&["rollback", "shop", "--list"]).expect("the updates");
        let id = updates.as_array().and_then(|rows| rows.last()?["id"].as_str()).expect("an update");
        let wait = read_wait(home, id).unwrap_or(f64::INFINITY);

        // The preview waits a while for a point that is being saved.
        let preview = || home.dunlin("/root", &["rollback", "shop", "--with-data", "--to", id]).stderr;
        let is_kept = (0..3).any(|_| String::from_utf8_lossy(&preview()).contains("of writes, since"));
        eprintln!("update {id}: waited {wait:.2} s, point {}", if is_kept { "kept" } else { "missed" });
        waits.push(wait);
        missed += u32::from(!is_kept);
    }
    vec![
        Figure::new("update beside a busy 1 GB PostgreSQL: wait for its point", "s", [None, Some(2.0)], waits),
        Figure::new("those updates without a point", "count", [None, Some(0.0)], vec![f64::from(missed)]),
    ]
}

/// The share of a core that a host's agent takes, in percent, and its memory in MB.
fn measure_agent(host: &Machine) -> (f64, f64) {
    let pid = watch_until("the agent", TIMEOUT, || {
        fs::read_to_string(host.path("/run/agent.pid")).map_err(|it| it.to_string())
    });
    let read = |file: &str| fs::read_to_string(host.path(&format!("/proc/{}/{file}", pid.trim()))).expect("the agent");
    let ticks = || read("stat").split(' ').skip(13).take(2).map(|it| it.parse::<f64>().expect("ticks")).sum::<f64>();
    let before = ticks();
    sleep(Duration::from_secs(2 * WINDOW));
    let status = read("status");
    let kilobytes =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse().ok());
    ((ticks() - before) / (2 * WINDOW) as f64, kilobytes.map_or(f64::INFINITY, |it: f64| it / 1_000.0))
}

pub(crate) fn measure_idle_groups() -> Vec<Figure> {
    let site = start_site();
    let home = &site.hosts[0];
    for group in 0..IDLE_GROUPS {
        deploy_idle(home, &format!("app{group}"));
    }
    home.sh(&create_files("app0/data", 500_000));
    let (plain_cpu, plain_memory) = measure_agent(home);
    protect(home);
    sleep(Duration::from_secs(10));
    let (cpu, memory) = measure_agent(home);
    let what = format!("{IDLE_GROUPS} idle groups, one with 500,000 files: the home's added");
    vec![
        Figure::new(&format!("{what} CPU"), "% of a core", [None, Some(1.0)], vec![cpu - plain_cpu]),
        Figure::new(&format!("{what} memory"), "MB", [None, Some(60.0)], vec![memory - plain_memory]),
    ]
}

pub(crate) fn measure_idle_traffic() -> Figure {
    let site = Site::start(3);
    let home = &site.hosts[0];
    home.sh("dunlin volume protect failover");
    for group in 0..ARMED_GROUPS {
        deploy_idle(home, &format!("app{group}"));
    }
    watch_until("armed data", LONG, || {
        sleep(Duration::from_secs(1));
        let rows = home.query("volumes")?;
        let armed = rows.as_array().into_iter().flatten().filter(|row| row["armed"] == true).count();
        if armed == ARMED_GROUPS { Ok(()) } else { Err(rows.to_string()) }
    });
    let count_sent = || home.query("status").expect("the status")["network"]["bytes_sent"].as_f64().expect("a number");
    sleep(Duration::from_secs(WINDOW));
    let mut samples = Vec::new();
    for _ in 0..3 {
        let before = count_sent();
        sleep(Duration::from_secs(WINDOW));
        samples.push((count_sent() - before) / WINDOW as f64);
    }
    Figure::new(&format!("the home of {ARMED_GROUPS} idle, armed groups sends"), "bytes/s", [Some(2e3), None], samples)
}
