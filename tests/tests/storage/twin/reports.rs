//! Collects what the services of one side report.
//!
//! Each start of a service connects to the laptop, and sends its name as the first line. So a report survives a power
//! cut exactly if an answer to a client would. The test sends `busy` or `calm` to set the pace of the writes, or a
//! command to a probe.
//!
//! | further line | means |
//! |---|---|
//! | `found: N` | at its start, the service has the rows up to N |
//! | `row: N` | it has stored row N durably |
//! | `ASPECT: VALUE` | anything else that it has seen; the twin compares the values, but not their order or number |

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_tests::site::Machine;
use nix::sys::socket;
use parking_lot::Mutex;

/// The values of the aspect `rows`, which compares what a start has found with what was acknowledged before.
pub(super) const ALL_KEPT: &str = "all are kept";
pub(super) const LOST_LAST: &str = "those of the last moment are lost";
pub(super) const LOST_OLDER: &str = "older ones are lost";
/// Well below the second between two copies, so that a takeover which has only the last copy loses more.
pub(super) const LAST_MOMENT: Duration = Duration::from_millis(250);

/// The values of each aspect, by service and aspect.
pub(super) type Observations = BTreeMap<(String, String), BTreeSet<String>>;

/// The life of a service from one start.
struct Run {
    service: String,
    host: IpAddr,
    connection: TcpStream,
    found: Option<u64>,
    /// Each acknowledged row, with its time of arrival.
    rows: Vec<(u64, Instant)>,
    /// The aspects and values that the test has not taken yet.
    seen: Vec<(String, String)>,
    is_start_taken: bool,
}

impl Run {
    fn judge_loss(&self, found_by_next: u64) -> &'static str {
        if self.found > Some(found_by_next) {
            return LOST_OLDER;
        }
        match self.rows.iter().find(|(row, _)| *row > found_by_next).zip(self.rows.last()) {
            None => ALL_KEPT,
            Some(((_, first_lost), (_, last))) if *last - *first_lost < LAST_MOMENT => LOST_LAST,
            Some(_) => LOST_OLDER,
        }
    }
}

pub(super) struct Reports {
    listener: TcpListener,
    runs: Arc<Mutex<Vec<Run>>>,
}

impl Reports {
    pub(super) fn listen(laptop: &Machine) -> Self {
        let listener = laptop.within(|| TcpListener::bind((laptop.address, 9000))).unwrap();
        let runs = Arc::default();
        let reports = Self { listener: listener.try_clone().unwrap(), runs: Arc::clone(&runs) };
        std::thread::spawn(move || {
            while let Ok((connection, peer)) = listener.accept() {
                let runs = Arc::clone(&runs);
                std::thread::spawn(move || record_run(connection, peer.ip(), &runs));
            }
        });
        reports
    }

    /// The number of starts of all services so far.
    pub(super) fn count_starts(&self) -> usize {
        self.runs.lock().len()
    }

    /// The rows that a service's newest run has acknowledged since a time. A run among the `old_starts` has none.
    pub(super) fn count_rows(&self, service: &str, old_starts: usize, since: Instant) -> usize {
        let runs = self.runs.lock();
        let newest = runs[old_starts..].iter().rfind(|run| run.service == service);
        newest.map_or(0, |run| run.rows.iter().rev().take_while(|(_, arrival)| *arrival > since).count())
    }

    /// The number of lines with this aspect that the test has not taken yet.
    pub(super) fn count_lines(&self, wanted: &str) -> usize {
        self.runs.lock().iter().flat_map(|run| &run.seen).filter(|(aspect, _)| aspect == wanted).count()
    }

    pub(super) fn find_host_of_last_start(&self) -> IpAddr {
        self.runs.lock().last().expect("a service has started").host
    }

    pub(super) fn set_busy(&self, is_busy: bool) {
        for run in self.runs.lock().iter_mut() {
            let _may_have_ended = run.connection.write_all(if is_busy { b"busy\n" } else { b"calm\n" });
        }
    }

    /// Sends a shell command to a probe's newest run.
    pub(super) fn order(&self, service: &str, command: &str) {
        let mut runs = self.runs.lock();
        find_newest(&mut runs, service).connection.write_all(format!("{command}\n").as_bytes()).unwrap();
    }

    /// Records what the test has seen of a service from outside.
    pub(super) fn add(&self, service: &str, aspect: &str, value: &str) {
        let mut runs = self.runs.lock();
        find_newest(&mut runs, service).seen.push((aspect.to_owned(), value.to_owned()));
    }

    /// The values of a service's aspect that the test has not taken yet.
    pub(super) fn list_values(&self, service: &str, wanted: &str) -> Vec<String> {
        let runs = self.runs.lock();
        let seen = runs.iter().filter(|run| run.service == service).flat_map(|run| &run.seen);
        seen.filter(|(aspect, _)| aspect == wanted).map(|(_, value)| value.clone()).collect()
    }

    /// The services that have started on another host than before, since the observations were last taken.
    pub(super) fn list_moved_services(&self) -> BTreeSet<String> {
        let mut last_hosts = BTreeMap::new();
        let mut moved = BTreeSet::new();
        for run in self.runs.lock().iter() {
            let last_host = last_hosts.insert(run.service.clone(), run.host);
            if !run.is_start_taken && last_host.is_some_and(|host| host != run.host) {
                moved.insert(run.service.clone());
            }
        }
        moved
    }

    /// Returns all that was reported since the last call, with the aspects `starts` and `rows`.
    pub(super) fn take_observations(&self) -> Observations {
        let mut runs = self.runs.lock();
        let mut observations = Observations::new();
        let mut add = |service: &str, aspect: &str, value: &str| {
            observations.entry((service.to_owned(), aspect.to_owned())).or_default().insert(value.to_owned());
        };

        let mut starts = BTreeMap::<&str, u32>::new();
        for (index, run) in runs.iter().enumerate().filter(|(_, run)| !run.is_start_taken) {
            *starts.entry(&run.service).or_default() += 1;
            let previous = runs[..index].iter().rfind(|other| other.service == run.service && other.found.is_some());
            if let Some((previous, found)) = previous.zip(run.found) {
                add(&run.service, "rows", previous.judge_loss(found));
            }
        }
        for (service, count) in starts {
            add(service, "starts", &count.to_string());
        }

        for run in runs.iter_mut() {
            run.is_start_taken = true;
            for (aspect, value) in run.seen.drain(..) {
                add(&run.service, &aspect, &value);
            }
        }
        observations
    }
}

impl Drop for Reports {
    /// Ends the threads. A host that loses its power closes no connection.
    fn drop(&mut self) {
        let _best_effort = socket::shutdown(self.listener.as_raw_fd(), socket::Shutdown::Both);
        let runs = self.runs.lock();
        for run in runs.iter() {
            let _may_have_ended = run.connection.shutdown(Shutdown::Both);
        }
    }
}

fn find_newest<'a>(runs: &'a mut [Run], service: &str) -> &'a mut Run {
    runs.iter_mut().rfind(|run| run.service == service).unwrap_or_else(|| panic!("{service} has never started"))
}

fn record_run(connection: TcpStream, host: IpAddr, runs: &Mutex<Vec<Run>>) {
    let mut lines = BufReader::new(connection.try_clone().unwrap()).lines().map_while(Result::ok);
    let Some(service) = lines.next() else { return };
    let index = {
        let mut runs = runs.lock();
        runs.push(Run { service, host, connection, found: None, rows: vec![], seen: vec![], is_start_taken: false });
        runs.len() - 1
    };

    for line in lines {
        let run = &mut runs.lock()[index];
        let (aspect, value) = line.split_once(": ").unwrap_or((&line, ""));
        match (aspect, value.parse()) {
            ("found", Ok(row)) => run.found = Some(row),
            ("row", Ok(row)) => run.rows.push((row, Instant::now())),
            _ => run.seen.push((aspect.to_owned(), value.to_owned())),
        }
    }
}
