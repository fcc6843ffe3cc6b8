//! Migrations through the loss of each host, at each stage of an update:
//!
//! - a migration gets one try for each deploy;
//! - the old version has stopped before it starts, and does not start again;
//! - the new version starts only once it has succeeded, at the latest after the next deploy.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::AllocId;

use crate::search::story::{Crash, DiskState, Start, Story, ms};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

const MIGRATE: &str = r#"{name: migrate, replicas: 1, finish-after: 4s, spec: {"restart": {"condition": "OnFailure"},
    "mode": {"Job": {"completions": 1, "parallelism": 0, "backoff_limit": 0, "timeout": null}}}}"#;
const WEB: &str = r#"{name: web, replicas: 3, stop: 1s, spec: {"stops_for_jobs": true,
    "later": {"starting": {"anew": 0, "after": [{"service": "migrate", "until": "Finished"}]}}}}"#;
/// The pause between two looks at the processes. It is shorter than any of their lives.
const PAUSE: Nanos = ms(20);
/// A migration that was seen for this long has reached its end.
const WHOLE_RUN: Nanos = ms(4_000) - 2 * PAUSE;
const UPDATE_MS: u64 = 20_000;
/// The times of a fault after the update: in its spread, in the stops, in the migration, and around its end.
const DELAYS_MS: [u64; 8] = [1, 10, 100, 600, 3_000, 5_000, 6_500, 9_000];

/// One run of a process.
type RunId = (HostNo, AllocId, u32);

/// Checks the rules against the processes that really run.
#[derive(Default)]
struct Watcher {
    seen: BTreeSet<RunId>,
    /// For each version, when its migration was first and last seen.
    tries: BTreeMap<u64, (Nanos, Nanos)>,
    /// The versions of the replicas of `web` at the last look.
    serving: Vec<u64>,
}

impl Watcher {
    fn look(&mut self, world: &World) -> Result<(), String> {
        let mut runs = Vec::new();
        for host in &world.hosts {
            let running = host.processes.all.iter().filter(|(_, process)| process.runs());
            runs.extend(running.map(|(alloc, process)| ((host.no, *alloc, process.attempt), process)));
        }
        let (migrations, webs): (Vec<_>, Vec<_>) =
            runs.into_iter().partition(|(_, it)| !it.behaviour.is_long_running());
        let at = world.now / ms(1);

        for (run, process) in migrations {
            let version = process.behaviour.version;
            if self.seen.insert(run) {
                if self.tries.contains_key(&version) {
                    return Err(format!("at {at} ms, host {} runs migration {version} again", run.0));
                }
                // Nobody can stop a container whose agent is down.
                let mut managed = webs.iter().filter(|((host, ..), _)| world.is_managed(*host));
                if let Some(((host, ..), _)) = managed.find(|(_, web)| web.behaviour.version < version) {
                    return Err(format!("at {at} ms, migration {version} starts beside an old web on host {host}"));
                }
            }
            self.tries.entry(version).or_insert((world.now, world.now)).1 = world.now;
        }

        self.serving = webs.iter().map(|(_, web)| web.behaviour.version).collect();
        for (run, process) in webs {
            let version = process.behaviour.version;
            let is_migrated = self.tries.get(&version).is_some_and(|(first, last)| last - first >= WHOLE_RUN);
            let is_outdated = self.tries.keys().any(|other| *other > version);
            if self.seen.insert(run) && (!is_migrated || is_outdated) {
                return Err(format!("at {at} ms, host {} starts web {version} after {:?}", run.0, self.tries));
            }
        }
        Ok(())
    }
}

/// Crashes each host at each stage of an update, and lets it return after `down_ms`, if at all. Then deploys again.
fn check_each_moment(what: Crash, down_ms: Option<u64>) -> Result<(), String> {
    let mut failures = Vec::new();
    let mut has_cut_one_short = false;
    for (seed, (lost, delay)) in (1..).zip((0..3).flat_map(|host| DELAYS_MS.map(|delay| (host, delay)))) {
        let other = (lost + 1) % 3;
        let mut story = Story::cluster(3).seed(seed).start(Start::Joined).service_network("{}");
        story = story.service(MIGRATE).service(WEB).at("5s").deploy([other]);
        story = story.at(&format!("{UPDATE_MS}ms")).deploy([other]);
        story = story.at(&format!("{}ms", UPDATE_MS + delay)).crash(what, [lost]);
        let mut core = vec![other, (lost + 2) % 3];
        if let Some(down) = down_ms {
            story = story.at(&format!("{}ms", UPDATE_MS + delay + down)).restart(DiskState::Kept, [lost]);
            core.clear();
        }

        let mut watcher = Watcher::default();
        let result = story.at("90s").deploy([other]).settle_watched("40s", core, PAUSE, |world| watcher.look(world));
        has_cut_one_short |= watcher.tries.get(&2).is_some_and(|(first, last)| last - first < WHOLE_RUN);
        let progress = match watcher.serving == [3, 3, 3] {
            true => Ok(()),
            false => Err(format!("the last deploy has led to the versions {:?}", watcher.serving)),
        };
        if let Err(failure) = result.and(progress) {
            failures.push(format!("host {lost} after {delay} ms: {failure}"));
        }
    }
    if what == Crash::Hosts && !has_cut_one_short {
        failures.push("no crash has hit a migration".to_owned());
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

#[test]
fn migration_rules_hold_if_a_host_is_lost_for_good() -> Result<(), String> {
    check_each_moment(Crash::Hosts, None)
}

#[test]
fn migration_rules_hold_if_a_host_reboots() -> Result<(), String> {
    check_each_moment(Crash::Hosts, Some(2_000))
}

#[test]
fn migration_rules_hold_if_a_lost_host_returns() -> Result<(), String> {
    check_each_moment(Crash::Hosts, Some(30_000))
}

#[test]
fn migration_rules_hold_if_an_agent_is_away() -> Result<(), String> {
    check_each_moment(Crash::Agents, Some(30_000))
}
