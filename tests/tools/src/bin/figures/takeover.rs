//! Figures of failover: a client behind the router adds rows to a real application while its hosts fail.

mod applications;
mod losses;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use applications::{Application, BLOG, Client, NOTES, ROWS, SHOP};
use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site, can_run_systemd};
use dunlin_tests::wait::watch_until;
use nix::sys::signal::Signal;

use crate::report::Figure;
use crate::sleep;

/// For each cut of one deploy, the host that loses power, counted from the home. A group fails over three times an
/// hour at most.
const VICTIMS: [[usize; 4]; 2] = [[1, 0, 0, 0], [2, 0, 0, 0]];
/// A former home saves its data a minute after the services are ready elsewhere.
const POINT_TIMEOUT: Duration = Duration::from_secs(240);
const RESTARTS: u32 = 60;
const RESTART_EVERY: Duration = Duration::from_secs(60);

/// The names for `--only`, each with the application whose hosts lose power.
const CUTS: [(&str, Application); 3] = [("takeover", SHOP), ("sqlite", NOTES), ("wordpress", BLOG)];

/// Measures the figures whose names are wanted.
pub(crate) fn figures(is_wanted: impl Fn(&str) -> bool, runs: usize, few: usize) -> Vec<Figure> {
    let can_measure = |name: &str, application: &Application| {
        let has_image = std::env::var_os(application.image_variable).is_some();
        if is_wanted(name) && !has_image {
            eprintln!("skipped: {name}, which needs {} from .ci/debian-apps", application.image_variable);
        }
        is_wanted(name) && has_image && dunlin_tests::site::can_run("figures of failover")
    };
    let mut figures = Vec::new();
    for (name, application) in &CUTS {
        if can_measure(name, application) {
            figures.extend(measure_cuts(application, runs));
        }
    }
    if can_measure("losses", &ROWS) {
        figures.extend(losses::measure(runs));
    }
    if can_measure("reboot", &SHOP) && can_run_systemd("figures of a shutdown") {
        figures.extend(measure_clean_ends(few));
    }
    if can_measure("endurance", &NOTES) {
        figures.extend(measure_endurance());
    }
    figures
}

/// Waits until the application would survive the loss of any host, and returns the index of the home of its data.
fn wait_until_armed(site: &Site) -> usize {
    watch_until("armed data", 6 * TIMEOUT, || {
        sleep(Duration::from_millis(500));
        let rows = site.hosts[0].query("volumes")?;
        let risks = site.hosts[0].query("whatif/risks")?;
        let is_safe = rows[0]["armed"] == true && risks.as_array().is_some_and(Vec::is_empty);
        let home = site.hosts.iter().position(|host| rows[0]["node"] == *host.name);
        home.filter(|_| is_safe).ok_or_else(|| format!("{rows} {risks}"))
    })
}

/// Waits until each of these rows is in a point that was set aside.
fn assert_kept(application: &Application, host: &Machine, mut lost: BTreeSet<u64>) {
    let mut read = BTreeSet::new();
    watch_until("the lost rows in a point", POINT_TIMEOUT, || {
        sleep(Duration::from_secs(1));
        let history = host.json(&["volume", "history", application.volume])?;
        for point in history["points"].as_array().into_iter().flatten().filter(|point| point["kind"] == "set-aside") {
            let id = point["id"].as_str().expect("an id");
            if !read.contains(id) {
                lost = &lost - &application.read_point(host, id)?;
                read.insert(id.to_owned());
            }
        }
        if lost.is_empty() { Ok(()) } else { Err(format!("{lost:?} are in none of {history}")) }
    });
}

/// The result of one power cut.
#[derive(Debug)]
struct Cut {
    is_home: bool,
    outage: Duration,
    /// The time from the first row that is missing to the cut.
    loss: Duration,
    lost_rows: Vec<u64>,
}

fn cut_power(site: &mut Site, client: &mut Client, from_home: usize, round: usize) -> Cut {
    site.wait_for_engines();
    let victim = (wait_until_armed(site) + from_home) % site.hosts.len();
    // The cut falls at another moment between two renewals each time, and after the last booted voter has begun to vote.
    let cut_at = Instant::now() + Duration::from_millis(8_000 + 670 * round as u64 % 2_000);
    while Instant::now() < cut_at {
        client.add_row(&site.laptop);
    }
    let cut_at = Instant::now();
    site.cut_power(victim);
    let outage = client.wait_for_page(&site.laptop) - cut_at;
    let lost = client.take_lost(&site.laptop);
    site.boot(victim);
    let loss = lost.values().min().map_or(Duration::ZERO, |first| cut_at - *first);
    Cut { is_home: from_home == 0, outage, loss, lost_rows: lost.into_keys().collect() }
}

fn measure_cuts(application: &Application, runs: usize) -> Vec<Figure> {
    let (mut site, mut client) = application.start_site(Init::from_env());
    let mut cuts: Vec<Cut> = Vec::new();
    for victims in VICTIMS.iter().cycle().take(runs.div_ceil(VICTIMS[0].len())) {
        application.deploy(&site, &mut client);
        let mut lost = BTreeSet::new();
        for from_home in victims.iter().take(runs - cuts.len()) {
            let cut = cut_power(&mut site, &mut client, *from_home, cuts.len());
            eprintln!("{}: {cut:.1?}", application.name);
            lost.extend(&cut.lost_rows);
            cuts.push(cut);
        }
        site.wait_for_engines();
        assert_kept(application, &site.hosts[0], lost);
        // A host refuses to deploy the stack again while its old data is in place.
        watch_until("the old data to be saved", POINT_TIMEOUT, || {
            sleep(Duration::from_secs(1));
            let rows = site.hosts[0].query("volumes")?.to_string();
            if rows.contains("has its old data") { Err(rows) } else { Ok(()) }
        });
        site.hosts[0].sh(&format!("dunlin rm {} --volumes", application.name));
    }
    let figure = |what: &str, goals, samples: Vec<Duration>| {
        let seconds = samples.iter().map(Duration::as_secs_f64).collect();
        Figure::new(&format!("{}; {what}", application.title), "s", goals, seconds)
    };
    let of_home = || cuts.iter().filter(|cut| cut.is_home);
    let goals = [Some(15.0), Some(25.0)];
    vec![
        figure("any host loses power: outage", goals, cuts.iter().map(|cut| cut.outage).collect()),
        figure("the home loses power: outage", goals, of_home().map(|cut| cut.outage).collect()),
        figure("the age of the oldest missing row", [None, Some(2.0)], of_home().map(|cut| cut.loss).collect()),
    ]
}

/// Drains the home, and shuts it down.
fn measure_clean_ends(runs: usize) -> Vec<Figure> {
    let (mut site, mut client) = SHOP.start_site(Init::Systemd);
    SHOP.deploy(&site, &mut client);
    let mut drains = Vec::new();
    let mut shutdowns = Vec::new();
    let mut lost = Vec::new();
    for _ in 0..runs {
        let home = &site.hosts[wait_until_armed(&site)];
        let drain = || drop(home.sh(&format!("dunlin node drain {} --wait --timeout 240", home.name)));
        drains.push(client.add_rows_during(&site.laptop, drain).as_secs_f64());
        lost.push(client.take_lost(&site.laptop).len());
        home.sh(&format!("dunlin node undrain {}", home.name));

        let home = wait_until_armed(&site);
        let shut_down = || site.hosts[home].shut_down();
        shutdowns.push(client.add_rows_during(&site.laptop, shut_down).as_secs_f64());
        client.wait_for_page(&site.laptop);
        lost.push(client.take_lost(&site.laptop).len());
        site.boot(home);
        site.wait_for_engines();
    }
    assert!(lost.iter().all(|rows| *rows == 0), "rows are missing after drains and shutdowns: {lost:?}");
    vec![
        Figure::new("the home is drained: outage", "s", [None, None], drains),
        Figure::new("the home shuts down: outage", "s", [None, None], shutdowns),
    ]
}

/// Keeps each processor busy while `work` runs.
fn saturate_processors(work: impl FnOnce() + Send) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let spin = || {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop()
                }
            };
            std::thread::Builder::new().name("load".to_owned()).spawn_scoped(scope, spin).expect("a thread");
        }
        let worked = scope.spawn(work).join();
        is_done.store(true, Ordering::Relaxed);
        worked.expect("no panic");
    });
}

/// Restarts the agents in turn for an hour, by SIGTERM and by SIGKILL, with lost packets and busy processors.
fn measure_endurance() -> Vec<Figure> {
    let (site, mut client) = NOTES.start_site(Init::from_env());
    NOTES.deploy(&site, &mut client);
    wait_until_armed(&site);
    site.lose_packets(5);
    let mut containers = BTreeSet::new();
    let mut homes = Vec::new();
    let mut armed = 0;
    let restart_agents = || {
        let began = Instant::now();
        for (round, host) in (0..RESTARTS).zip(site.hosts.iter().cycle()) {
            let rows = watch_until("the volumes", TIMEOUT, || host.query("volumes"));
            armed += u32::from(rows[0]["armed"] == true);
            homes.push(rows[0]["node"].to_string());
            for host in &site.hosts {
                containers.extend(host.sh("docker ps --quiet").lines().map(str::to_owned));
            }
            eprintln!("minute {round}: {armed} armed, at {}, {} containers", rows[0]["node"], containers.len());
            host.signal("agent", if round % 2 == 0 { Signal::SIGTERM } else { Signal::SIGKILL });
            sleep((RESTART_EVERY * (round + 1)).saturating_sub(began.elapsed()));
        }
        homes.push(site.hosts[0].query("volumes").expect("the volumes")[0]["node"].to_string());
    };
    client.add_rows_during(&site.laptop, || saturate_processors(restart_agents));
    site.heal();
    homes.dedup();
    assert_eq!(homes.len(), 1, "a standby has taken over: {homes:?}");
    assert_eq!(client.take_lost(&site.laptop).len(), 0, "rows are missing");
    let count = |what: &str, count: usize| Figure::new(what, "count", [None, None], vec![count as f64]);
    vec![
        count("an hour of lost packets, busy processors and restarts of agents: new containers", containers.len() - 1),
        count("restarts of an agent before which the data was armed", armed as usize),
    ]
}
