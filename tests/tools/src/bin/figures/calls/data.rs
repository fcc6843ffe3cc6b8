//! The rows of copies, history, backups and moves. The data's home is `h1`, and `h2` has the standby and the backups.
//!
//! rsync and restic work on the same files on the laptop, from one folder to another, and end with `sync`.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::watch_until;

use super::inputs::{COMMON_KEYS, Files};
use super::table::{Table, Tool};
use super::{LONG, Meter, Pass, find_processes, list_replicas, measure_route, time, time_reads};
use crate::data::{wait_for_history, wait_for_rows};
use crate::sleep;

const USUAL_FILES: usize = 10_000;
/// The files that a small change rewrites, at each size.
const CHANGED_FILES: usize = 10;
const DATA: &str = "/root/shop/data";
/// The pause between two questions to an agent, whose processor time includes the answers.
const POLL: Duration = Duration::from_millis(50);

/// Runs a script, and prints its milliseconds, those of the processor, and its peak of resident megabytes.
const MEASURE: &str = "
import resource, subprocess, sys, time
began = time.monotonic()
subprocess.run(['sh', '-ec', sys.argv[1]], check=True, stdout=sys.stderr)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print((time.monotonic() - began) * 1e3, (used.ru_utime + used.ru_stime) * 1e3, used.ru_maxrss * 1024 / 1e6)
";

/// The measured cost of a peer's command.
struct Cost {
    millis: f64,
    processor_millis: f64,
    peak_megabytes: f64,
}

fn run_peer(site: &Site, command: &str) -> Cost {
    let script = format!("export RESTIC_PASSWORD=peer RESTIC_REPOSITORY=/root/repository; {command}; sync -f .");
    let printed = site.laptop.run("python3", &["-c", MEASURE, &script]).expect(command);
    let numbers: Vec<f64> = printed.split(' ').map(|number| number.parse().expect("a number")).collect();
    Cost { millis: numbers[0], processor_millis: numbers[1], peak_megabytes: numbers[2] }
}

/// Adds the rows of time and of processor time for dunlin's `work` and the peer's command.
fn compare(table: &mut Table, site: &Site, what: &str, peer: Tool, command: &str, work: impl FnOnce()) -> Cost {
    let processor = format!("{what}: processor time");
    let agents = Meter::start(&site.hosts, Meter::AGENT);
    table.add_time(what, Tool::Dunlin, time(work));
    table.add_time(&processor, Tool::Dunlin, agents.read());

    let cost = run_peer(site, command);
    table.add_time(what, peer, cost.millis);
    table.add_time(&processor, peer, cost.processor_millis);
    cost
}

/// A checksum of the names and contents of a folder's files.
fn sum_files(machine: &Machine, folder: &str) -> String {
    machine.sh(&format!("cd {folder}; find . -type f -print0 | sort -z | xargs -0 cksum | cksum"))
}

/// Writes a file at the home and on the laptop.
fn write_file(site: &Site, path: &str, content: &[u8]) {
    for machine in [&site.laptop, &site.hosts[0]] {
        machine.write(&format!("{DATA}/{path}"), content);
    }
}

/// Rewrites a few files, and returns their paths and contents.
fn change_files(site: &Site, files: &mut Files) -> BTreeMap<String, Vec<u8>> {
    let changed: BTreeMap<_, _> = (0..CHANGED_FILES).map(|_| files.rewrite()).collect();
    for (path, content) in &changed {
        write_file(site, path, content);
    }
    changed
}

pub(super) fn measure(table: &mut Table, pass: Pass) {
    let site = Site::start(2);
    let home = &site.hosts[0];
    for program in ["rsync --version", "restic version"] {
        let words: Vec<_> = site.laptop.sh(program).split_whitespace().map(str::to_owned).collect();
        let version = words.iter().find(|word| word.contains('.')).expect("a version");
        table.add_version(format!("{} {version}", words[0]));
    }

    home.sh("dunlin volume protect off");
    let keys = "command: [sleep, '86400'], environment: [LABEL=app.1], volumes: ['./data:/data']";
    home.deploy("shop", &format!("services: {{app: {{{COMMON_KEYS}, {keys}}}}}"));
    let mut files = Files::new(pass.seed);
    for _ in 0..USUAL_FILES * pass.size {
        let (path, content) = files.create();
        write_file(&site, &path, &content);
    }
    home.sh("sync -f .");
    run_peer(&site, "restic init");

    measure_first_copy(table, &site);
    measure_first_backup(table, &site);
    measure_changes(table, &site, &mut files);
    measure_listings(table, &site, pass);
    let sum = sum_files(home, DATA);
    measure_restore(table, &site, &sum);
    measure_move(table, &site, &sum);
}

fn measure_first_copy(table: &mut Table, site: &Site) {
    let home = &site.hosts[0];
    compare(table, site, "first copy", Tool::Rsync, "rsync -a shop/data/ copy", || {
        home.sh("dunlin volume protect standby");
        wait_for_rows(home, "volumes", |row| {
            sleep(POLL);
            row["copy_state"] == "current"
        });
    });
    wait_for_history(home);

    // Both commands fail if the copy differs.
    let peer = "rsync -anic shop/data/ copy >differences; [ ! -s differences ]";
    compare(table, site, "volume check", Tool::Rsync, peer, || {
        home.sh(&format!("dunlin volume check {DATA}"));
    });
}

/// The restore checks the content of the backups.
fn measure_first_backup(table: &mut Table, site: &Site) {
    let home = &site.hosts[0];
    compare(table, site, "first backup, of data with a point", Tool::Restic, "restic backup shop/data", || {
        home.sh("dunlin backup add /mnt/usb --on h2");
        let target = watch_until("the first backup", LONG, || {
            sleep(POLL);
            let target = home.query("backup-targets")?[0].take();
            let is_busy = target["state"] == "new" || target["state"] == "running";
            if is_busy { Err(target.to_string()) } else { Ok(target) }
        });
        assert_eq!(target["state"], "ok", "{target}");
    });
}

fn measure_changes(table: &mut Table, site: &Site, files: &mut Files) {
    let home = &site.hosts[0];
    let standby = &site.hosts[1];
    let copy = standby.sh("ls -d /var/lib/dunlin/folder-copies/.dunlin-copy-*/data");
    compare(table, site, "copy of 10 changed files", Tool::Rsync, "rsync -a shop/data/ copy", || {
        for (path, content) in change_files(site, files) {
            watch_until("the change in the copy", LONG, || match fs::read(standby.path(&format!("{copy}/{path}"))) {
                Ok(found) if found == content => Ok(()),
                _ => Err(format!("{copy}/{path} differs")),
            });
        }
    });
    assert_eq!(sum_files(&site.laptop, "copy"), sum_files(standby, &copy));
    site.laptop.sh("rm -r copy; sync -f .");

    // The listing of the history checks that the point exists.
    compare(table, site, "saving a point after that change", Tool::Restic, "restic backup shop/data", || {
        home.sh(&format!("dunlin volume history {DATA} --save"));
    });

    change_files(site, files);
    compare(table, site, "second backup, after another such change", Tool::Restic, "restic backup shop/data", || {
        home.sh("dunlin backup now");
    });
}

fn measure_listings(table: &mut Table, site: &Site, pass: Pass) {
    let home = &site.hosts[0];
    let history = format!("dunlin volume history {DATA}");
    let snapshots = "RESTIC_PASSWORD=peer restic -r repository snapshots";
    for (what, tool, machine, command, expected) in [
        ("volume ls", Tool::Dunlin, home, "dunlin volume ls", DATA),
        ("volume history", Tool::Dunlin, home, history.as_str(), "saved"),
        ("volume history", Tool::Restic, &site.laptop, snapshots, "3 snapshots"),
    ] {
        let millis = time_reads(what, pass.runs, || machine.sh(command), |output| output.contains(expected));
        table.add_time(what, tool, millis);
    }

    measure_route(table, pass, home, "volumes", "copies", "behind_ms");
    measure_route(table, pass, home, "points of a volume", &format!("history/{}", DATA.replace('/', "%2F")), "saved");
    measure_route(table, pass, home, "targets of backups", "backup-targets", "/mnt/usb");
}

fn measure_restore(table: &mut Table, site: &Site, sum: &str) {
    let host = &site.hosts[1];
    let agent = find_processes(host, Meter::AGENT).pop().expect("an agent");
    // This sets the peak to the present use.
    fs::write(agent.join("clear_refs"), "5").expect("a reset of the peak");
    let peer = compare(table, site, "restore", Tool::Restic, "restic restore latest --target old", || {
        host.sh(&format!("dunlin backup restore --volume {DATA} --to /root/old --yes; sync -f ."));
    });

    let status = fs::read_to_string(agent.join("status")).expect("the agent");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    let kibibytes: f64 = peak.and_then(|number| number.parse().ok()).expect("a peak");
    table.add("restore: peak of resident memory", "MB", Tool::Dunlin, kibibytes * 1024.0 / 1e6);
    table.add("restore: peak of resident memory", "MB", Tool::Restic, peer.peak_megabytes);

    assert_eq!(sum_files(host, "old"), sum, "dunlin has restored other files");
    assert_eq!(sum_files(&site.laptop, "old/shop/data"), sum, "restic has restored other files");
    host.sh("rm -r old; sync -f .");
}

fn measure_move(table: &mut Table, site: &Site, sum: &str) {
    let (source, target) = site.hosts.split_at(1);
    let began = Instant::now();
    let mut last_served = began;
    let gap = std::thread::scope(|scope| {
        let command = scope.spawn(|| source[0].sh(&format!("dunlin volume move {DATA} h2")));
        watch_until("the service at the target", LONG, || {
            let has_ended = command.is_finished();
            if !list_replicas(source).is_empty() {
                assert!(!has_ended, "the move has left the service at its source");
                last_served = Instant::now();
            }
            if list_replicas(target).is_empty() { Err("it does not run".to_owned()) } else { Ok(()) }
        });
        last_served.elapsed()
    });
    table.add_time("move to the standby", Tool::Dunlin, began.elapsed().as_secs_f64() * 1e3);
    table.add_time("move to the standby: time without service", Tool::Dunlin, gap.as_secs_f64() * 1e3);
    assert_eq!(sum_files(&target[0], DATA), sum, "the move has brought other files");
}
