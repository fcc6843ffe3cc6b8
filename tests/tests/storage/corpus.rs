//! Compares the forecasts of `whatif` with power cuts, for real Compose projects.

pub(super) mod project;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use self::project::Project;
use super::support::run;

const PROJECTS: usize = 30;
const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 50);
const PAUSE: Duration = Duration::from_millis(500);

/// A project with the answers of its ports before a cut.
type Baseline<'a> = (&'a Project, Vec<String>);

/// Calls `probe` until it succeeds or the deadline has passed, and returns its last result.
fn retry<T>(deadline: Instant, probe: impl Fn() -> Result<T, String>) -> Result<T, String> {
    loop {
        let result = probe();
        if result.is_ok() || Instant::now() > deadline {
            return result;
        }
        std::thread::park_timeout(PAUSE);
    }
}

fn read_tokens(laptop: &Machine, project: &Project) -> Result<Vec<String>, String> {
    project.ports.iter().map(|port| laptop.get(SocketAddr::from((FLOATING, *port)), "/tokens")).collect()
}

/// Checks that all data is armed, and that each standby has the writes from before `written`.
fn check_copies(host: &Machine, written: Instant) -> Result<(), String> {
    let age = written.elapsed();
    let rows = host.json(&["volume", "ls"])?;
    let late = rows.as_array().into_iter().flatten().filter(|row| {
        let lag = Duration::from_millis(row["copy"]["behind_ms"].as_u64().unwrap_or(0));
        row["armed"] != true || lag > age
    });
    let names: Vec<&str> = late.filter_map(|row| row["volume"].as_str()).collect();
    if names.is_empty() { Ok(()) } else { Err(names.join(", ")) }
}

/// Cuts the power of a host. Returns a line for each project that `whatif` has wrongly called safe.
fn cut_and_compare(site: &mut Site, n: usize, baselines: &[Baseline<'_>]) -> Vec<String> {
    let name = site.hosts[n].name.clone();
    let witness = (n + 1) % site.hosts.len();
    let loss = format!("node={name}");
    let forecast = until("the forecast", TIMEOUT, || site.hosts[witness].json(&["whatif", "--lose", &loss]));
    let rows = forecast["applications"].as_array().unwrap();
    let find_row = |project: &Project| rows.iter().find(|row| row["stack"] == project.stack.as_str());
    let (safe, at_risk): (Vec<&Baseline<'_>>, Vec<&Baseline<'_>>) =
        baselines.iter().partition(|(project, _)| find_row(project).is_none_or(|row| row["survives"] == true));

    let cut = Instant::now();
    site.cut_power(n);
    let laptop = &site.laptop;
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for (project, _) in &safe {
            clients
                .push(scope.spawn(move || (retry(cut + 2 * TIMEOUT, || read_tokens(laptop, project)), cut.elapsed())));
        }
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });

    let mut mismatches = Vec::new();
    let mut times = Vec::new();
    for ((project, before), (after, time)) in safe.iter().zip(outcomes) {
        if after.as_ref() != Ok(before) {
            mismatches
                .push(format!("without {name}: {} was called safe; had {before:?}, has {after:?}", project.stack));
        } else if find_row(project).is_some() {
            times.push(time);
        }
    }
    times.sort();
    println!("without {name}: {} called safe, {} of them wrongly", safe.len(), mismatches.len());
    println!("  {} were interrupted and returned, after {times:.1?}", times.len());
    // Data may become armed between the forecast and the cut, so a needless warning is no mismatch.
    for (project, before) in at_risk {
        let has_returned = read_tokens(laptop, project).as_ref() == Ok(before);
        println!("  {} was at risk; returned: {has_returned}; {}", project.stack, find_row(project).unwrap()["risks"]);
    }
    if safe.len() < PROJECTS / 2 {
        mismatches.push(format!("without {name}: only {} projects were called safe", safe.len()));
    }
    if !mismatches.is_empty() {
        println!("{}", run(&site.hosts[witness], "/root", &["problems"]).unwrap_or_else(|printed| printed));
    }
    mismatches
}

#[test]
#[ignore = "nightly: takes minutes, and needs the Compose files of DUNLIN_DATA"]
fn projects_that_whatif_calls_safe_return_after_each_power_cut() {
    let test = "projects_that_whatif_calls_safe_return_after_each_power_cut";
    let corpus = std::env::var_os("DUNLIN_DATA").map(|data| Path::new(&data).join("compose"));
    let Some(corpus) = corpus.filter(|folder| folder.is_dir()) else {
        return skip_test(test, "DUNLIN_DATA names no folder with real Compose files");
    };
    if !can_run(test) {
        return;
    }
    let projects = project::choose(&corpus, PROJECTS);
    let mut site = Site::start(3);
    site.hosts[0].sh(&format!("dunlin address add {FLOATING}; dunlin volume protect failover"));

    let mut mismatches = Vec::new();
    let mut running = Vec::new();
    for (project, host) in projects.iter().zip(site.hosts.iter().cycle()) {
        let folder = format!("/root/{}", project.stack);
        for (path, content) in &project.files {
            host.write(&format!("{folder}/{path}"), content);
        }
        match run(host, &folder, &["deploy"]) {
            Ok(_) => running.push(project),
            Err(printed) => mismatches.push(format!("{} is not deployed: {printed}", project.stack)),
        }
    }

    for n in 0..site.hosts.len() {
        if n > 0 {
            site.boot(n - 1);
            site.wait_for_engines();
        }
        let deadline = Instant::now() + 2 * TIMEOUT;
        let mut baselines = Vec::new();
        for project in running {
            match retry(deadline, || read_tokens(&site.laptop, project)) {
                Ok(tokens) => baselines.push((project, tokens)),
                Err(why) => mismatches.push(format!("{} does not answer before cut {}: {why}", project.stack, n + 1)),
            }
        }
        running = baselines.iter().map(|(project, _)| *project).collect();

        let written = Instant::now();
        site.hosts[n].sh("sync -f /");
        if let Err(late) = retry(written + TIMEOUT, || check_copies(&site.hosts[n], written)) {
            println!("not armed, or behind: {late}");
        }
        mismatches.extend(cut_and_compare(&mut site, n, &baselines));
        // A later boot may panic.
        println!("mismatches so far: {mismatches:#?}");
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
