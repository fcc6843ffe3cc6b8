//! Counts the power cuts that lose an acknowledged row, while PostgreSQL and SQLite each get 10 rows a second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Site};
use dunlin_tests::wait::watch_until;

use super::applications::{Client, ROWS};
use crate::report::Figure;
use crate::sleep;

/// Each database with its page.
const DATABASES: [(&str, &str); 2] = [("PostgreSQL", "/postgres"), ("SQLite", "/sqlite")];
/// A group fails over three times an hour at most.
const CUTS_PER_STACK: usize = 3;
const ROW_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the index of the home of a stack's volume, once that is armed.
fn wait_for_armed_home(site: &Site, stack: &str) -> usize {
    watch_until("armed data", 6 * TIMEOUT, || {
        sleep(Duration::from_millis(500));
        let rows = site.hosts[0].query("volumes")?;
        let own = rows.as_array().into_iter().flatten().find(|row| row["volume"] == format!("{stack}_db"));
        let row = own.filter(|row| row["armed"] == true).ok_or_else(|| rows.to_string())?;
        site.hosts.iter().position(|host| row["node"] == *host.name).ok_or_else(|| row.to_string())
    })
}

/// Cuts a host's power after some time, in the middle of the clients' requests.
fn cut_power_under_load(site: &mut Site, clients: &mut [Client], host: usize, after: Duration) {
    let is_cut = &AtomicBool::new(false);
    let laptop = &site.laptop;
    std::thread::scope(|scope| {
        for client in clients {
            scope.spawn(move || {
                while !is_cut.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    client.request_row(laptop);
                    sleep(ROW_INTERVAL.saturating_sub(began.elapsed()));
                }
            });
            sleep(ROW_INTERVAL / 2);
        }
        sleep(after);
        // Each power cut of a site begins with this, so it is the moment that counts.
        site.set_link(host, false);
        is_cut.store(true, Ordering::Relaxed);
    });
    site.cut_power(host);
}

pub(super) fn measure(runs: usize) -> Vec<Figure> {
    let (mut site, mut client) = ROWS.start_site(Init::from_env());
    let mut lost = [Vec::new(), Vec::new()];
    for first in (0..runs).step_by(CUTS_PER_STACK) {
        let stack = format!("rows{first}");
        ROWS.deploy_as(&stack, &site, &mut client);
        let mut clients = DATABASES.map(|(_, path)| client.continue_at(path));
        for run in first..runs.min(first + CUTS_PER_STACK) {
            let began = Instant::now();
            let home = wait_for_armed_home(&site, &stack);
            // The cut falls at another moment between two rows, and between two copies, each time.
            let after = Duration::from_millis(4_000 + 637 * run as u64 % 1_000);
            cut_power_under_load(&mut site, &mut clients, home, after);
            for ((client, lost), (name, _)) in clients.iter_mut().zip(&mut lost).zip(DATABASES) {
                let acknowledged = client.count_acknowledged();
                assert!(acknowledged > 0, "{name} has taken no row before the power cut");
                client.wait_for_page(&site.laptop);
                let rows = client.take_lost(&site.laptop).len();
                eprintln!("cut {}: {name} lost {rows} of {acknowledged} rows ({:.0?})", run + 1, began.elapsed());
                lost.push(rows as f64);
            }
            site.boot(home);
            site.wait_for_engines();
        }
        site.hosts[0].sh(&format!("dunlin rm {stack} --volumes"));
    }

    let mut figures = Vec::new();
    for ((name, _), lost) in DATABASES.into_iter().zip(lost) {
        let lossy = lost.iter().filter(|rows| **rows > 0.0).count() as f64;
        let what = format!("{name} at 10 rows a second: of {runs} power cuts, those that lose an acknowledged row");
        figures.push(Figure::new(&what, "count", [None, Some(runs as f64 / 10.0)], vec![lossy]));
        figures.push(Figure::new(&format!("{name}: lost in one power cut"), "rows", [None, None], lost));
    }
    figures
}
