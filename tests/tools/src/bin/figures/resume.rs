//! Figures of the data that a copy reads again after its stream has broken.

use std::time::{Duration, Instant};

use dunlin_tests::site::{Machine, Site};
use nix::sys::signal::Signal;

use crate::data::{deploy_idle, wait_for_history, wait_for_rows};
use crate::report::Figure;
use crate::sleep;

const FILES: u64 = 100_000;
const FILE_BYTES: u64 = 100_000;
const DISK_BYTES: u64 = 16 << 30;
/// A stream ends within this time without a link.
const OUTAGE: Duration = Duration::from_secs(20);

/// The bytes that the agents have read since their starts, from files and sockets.
fn count_read(site: &Site) -> [u64; 2] {
    [0, 1].map(|n| {
        let script = "sed -n 's/^rchar: //p' /proc/$(cat /run/agent.pid)/io";
        site.hosts[n].sh(script).parse().expect("a number")
    })
}

/// Changes a file, and returns the seconds until the standby has that.
fn measure_catch_up(home: &Machine) -> f64 {
    home.sh("date >shop/data/changed");
    let began = Instant::now();
    wait_for_rows(home, "copies", |row| {
        sleep(Duration::from_millis(200));
        let lag = row["copy"]["behind_ms"].as_u64().map(Duration::from_millis);
        row["copy_state"] == "current" && lag.is_some_and(|lag| lag + Duration::from_secs(1) < began.elapsed())
    });
    began.elapsed().as_secs_f64()
}

pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    let site = Site::start(2);
    let home = &site.hosts[0];
    for n in 0..2 {
        site.add_disk(n, "/root/shop", "ext4", DISK_BYTES);
    }
    // The files have the same content, so that the history takes no room.
    home.sh(&format!(
        "python3 -c \"import os
content = os.urandom({FILE_BYTES})
for n in range({FILES}):
    os.makedirs(f'shop/data/{{n // 100}}', exist_ok=True)
    open(f'shop/data/{{n // 100}}/{{n}}', 'wb').write(content)\""
    ));
    deploy_idle(home, "shop");
    home.sh("dunlin volume protect standby /root/shop/data");
    wait_for_history(home);

    let mut figures = Vec::new();
    for (what, restarted) in
        [("a lost link", None), ("a kill of the home's agent", Some(0)), ("a kill of the standby's agent", Some(1))]
    {
        let mut shares = Vec::new();
        let mut times = Vec::new();
        for _ in 0..runs {
            let mut before = count_read(&site);
            if let Some(n) = restarted {
                site.hosts[n].stop("agent", Signal::SIGKILL);
                site.hosts[n].start_agent();
                before[n] = 0;
            } else {
                site.set_link(1, false);
                sleep(OUTAGE);
                site.set_link(1, true);
            }
            times.push(measure_catch_up(home));
            let read = count_read(&site).iter().sum::<u64>() - before.iter().sum::<u64>();
            shares.push(100.0 * read as f64 / (FILES * FILE_BYTES) as f64);
        }
        figures.push(Figure::new(&format!("10 GB after {what}: both hosts read"), "%", [None, Some(1.0)], shares));
        figures.push(Figure::new(&format!("10 GB after {what}: current again"), "s", [None, None], times));
    }
    figures
}
